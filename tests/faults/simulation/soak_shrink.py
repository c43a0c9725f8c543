"""Shrinks a failed run to a smaller one that violates the same rule.

The first phase disables kinds of faults one by one, shortens the run, and reduces clients and members. Each change
produces a different run, so several seeds are tried. The second phase keeps the seed and omits individual faults
(`World.occurred_faults`, for example a partition or a crash): first halves, then quarters, and finally single faults.
Only the consequences of the omitted faults change.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterator

from tests.faults.simulation.setup import Faults, Setup
from tests.faults.simulation.soak_runs import Outcome, play

SEEDS = 12
"""The number of seeds to try for each smaller run."""
SECONDS = 240.0


def shrink(failed: Outcome, seconds: float = SECONDS) -> Outcome:
    """The smallest run that was found to break the same rule."""
    now = time.monotonic()
    smaller_run = _shrink_setup(failed, now + seconds / 2)
    return _by_single_faults(smaller_run, now + seconds)


def smaller(setup: Setup) -> Iterator[Setup]:
    """Yields slightly smaller variants of a run."""
    faults = setup.faults
    for field in dataclasses.fields(Faults):
        if isinstance(getattr(faults, field.name), float) and getattr(faults, field.name) and field.name != "fragile":
            yield dataclasses.replace(setup, faults=dataclasses.replace(faults, **{field.name: 0.0}))
    if setup.duration > 200:
        yield dataclasses.replace(setup, duration=setup.duration // 2)
    if setup.clients > 1:
        yield dataclasses.replace(setup, clients=setup.clients // 2)
    if setup.members > 3:
        yield dataclasses.replace(setup, members=setup.members - 2)


def _shrink_setup(failed: Outcome, deadline: float) -> Outcome:
    best, progress = failed, True
    while progress and time.monotonic() < deadline:
        progress = False
        for setup in smaller(best.run.setup):
            found = _find_failure(best, setup, deadline)
            if found is not None:
                best, progress = found, True
                break
    return best


def _find_failure(best: Outcome, setup: Setup, deadline: float) -> Outcome | None:
    for number in range(SEEDS):
        if time.monotonic() >= deadline:
            return None
        outcome = play(dataclasses.replace(best.run, seed=best.run.seed + number, setup=setup))
        if outcome.rule == best.rule:
            return outcome
    return None


def _by_single_faults(failed: Outcome, deadline: float) -> Outcome:
    best, size = failed, max(1, len(failed.occurred_faults) // 2)
    while best.occurred_faults and time.monotonic() < deadline:
        best, progress = _omit_fault_groups(best, size, deadline)
        if not progress:
            if size == 1:
                break
            size //= 2
    return best


def _omit_fault_groups(best: Outcome, size: int, deadline: float) -> tuple[Outcome, bool]:
    """Omits faults in groups, starting from the last, because faults after the failure's cause are irrelevant."""
    progress, end = False, len(best.occurred_faults)
    while end > 0 and time.monotonic() < deadline:
        chosen = best.occurred_faults[max(0, end - size) : end]
        setup = dataclasses.replace(best.run.setup, skip=(*best.run.setup.skip, *chosen))
        outcome = play(dataclasses.replace(best.run, setup=setup))
        if outcome.rule == best.rule and len(outcome.occurred_faults) < len(best.occurred_faults):
            best, progress = outcome, True
        end = min(end - size, len(best.occurred_faults))
    return best, progress
