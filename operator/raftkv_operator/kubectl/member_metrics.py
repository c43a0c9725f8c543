"""Extracts the log buffer usage, replication lag and alarms from a member's metrics."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from raftkv_operator.api.types import Object

_VALUES: Final = {
    "adr_ring_size_bytes": "logBufferBytes",
    "adr_ring_used_bytes": "logBufferUsedBytes",
    "adr_drain_lag_seconds": "drainLagSeconds",
}
_LAG: Final = "raft_replication_lag_entries"
_ALARM: Final = "raftkv_alarm"
_LEADS: Final = "etcd_server_is_leader"
_TERM: Final = "raftkv_term"


@dataclass(frozen=True, slots=True)
class MemberMetrics:
    """The values extracted from one member's metrics."""

    log: Object = field(default_factory=dict)
    """The size and usage of the member's log buffer, and its drain lag (how far the disk is behind the buffer)."""
    leads_in: int = 0
    """The term in which the member considers itself the leader, or 0 if it does not."""
    behind: Mapping[int, int] = field(default_factory=dict)
    """The replication lag of each other member in entries, by member ID. Only a leader reports it."""
    alarms: frozenset[tuple[str, int]] = frozenset()
    """All active alarms of the cluster, each with the ID of the affected member."""


def read(text: str) -> MemberMetrics:
    """Parses a member's metrics. Raises ``ValueError`` or ``LookupError`` if the text is not valid metrics."""
    names = (*_VALUES, _LAG, _ALARM, _LEADS, _TERM)
    lines = "".join(f"{line}\n" for line in text.splitlines() if line.startswith(names))
    log: Object = {}
    behind: dict[int, int] = {}
    alarms: set[tuple[str, int]] = set()
    leads = term = 0
    for sample in (item for family in text_string_to_metric_families(lines) for item in family.samples):
        if sample.name in _VALUES:
            value = float(sample.value)
            log[_VALUES[sample.name]] = round(value, 3) if sample.name.endswith("seconds") else int(value)
        elif sample.name == _LAG:
            behind[int(sample.labels["peer"], 16)] = int(sample.value)
        elif sample.name == _ALARM and sample.value:
            alarms.add((sample.labels["Alarm"], int(sample.labels["Member"], 16)))
        elif sample.name == _LEADS:
            leads = int(sample.value)
        elif sample.name == _TERM:
            term = int(sample.value)
    return MemberMetrics(log, leads * max(1, term), behind, frozenset(alarms))
