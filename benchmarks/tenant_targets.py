"""The rows for the effect of a flooding tenant on the writes of other tenants, and their stage.

The flood comes from a separate process with the scheduling policy SCHED_IDLE, so it only uses CPU time that neither the
members nor the writers want. Nothing is pinned. The members still compete with each other for this machine's CPUs.
"""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Setup, Stage, StageRows
from tests.interop.control_plane import tenants

_WARM_UP_SECONDS = 2.0
"""Time in which the API server finishes its start-up work and the tenants connect. It is not measured."""
_MIN_PHASE_SECONDS = 1.0


def _p99_seconds(phase: tenants.Phase) -> float:
    """Returns the p99 latency of the tenant that sends 100 puts a second."""
    return float(phase.measured["percentiles_seconds"]["99"])


def twenty_tenants(setup: Setup, column: str, wanted: Wanted) -> Figures:
    """Measures the tenants of `tests/interop/control_plane/tenants.py`. etcd has no quotas per prefix."""
    seconds = max(10 * wanted.scale, _MIN_PHASE_SECONDS)
    etcd = setup.etcd / "etcd" if column.startswith("etcd") else None
    with TemporaryDirectory(dir=setup.disk) as root, tenants.hosted_tenants(Path(root), "disk", etcd) as hosted:
        hosted.flood_wrapper = ("chrt", "--idle", "0")
        hosted.quiet(_WARM_UP_SECONDS)
        found = {"quiet": _p99_seconds(hosted.quiet(seconds)), "errors": 0.0}
        for flood in tenants.FLOODS:
            contended = hosted.contended(flood, seconds)
            found[flood] = _p99_seconds(contended)
            found[f"{flood}-rate"] = contended.flooder["per_second"]
            found["errors"] += contended.measured["errors"]
        found["errors"] += sum(len(hosted.writes[name].errors) for name in (tenants.KUBERNETES, *tenants.STEADY))
        return found


TENANT_STAGES: dict[str, Stage] = {"tenants": Stage(alone=twenty_tenants)}

_row = StageRows("tenants", "disk-3", "etcd-3")

TENANT_GROUPS: dict[str, list[Row]] = {
    "tenants": [
        _row.ratio("quiet", "p99 of a tenant's 100 puts/s", "ms"),
        _row.ratio("puts", "the same, during another tenant's flood of puts", "ms", 0.3),
        _row.ratio("puts-rate", "the rate of that flood", "/s"),
        _row.ratio("ranges", "the tenant's p99 during a flood of ranges", "ms", 0.5),
        _row.ratio("ranges-rate", "the rate of that flood", "/s"),
        _row("errors", "errors of the well-behaved tenants", "", 0),
    ]
}
