"""The types that define benchmark targets: kinds of clusters, stages, and rows that compare a figure with a target."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

from benchmarks.clusters import Cluster
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import Figures, Wanted

WITHOUT_LOG_BUFFERS = "excludes the log buffers, which use no system memory when they are on persistent memory"


@dataclass(frozen=True)
class Setup:
    """The binaries and disks that are available on this machine."""

    etcd: Path
    """The directory of etcd's binaries."""
    disk: Path | None
    """A directory on the regular disk. If None, the temporary directory is used."""
    slow: SlowDisk | None = None
    """A disk with a configurable flush delay."""
    baseline: Path | None = None
    """The `bin/raftkv` of the build that the baseline rows compare with."""
    kept_percent: int = 80
    """The share of the data that the stage `defragment` does not delete."""

    def slow_disk(self) -> SlowDisk:
        """Returns the slow disk.

        Raises:
            NoSlowDisk: if there is none.
        """
        if self.slow is None:
            raise NoSlowDisk("the slow disk is not mounted")
        return self.slow


@dataclass(frozen=True)
class Column:
    """A kind of cluster, and the durability of its acknowledged writes."""

    title: str
    durability: str
    """The level that RaftKV's members are expected to detect, or "nothing" if there is no guarantee."""
    make: Callable[[Setup], Cluster]


@dataclass(frozen=True)
class Stage:
    """The figures that are measured during one run of a cluster."""

    measure: Callable[[Setup], Callable[[Cluster, Wanted], Figures]] | None = None
    alone: Callable[[Setup, str, Wanted], Figures] | None = None
    """Replaces ``measure`` if the stage needs no cluster or starts its own. It receives the column's name."""
    rounds: int | None = None
    """The maximum number of rounds. If None, the caller decides."""
    slow: bool = False
    """Whether it needs the slow disk."""
    repeat: Callable[[Setup, Cluster, Wanted], Iterator[Figures]] | None = None
    """Replaces ``measure`` if filling a cluster takes minutes. It yields each round's figures from the same cluster."""


def plain(measure: Callable[[Cluster, Wanted], Figures], rounds: int | None = None) -> Stage:
    """Returns a stage that does not depend on the `Setup`."""
    return Stage(lambda setup: measure, rounds=rounds)


@dataclass(frozen=True)
class Row:
    """One benchmark target. ``target`` is a ratio to ``base``, or an absolute value if there is no base."""

    name: str
    title: str
    stage: str
    figure: str
    unit: str
    subject: str
    base: str | None
    target: float
    more_is_better: bool
    by_default: bool = True
    note: str = ""
    beside: str | None = None
    """A column that is shown next to an absolute value, without a verdict."""
    unsynced: str | None = None
    """A column for etcd without fsync, measured in the same stage and shown without a verdict.

    Like a log buffer on tmpfs, it loses acknowledged writes in a power failure.
    """
    has_target: bool = True
    """False for a ratio that is published for reference. Its ``target`` is not used."""
    summarize: Callable[[list[float]], float] = median
    """Reduces the subject's samples to the value that is judged. With ``max``, every round must meet the target."""

    @property
    def columns(self) -> list[str]:
        """All columns that must be measured."""
        every = (self.base, self.beside, self.unsynced, self.subject)
        return [column for column in every if column is not None]

    @property
    def two_thirds(self) -> float:
        """Two thirds of the way from 1.0x to the target, or the target itself if it is absolute or worse than 1.0x."""
        worse = self.target < 1 if self.more_is_better else self.target > 1
        return self.target if self.base is None or worse else 1 + (self.target - 1) * 2 / 3

    def verdict(self, value: float) -> str:
        """Classifies a ratio or an absolute value as "met", "two thirds", "missed" or "no target"."""

        def reaches(limit: float) -> bool:
            return value >= limit if self.more_is_better else value <= limit

        if not self.has_target:
            return "no target"
        if reaches(self.target):
            return "met"
        return "two thirds" if reaches(self.two_thirds) else "missed"


@dataclass(frozen=True)
class StageRows:
    """Creates rows named STAGE-FIGURE, which show absolute values and run only when they are selected."""

    stage: str
    subject: str = ""
    beside: str | None = None

    def __call__(self, figure: str, title: str, unit: str, target: float | None = None, *, more: bool = False) -> Row:
        """Returns a row. ``target`` is a maximum, or a minimum if ``more`` is set."""
        row = Row(f"{self.stage}-{figure}", title, self.stage, figure, unit, self.subject, None, target or 0.0, more)
        return replace(row, by_default=False, beside=self.beside, has_target=target is not None)
