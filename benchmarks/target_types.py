"""What the bars are made of: kinds of clusters, stages on them, and rows that hold a figure against a bar."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from benchmarks.clusters import Cluster
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import Figures, Wanted

WITHOUT_RING = "without the pages of the rings: with persistent memory they are no memory of the system's"


@dataclass(frozen=True)
class Setup:
    """What this machine offers."""

    etcd: Path
    """The folder of etcd's programs."""
    disk: Path | None
    """A folder on the plain disk; None: the temporary one."""
    slow: SlowDisk | None = None
    """A disk with flushes as slow as one likes."""

    def slow_disk(self) -> SlowDisk:
        """The slow disk.

        Raises:
            NoSlowDisk: when there is none.
        """
        if self.slow is None:
            raise NoSlowDisk("there is no slow disk")
        return self.slow


@dataclass(frozen=True)
class Column:
    """A kind of cluster, and what a write that it acknowledged survives."""

    title: str
    durability: str
    """A level, as RaftKV's members are to find it themselves; "nothing" where nothing is promised."""
    make: Callable[[Setup], Cluster]


@dataclass(frozen=True)
class Stage:
    """Figures that are measured on one start of a cluster. Without a cluster: on this machine alone."""

    measure: Callable[[Setup], Callable[[Cluster, Wanted], Figures]] | None = None
    alone: Callable[[Setup], Figures] | None = None
    rounds: int | None = None
    """So many at most; None: as the caller says."""
    slow: bool = False
    """Whether it needs the slow disk."""


def plain(measure: Callable[[Cluster, Wanted], Figures], rounds: int | None = None) -> Stage:
    """A stage that needs nothing of the machine."""
    return Stage(lambda setup: measure, rounds=rounds)


@dataclass(frozen=True)
class Row:
    """One bar. ``bar`` is a ratio to ``base``, or an absolute figure where there is no base."""

    name: str
    title: str
    stage: str
    figure: str
    unit: str
    subject: str
    base: str | None
    bar: float
    more_is_better: bool
    by_default: bool = True
    note: str = ""
    beside: str | None = None
    """A column that is shown beside an absolute figure, and not judged."""
    unsynced: str | None = None
    """A column of etcd without fsync, measured in the same stage and shown, not judged: like a ring on tmpfs, it loses
    what it acknowledged when the power goes."""
    has_target: bool = True
    """False for a ratio that is published for reference. Its ``bar`` is not used."""

    @property
    def columns(self) -> list[str]:
        """All that are to be measured."""
        every = (self.base, self.beside, self.unsynced, self.subject)
        return [column for column in every if column is not None]

    @property
    def floor(self) -> float:
        """Two thirds of the way from 1.0x to the bar; absolute bars, and those that allow worse, have no way."""
        worse = self.bar < 1 if self.more_is_better else self.bar > 1
        return self.bar if self.base is None or worse else 1 + (self.bar - 1) * 2 / 3

    def verdict(self, value: float) -> str:
        """What a ratio (or an absolute figure) means: met, two thirds, missed, no target."""

        def reaches(bar: float) -> bool:
            return value >= bar if self.more_is_better else value <= bar

        if not self.has_target:
            return "no target"
        if reaches(self.bar):
            return "met"
        return "two thirds" if reaches(self.floor) else "missed"
