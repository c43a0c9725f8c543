"""The record of a soak: its counts, commit and seeds. Records of short soaks can be merged into a long one.

The file named by `INTO=` holds one record. Another soak is added only if it has the same commit and no seed in common.
Otherwise the sum would describe no single version, or would count a run twice. `MIX=1` overrides this check. The record
then lists all commits and the repeated seeds.
"""

from __future__ import annotations

import dataclasses
import json
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from tests.faults.simulation.combined.world import COMBINED_RUNS, MECHANISMS
from tests.faults.simulation.soak_runs import GOALS, REQUIRED_EVENTS
from tests.support.combined import coverage

Ranges = tuple[tuple[int, int], ...]
"""Inclusive ranges of seeds, in ascending order."""
WATCHED = (
    "node",
    "tests/faults/simulation",
    *(f"tests/support/{name}" for name in ("adr", "store", "histories", "combined")),
)
"""The paths whose contents determine the run of a seed."""


class MergeError(Exception):
    """Two records cannot be merged."""


def ranges_of(seeds: Iterable[int]) -> Ranges:
    """Seeds as ranges."""
    found: list[tuple[int, int]] = []
    for seed in sorted(seeds):
        if found and seed <= found[-1][1] + 1:
            found[-1] = (found[-1][0], max(seed, found[-1][1]))
        else:
            found.append((seed, seed))
    return tuple(found)


def both(some: Ranges, others: Ranges) -> Ranges:
    """Returns the intersection."""
    return tuple((max(a, c), min(b, d)) for a, b in some for c, d in others if max(a, c) <= min(b, d))


def joined(some: Ranges, others: Ranges) -> Ranges:
    """Returns the union."""
    found: list[tuple[int, int]] = []
    for first, last in sorted((*some, *others)):
        if found and first <= found[-1][1] + 1:
            found[-1] = (found[-1][0], max(last, found[-1][1]))
        else:
            found.append((first, last))
    return tuple(found)


@dataclasses.dataclass(frozen=True)
class Record:
    """The results of a soak."""

    counts: Counter[str]
    commits: tuple[str, ...]
    seeds: Ranges
    failures: tuple[str, ...] = ()
    """Each violation, with the line that replays it."""
    played_again: Ranges = ()

    def check(self, other: Record) -> None:
        """Raises MergeError if the other record must not be merged into this one."""
        if set(self.commits) != set(other.commits):
            raise MergeError(f"it is of {', '.join(self.commits)}, this is {', '.join(other.commits)}")
        again = both(self.seeds, other.seeds)
        if again:
            raise MergeError(f"it has seeds {text_of(again)} already")

    def plus(self, other: Record) -> Record:
        """Returns the merged record."""
        return Record(
            self.counts + other.counts,
            tuple(dict.fromkeys((*self.commits, *other.commits))),
            joined(self.seeds, other.seeds),
            (*self.failures, *other.failures),
            joined(joined(self.played_again, other.played_again), both(self.seeds, other.seeds)),
        )

    def write(self, path: Path) -> None:
        raw = {**dataclasses.asdict(self), "counts": dict(sorted(self.counts.items()))}
        path.write_text(json.dumps(raw, indent=1) + "\n")

    @staticmethod
    def read(path: Path) -> Record:
        raw = json.loads(path.read_text())
        seeds, again = (tuple((a, b) for a, b in raw[name]) for name in ("seeds", "played_again"))
        return Record(Counter(raw["counts"]), tuple(raw["commits"]), seeds, tuple(raw["failures"]), again)

    def table(self) -> str:
        """Formats the counts of goals, required faults and other events, followed by the violations."""
        counts = self.counts
        rest = sorted(
            name for name in counts.keys() - {*GOALS, *REQUIRED_EVENTS} if not name.startswith(coverage.PREFIX)
        )
        width = max(map(len, (*GOALS, *REQUIRED_EVENTS, *rest)))
        rule = "-" * (width + 14)
        parts = [
            [f"{name:<{width}}  {counts[name]:>12,}" for name in names] for names in (GOALS, REQUIRED_EVENTS, rest)
        ]
        lines = [line for part in parts for line in (*part, rule)]
        if counts[COMBINED_RUNS]:
            lines += [coverage.report(counts, MECHANISMS), rule]
        lines += [f"{'violations':<{width}}  {len(self.failures):>12,}", rule]
        lines += [f"commit {', '.join(self.commits)}; seeds {text_of(self.seeds)}"]
        if self.played_again:
            lines.append(f"played more than once: seeds {text_of(self.played_again)}")
        return "\n".join(lines)


def text_of(seeds: Ranges) -> str:
    return ", ".join(str(first) if first == last else f"{first} to {last}" for first, last in seeds)
