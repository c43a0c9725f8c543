"""What a put costs the turns of five nodes, in bytecode instructions: a number that repeats, on any machine.

A test that takes time cannot fail on a loss of a fifth without failing for nothing now and then; this one can. It sees
what Python executes, not what the engine or a C function does beneath one instruction. Where a limit is passed on
purpose, measure with `python -m benchmarks.turn_cost` what it costs, and write the new number here.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from types import FrameType
from typing import Any

import pytest
from raftkv_node.server.member import environment
from raftkv_node.server.node import node

from benchmarks import turn_cost

LOSS = 1.2
"""A fifth more than measured fails."""
LONE_PUT = 32_100
"""Instructions of all five nodes for a put that is alone (CPython 3.11; later ones need fewer)."""
PUT_OF_MANY = 2_550
"""The same for each of a thousand that arrive together."""


@pytest.fixture(scope="module")
def group() -> Iterator[turn_cost.Group]:
    """Five members whose clock stops after the election.

    Tracing is slow. With a running clock, heartbeats and commit notices would add more work the busier the machine is.
    """
    stopped_at = 0.0
    with pytest.MonkeyPatch.context() as patch:
        for module in (environment, node):
            patch.setattr(module, "monotonic", lambda: stopped_at or time.monotonic())
        with turn_cost.Group() as group:
            stopped_at = time.monotonic()
            turn_cost.puts(group, 500, 1)
            turn_cost.puts(group, 2 * turn_cost.KEYS, 1000)  # all keys are there and in order
            yield group


class Counter:
    """Counts the instructions that this thread executes."""

    def __init__(self) -> None:
        self.instructions = 0

    def __enter__(self) -> Counter:
        sys.settrace(self._called)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)

    def _called(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        if frame.f_code.co_filename in (turn_cost.__file__, __file__):
            return None
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return self._step

    def _step(self, _frame: FrameType, event: str, _argument: Any) -> Any:
        self.instructions += event == "opcode"
        return self._step


def instructions(group: turn_cost.Group, together: int, times: int) -> float:
    """Returns the count per put of the cheapest pair of batches. Followers apply part of a batch with the next one."""
    leader = group.leader
    messages = turn_cost.requests(together * times)
    turn_cost.puts(group, 4 * together, together)  # nothing is left of what others have put
    counts = []
    for at in range(0, len(messages), 2 * together):
        with Counter() as counter:
            for first in (at, at + together):
                group.put(leader, messages[first : first + together])
        counts.append(counter.instructions / (2 * together))
    return min(counts)


@pytest.mark.skipif(sys.implementation.name != "cpython", reason="counts CPython's instructions")
@pytest.mark.parametrize(("together", "times", "measured"), [(1, 40, LONE_PUT), (1000, 4, PUT_OF_MANY)])
def test_the_instruction_count_per_put_does_not_regress(
    group: turn_cost.Group, together: int, times: int, measured: int
) -> None:
    counted = instructions(group, together, times)
    assert counted <= LOSS * measured, f"{counted:.0f} instructions for a put, {measured} were measured"
    assert counted >= measured / 3, "the count misses most of the work"
