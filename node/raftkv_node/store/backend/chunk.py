"""The unit of the backend's commit queue: the changes made by one applied entry or compaction step.

This is separate from `database` because the event loop creates, fills and closes a chunk for every entry it applies.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from mypy_extensions import mypyc_attr

ENTRY_OVERHEAD_BYTES: Final = 256
"""Estimated memory of the objects for a log entry."""


@final
@mypyc_attr(acyclic=True)
class Chunk:
    """The backend changes of one log entry or one compaction step. They are immutable once the chunk is queued.

    An entry that pauses may have several chunks.
    """

    __slots__ = (
        "accounts",
        "alarms",
        "compact_revision",
        "configuration",
        "continued",
        "deletes",
        "entry_bytes",
        "first",
        "following",
        "held",
        "index",
        "leases",
        "members",
        "quotas",
        "record_bytes",
        "records",
        "revision",
        "term",
    )

    def __init__(self, index: int, term: int, first: int) -> None:
        self.index: Final = index
        self.term: Final = term
        self.first: Final = first
        """A lower bound on the revisions of this chunk's records. No earlier chunk has a record above it."""
        self.records: dict[bytes, bytes] = {}
        self.record_bytes = 0
        self.entry_bytes = 0
        """Memory that a restart requires for this chunk's log entry until the chunk is committed."""
        self.deletes: Sequence[bytes] = ()
        self.revision = 0
        """The store's revision after this chunk. If 0, both it and `compact_revision` are unchanged."""
        self.compact_revision = 0
        self.configuration = b""
        """The new membership configuration in stored form, or empty if unchanged."""
        self.members: dict[int, bytes | None] | None = None
        """Changed member attributes by member id. A value of None means that the member was removed."""
        self.leases: dict[bytes, bytes | None] | None = None
        """Changed leases as stored keys and values. A value of None means that the lease was deleted."""
        self.accounts: dict[bytes, bytes | None] | None = None
        """Changed auth records (users and roles) as stored keys and values. A value of None deletes the record."""

        self.alarms: bytes | None = None
        """All alarms in stored form, or None if unchanged."""
        self.quotas: bytes | None = None
        """All quotas in stored form, or None if unchanged."""
        self.following = b""
        """The replica cluster state (`ReplicaState`) in stored form, or empty if unchanged."""
        self.continued = False
        """Whether the next chunk belongs to the same entry. Both are then committed in one transaction (D13)."""
        self.held = False
        """Whether the commit is delayed because a read may still need records that this chunk deletes. The event loop
        may change this after the chunk is queued."""

    @property
    def is_empty(self) -> bool:
        """Whether the chunk changes nothing except the applied index."""
        return not (self.record_bytes or self.deletes or self.revision or self.configuration or self.members)
