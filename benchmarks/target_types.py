"""The types that define benchmark targets: kinds of clusters, stages, and rows that compare a figure with a target."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from benchmarks.clusters import Cluster
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import Figures, Wanted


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
    """The level that RaftKV's members are expected to detect."""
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
    starts_column: bool = False
    """Whether ``alone`` creates its cluster with the column's ``make``."""

    @property
    def runs_baseline(self) -> bool:
        """Whether a baseline column runs the baseline build in this stage."""
        return self.measure is not None or self.starts_column


def plain(measure: Callable[[Cluster, Wanted], Figures]) -> Stage:
    """Returns a stage that does not depend on the `Setup`."""
    return Stage(lambda setup: measure)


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
    target: float | None
    """A minimum for rates, and otherwise a maximum. None for a figure that is too noisy, or that follows another."""
    beside: str | None = None
    """A column that is shown next to an absolute value, without a verdict."""
    summarize: Callable[[list[float]], float] = median
    """Reduces the subject's samples to the value that is judged. With ``max``, every round must meet the target."""

    @property
    def columns(self) -> list[str]:
        """All columns that must be measured."""
        return [column for column in (self.base, self.beside, self.subject) if column is not None]

    @property
    def more_is_better(self) -> bool:
        return self.unit == "/s"

    def verdict(self, value: float) -> str:
        """Classifies a ratio or an absolute value as "met", "missed" or "no target"."""
        if self.target is None:
            return "no target"
        is_met = value >= self.target if self.more_is_better else value <= self.target
        return "met" if is_met else "missed"


@dataclass(frozen=True)
class StageRows:
    """Creates rows named STAGE-FIGURE, which show absolute values."""

    stage: str
    subject: str
    beside: str | None = None

    def __call__(self, figure: str, title: str, unit: str, target: float | None = None) -> Row:
        return Row(f"{self.stage}-{figure}", title, self.stage, figure, unit, self.subject, None, target, self.beside)

    def ratio(self, figure: str, title: str, unit: str, target: float | None = None) -> Row:
        """Returns a row that is relative to the column `beside`."""
        return Row(f"{self.stage}-{figure}", title, self.stage, figure, unit, self.subject, self.beside, target)
