"""The totals of a chaos run (faults, checked operations and findings), and their table."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from tests.faults.chaos import api_clients, copies
from tests.faults.chaos.configuration import Epoch
from tests.faults.chaos.faults import Injector
from tests.faults.chaos.load import Record
from tests.faults.chaos.schedule import InjectedFault, Kind
from tests.support.combined.coverage import PROBES, Coverage
from tests.support.histories.checker import Checked

STALE = frozenset({"NO_STALE_READ"})
OTHER = frozenset({"NotHealed", "AssertionError", "Undecided", "ERRORS_ARE_EXPLAINED", "MEMORY_WITHIN_LIMIT"})
MECHANISMS = (*PROBES, *api_clients.MECHANISMS, *copies.MECHANISMS, *Epoch().features())
MIN_OVERLAPPING_FAULTS = 3
"""Minimum number of concurrent faults that counts as an overlap."""


@dataclass(frozen=True)
class Pause:
    """A time without an acknowledged write, although one majority was healthy (`majorities.py`)."""

    seconds: float = 0.0
    round_name: str = ""
    at_seconds: float = 0.0
    """The start of the pause, from the start of the round."""
    faults: tuple[InjectedFault, ...] = ()
    """The faults that were active during the pause."""

    def __str__(self) -> str:
        if not self.seconds:
            return "none"
        faults = "; ".join(f"{one.kind} ({one.detail})" for one in self.faults) or "no fault"
        return f"{self.seconds:.1f} s, from {self.at_seconds:.1f} s into round {self.round_name}, with {faults}"


@dataclass
class Totals:
    """The totals of a run."""

    seed: int
    seconds: float = 0.0
    rounds: int = 0
    injected: Counter[Kind] = field(default_factory=Counter)
    survived: Counter[Kind] = field(default_factory=Counter)
    skipped: int = 0
    overlapping: int = 0
    """Faults that were injected while at least two others were active."""
    max_concurrent: int = 0
    longest_gap: float = 0.0
    gap_by_kind: dict[Kind, float] = field(default_factory=dict)
    longest_pause_with_majority: Pause = Pause()
    longest_recovery: float = 0.0
    writes: int = 0
    linearizable_reads: int = 0
    serializable_reads: int = 0
    unknown: int = 0
    watch_events: int = 0
    bookmarks: int = 0
    ended: int = 0
    """Number of times that a member exited during a disk fault and was restarted."""
    causes: Counter[str] = field(default_factory=Counter)
    """Number of failed calls by their explanation."""
    coverage: Coverage = field(default_factory=Coverage)
    findings: list[str] = field(default_factory=list)
    rules: list[str] = field(default_factory=list)

    def add_round(self, injector: Injector, record: Record, began: float, healed: float, survived: bool) -> None:
        """Adds the faults of a round."""
        struck = injector.injected_faults
        self.rounds += 1
        self.skipped += injector.skipped
        self.ended += injector.ended
        kinds = Counter(one.kind for one in struck)
        self.injected += kinds
        if survived:
            self.survived += kinds
        for one in struck:
            others = sum(other is not one and other.began <= one.began < other.ended for other in struck)
            self.overlapping += others + 1 >= MIN_OVERLAPPING_FAULTS
            self.max_concurrent = max(self.max_concurrent, others + 1)
        for start, end in record.gaps(began, healed):
            self.longest_gap = max(self.longest_gap, end - start)
            for one in struck:
                if one.began < end and start < one.ended:
                    self.gap_by_kind[one.kind] = max(self.gap_by_kind.get(one.kind, 0.0), end - start)

    def add_pause(self, pause: Pause) -> None:
        self.longest_pause_with_majority = max(self.longest_pause_with_majority, pause, key=lambda one: one.seconds)

    def recovered(self, seconds: float) -> None:
        """Records the time from the healing of the last fault to the first acknowledged write."""
        self.longest_recovery = max(self.longest_recovery, seconds)

    def add_checked(self, checked: Checked) -> None:
        """Adds the operation counts of an epoch's history."""
        self.writes += checked.acknowledged_writes
        self.linearizable_reads += checked.linearizable_reads
        self.serializable_reads += checked.serializable_reads
        self.unknown += checked.unknown
        self.watch_events += checked.watch_events
        self.bookmarks += checked.bookmarks

    def add_finding(self, rule: str, text: str, struck: list[InjectedFault]) -> None:
        """Records a violation, which stops the run."""
        faults = "\n".join(f"  {one.began:.2f}-{one.ended:.2f} {one.kind}: {one.detail}" for one in struck)
        self.rules.append(rule)
        self.findings.append(f"{rule}: {text}\nfaults of the round:\n{faults}")

    def count(self, which: str) -> int:
        """Counts the findings of one class: "watch", "stale", "lost" or "other"."""
        return sum(_class(one) == which for one in self.rules)


def _class(rule: str) -> str:
    if rule.startswith("WATCH_"):
        return "watch"
    if rule in STALE:
        return "stale"
    return "other" if rule in OTHER else "lost"


def _row(name: str, injected: int, survived: int, gap_seconds: float) -> str:
    return f"| {name} | {injected} | {survived} | {gap_seconds:.1f} s |"


def table(totals: Totals) -> str:
    """Formats the totals for the terminal and for docs/internals/testing.md."""
    lines = [
        "| fault | injected | survived | longest pause of writes while it stood |",
        "| --- | ---: | ---: | ---: |",
        *(_row(str(one), totals.injected[one], totals.survived[one], totals.gap_by_kind.get(one, 0.0)) for one in Kind),
        _row("all", totals.injected.total(), totals.survived.total(), totals.longest_gap),
        "",
        f"seed {totals.seed}, {totals.seconds:.0f} s, {totals.rounds} rounds; {totals.skipped} faults skipped, whose "
        "targets others had taken",
        f"overlapping: {totals.overlapping} faults struck while two or more others stood, at most "
        f"{totals.max_concurrent} at once",
        f"longest pause of writes with a healthy majority: {totals.longest_pause_with_majority}",
        f"members that ended by themselves for their disk, and were started again: {totals.ended}",
        f"after the last fault of a round was healed, a write was acknowledged within {totals.longest_recovery:.1f} s",
        f"checked: {totals.writes} acknowledged writes, {totals.linearizable_reads} linearizable and "
        f"{totals.serializable_reads} serializable reads, {totals.unknown} of unknown outcome, "
        f"{totals.watch_events} watch events, {totals.bookmarks} notifications of progress",
        f"failed calls by cause: {dict(totals.causes.most_common())}",
        f"acknowledged writes lost or answers untrue: {totals.count('lost')}",
        f"stale linearizable reads: {totals.count('stale')}",
        f"watch violations: {totals.count('watch')}",
        f"not healed or otherwise wrong: {totals.count('other')}",
    ]
    return "\n".join(lines)
