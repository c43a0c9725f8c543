"""The short form of `make fuzz` for the Python parsers: seeds, their mutations, and the resource limits per input."""

from __future__ import annotations

import random
import time
import tracemalloc

import pytest

from tests.faults.fuzz.targets import BYTES_PER_BYTE, OVERHEAD_BYTES, TARGETS, Target, mutated
from tests.support.fixed_seeds import choose_seed

pytestmark = pytest.mark.slow

MUTATIONS = 300
#: Those that go through files and folders.
SLOW_MUTATIONS = {"segment_file": 40, "manifest_file": 40, "snapshot_stream": 60, "ring_file": 150}
#: Far more than any input of some KiB may take, far less than a hang.
PATIENCE_SECONDS = 20.0


@pytest.mark.parametrize("name", TARGETS)
def test_mutated_inputs_cause_no_unexpected_exception(name: str) -> None:
    seed = choose_seed()
    rng = random.Random(seed)
    for data in (*TARGETS[name].seeds, b"", bytes(100), b"\xff" * 100):
        TARGETS[name].run(data)
    for _ in range(SLOW_MUTATIONS.get(name, MUTATIONS)):
        data = mutated(rng, TARGETS[name].seeds)
        try:
            TARGETS[name].run(data)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {data.hex()}") from error


@pytest.mark.parametrize("name", TARGETS)
def test_large_malformed_inputs_stay_within_memory_and_time_limits(name: str) -> None:
    """Uses long inputs with maximal counts, lengths that exceed the data, and deep nesting."""
    target = TARGETS[name]
    for seed in target.seeds:
        for filler in (b"\xff", b"\0", seed[-40:] or b"x", b"\x0a\x80"):
            spend(target, (seed[: len(seed) // 2] + filler * (50_000 // len(filler)))[:50_000])


def spend(target: Target, data: bytes) -> None:
    began = time.monotonic()
    tracemalloc.start()
    try:
        target.run(data)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak <= BYTES_PER_BYTE * len(data) + OVERHEAD_BYTES, f"{peak} bytes for {len(data)}"
    assert time.monotonic() - began < PATIENCE_SECONDS


def test_a_parser_that_allocates_memory_from_an_unchecked_length_field_is_detected() -> None:
    def trusting(data: bytes) -> None:
        assert len([0] * (int.from_bytes(data[:4], "big") >> 12)) >= 0

    with pytest.raises(AssertionError, match="bytes for"):
        spend(Target(trusting, ()), b"\xff" * 50)
