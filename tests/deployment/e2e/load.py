"""A client that writes to a cluster during a scenario, and its results for the table of `make e2e`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from tests.deployment.e2e.kube import Kubectl, service_address, wait_until
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.write_checks import LostWritesError, check_writes
from tests.support.writer import Connect, Writer

SERVING_TIMEOUT_SECONDS = 480.0
"""A timeout that only detects hangs, even with many members on two CPUs."""
_WRITES = 50
REPORT_PROPERTIES: ContextVar[list[tuple[str, object]] | None] = ContextVar("REPORT_PROPERTIES", default=None)
"""The list in which the current scenario records its loads. It holds the properties of the test's report."""
_KIND = "load"


@dataclass
class Load:
    """The client of one cluster."""

    cluster: str
    writer: Writer

    def wait_for_writes(self, seconds: float = SERVING_TIMEOUT_SECONDS) -> None:
        """Waits until more writes are acknowledged, which shows that the cluster is serving."""
        count = self.writer.count()
        wait_until(f"{self.cluster}: acknowledged writes", lambda: self.writer.count() > count + _WRITES, seconds)


@contextmanager
def under_load(
    kubectl: Kubectl,
    name: str,
    *,
    threads: int = 2,
    pause_seconds: float = 0.05,
    prefix: str = "/numbered/",
    connect: Connect | None = None,
    **options: Any,
) -> Iterator[Load]:
    """Writes through the cluster's Service while the block runs.

    Afterwards, the cluster must be serving, and every member must have every acknowledged write.

    Consecutive loads on one cluster each need their own ``prefix``. If ``connect`` is unset, the client writes as
    the default user ``app``. Otherwise ``connect`` also runs the final check, which requires root's permissions.
    Further options are those of ``Writer``.
    """
    client = connect or client_of(kubectl, name)
    writer = Writer(
        service_address(kubectl, name), prefix, threads, pause_seconds=pause_seconds, connect=client, **options
    )
    load = Load(name, writer)
    lost: int | None = None
    writer.start()
    try:
        load.wait_for_writes()
        yield load
        load.wait_for_writes()
        history = writer.stop()
        try:
            check_writes(kubectl, name, history, connect)
            lost = 0
        except LostWritesError as error:
            lost = error.lost
            raise
    finally:
        history = writer.stop()
        _record_load(acknowledged=len(history.acknowledged), lost=lost, gap=history.longest_gap_seconds())


def _record_load(**figures: float | None) -> None:
    noted = REPORT_PROPERTIES.get()
    if noted is not None:
        noted.append((_KIND, figures))


@dataclass
class Row:
    """One scenario in the table."""

    outcome: str = ""
    seconds: float = 0.0
    loads: Sequence[dict[str, Any]] = ()

    def add_report(self, outcome: str, seconds: float, properties: Sequence[tuple[str, Any]]) -> None:
        """Records the report of the scenario's setup, call or teardown."""
        self.seconds += seconds
        self.loads = [value for kind, value in properties if kind == _KIND]
        if outcome != "passed" or not self.outcome:
            self.outcome = outcome

    def cells(self) -> tuple[str, ...]:
        """Returns the row's cells. Loads on several clusters are summed, and an unchecked load shows as "?"."""
        if not self.loads:
            return (self.outcome, f"{self.seconds:.0f} s", "-", "-", "-")
        lost = [load["lost"] for load in self.loads]
        return (
            self.outcome,
            f"{self.seconds:.0f} s",
            f"{sum(load['acknowledged'] for load in self.loads):,}",
            "?" if None in lost else str(sum(lost)),
            f"{max(load['gap'] for load in self.loads):.1f} s",
        )


def table(rows: dict[str, Row]) -> list[str]:
    """The lines of the table."""
    cells = [("scenario", "", "duration", "acknowledged", "lost", "longest gap")]
    cells += [(name, *row.cells()) for name, row in rows.items()]
    widths = [max(len(row[column]) for row in cells) for column in range(len(cells[0]))]
    return [
        "  ".join(
            cell.ljust(width) if column < 2 else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        )
        for row in cells
    ]
