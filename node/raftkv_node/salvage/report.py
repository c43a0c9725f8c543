"""The findings of a salvage. `docs/salvage.md` explains each kind."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum


class Kind(StrEnum):
    NOTE = "note"
    """The only kind that does not affect current data."""
    MISSING = "missing"
    OUTDATED = "outdated"
    UNKNOWN_KEY = "unknown-key"
    UNVERIFIED = "unverified"
    LEASE = "lease"
    AUTH = "auth"
    NOT_REPLAYED = "not-replayed"
    UNCOMMITTED = "uncommitted"
    LATER_WRITES = "later-writes"


@dataclass(frozen=True, slots=True)
class Finding:
    kind: Kind
    message: str
    key: bytes = b""
    range_end: bytes = b""
    revision: int = 0


@dataclass(slots=True)
class Report:
    findings: list[Finding] = field(default_factory=list)
    keys: int = 0
    salvaged_revision: int = 0
    snapshot_revision: int = 0
    replayed_entries: int = 0
    written: bool = False

    def add(self, kind: Kind, message: str) -> None:
        self.findings.append(Finding(kind, message))

    @property
    def affects_current_data(self) -> bool:
        return any(finding.kind is not Kind.NOTE for finding in self.findings)
