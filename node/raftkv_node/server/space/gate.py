"""Admits writes and log entries while space is low. It acts before the log, and never when an entry is applied (D26).

An entry that a quorum has stored must also fit in their backends. Otherwise no later deletion could be committed.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.messages import PROPOSE, EntryBlock, Message
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.types import Entry
from raftkv_node.server.consensus.writes import NO_CALL, Errors, Writes
from raftkv_node.server.space.budget import Budget
from raftkv_node.store import commands
from raftkv_node.store.apply.alarms import adds_data
from raftkv_node.store.backend.reservation import RECORD_OVERHEAD_BYTES, stored_bytes
from raftkv_node.store.errors import NO_SPACE, RESOURCE_EXHAUSTED, EtcdError, StoreError
from raftkv_node.store.ranges import interval_end
from raftkv_node.store.store import Store

LAST_ENTRIES_BYTES: Final = 64 << 10
"""Entries that are accepted without spare space, so that elections, alarms and compactions still succeed."""
SMALL_DELETION_BYTES: Final = 64 << 10
SMALL_DELETIONS: Final = 100
"""After each compaction, this many revisions may be small deletions, whatever the budget."""
SAMPLED_KEYS: Final = 8
MAX_COUNTED_RANGES: Final = 512
"""Ranges of one transaction whose keys are counted. A transaction with more is assumed to delete every key."""

DELETION_TOO_LARGE: Final = EtcdError(
    RESOURCE_EXHAUSTED,
    "raftkv: the member's volume has no space to record this deletion; compact, and delete fewer keys at a time",
)


class SpaceGate:
    """Spends the budget of one heartbeat interval. Runs on the event loop thread."""

    def __init__(self, raft: Raft, store: Store, writes: Writes) -> None:
        self._raft = raft
        self._store = store
        self._writes = writes
        self._tick_bytes = self._spare_bytes = self._deletion_bytes = 0
        self._last_entries_bytes = LAST_ENTRIES_BYTES
        self._unapplied: dict[int, int] = {}
        """The uncompressed size of each admitted entry, by index."""
        self.refused_bytes = 0
        """The space that the next entries require, or 0 unless they were dropped for lack of it."""
        self.refuses_growth = False

    def unapplied_bytes(self) -> int:
        """Returns the data in the admitted entries that are not applied yet."""
        applied, last = self._store.applied_index, self._raft.last_index
        self._unapplied = {index: size for index, size in self._unapplied.items() if applied < index <= last}
        return sum(self._unapplied.values())

    def renew(self, budget: Budget) -> None:
        """Starts the next heartbeat interval."""
        # A follower accepts more than a leader with an equal volume sends, because a dropped append costs an interval.
        self._tick_bytes = budget.tick_bytes * (1 if self._raft.is_leader else 2)
        self._spare_bytes, self._deletion_bytes = max(budget.spare_bytes, 0), budget.deletion_bytes
        if self._spare_bytes > LAST_ENTRIES_BYTES:
            self._last_entries_bytes = LAST_ENTRIES_BYTES
        if self._spare_bytes >= self.refused_bytes:
            self.refused_bytes = 0

    @property
    def may_propose(self) -> bool:
        """Whether this member may propose an entry now. A follower's entry is admitted when the leader sends it."""
        return not self._raft.is_leader or (self._tick_bytes > 0 and self._spare_bytes + self._last_entries_bytes > 0)

    def proposed(self, payloads: list[bytes], copied_bytes: int) -> None:
        """Accounts for the entry that this member has just appended as the leader."""
        self._spend(self._raft.last_index, _data_bytes(payloads) + copied_bytes)

    def admit(self, message: Message) -> Message | None:
        """Returns the part of an append or a forwarded proposal that fits now. Its sender sends the rest again."""
        if message.type == PROPOSE:
            return message if not self._raft.is_leader or self._admits_proposal(_decode(message.data)) else None
        # Entries are admitted singly, because one append can hold hundreds of megabytes in compressed form.
        entries = tuple(takewhile(self._admits_entry, message.entries.items))
        if len(entries) == len(message.entries.items):
            return message
        header = (message.sender, message.to, message.term, message.index, message.log_term, message.commit)
        return Message(message.type, *header, match=message.match, entries=EntryBlock(entries)) if entries else None

    def _admits_proposal(self, batch: commands.Batch) -> bool:
        awaits_alarm = self.refuses_growth and not self._store.alarms.is_active(rpc_pb2.NOSPACE)
        if self._tick_bytes <= 0 or (awaits_alarm and any(map(adds_data, batch.kinds, batch.payloads))):
            return False
        return self._spend_if_spare(self._raft.last_index + 1, _data_bytes(batch.payloads))

    def _admits_entry(self, entry: Entry) -> bool:
        if entry.index <= self._raft.commit_index or self._raft.term_at(entry.index) == entry.term:
            return True  # The member has this entry already.
        if entry.index > self._raft.last_index + 1 and entry.index - 1 not in self._unapplied:
            return True  # The Raft core rejects an append that leaves a gap.
        return self._tick_bytes > 0 and self._spend_if_spare(entry.index, _data_bytes(_decode(entry.data).payloads))

    def _spend_if_spare(self, index: int, size_bytes: int) -> bool:
        fits = 2 * size_bytes <= self._spare_bytes + self._last_entries_bytes
        self.refused_bytes = 0 if fits else 2 * size_bytes
        if fits:
            self._spend(index, size_bytes)
        return fits

    def _spend(self, index: int, size_bytes: int) -> None:
        """Accounts for data that is stored twice: in the log and in the backend."""
        self._unapplied[index] = size_bytes
        self._tick_bytes -= size_bytes
        self._last_entries_bytes = max(self._last_entries_bytes - max(2 * size_bytes - self._spare_bytes, 0), 0)
        self._spare_bytes = max(self._spare_bytes - 2 * size_bytes, 0)

    def reject_writes(self, is_proposing: bool) -> Errors:
        """Removes the writes that must not be proposed from the front of the queue, and returns their errors."""
        rejected: Errors = []
        while (is_proposing or self.refuses_growth) and (errors := self._next_errors()):
            self._writes.cancel({call_id for call_id, _ in errors})
            rejected += errors
        return rejected

    def _next_errors(self) -> Errors:
        store, deletion_bytes = self._store, self._deletion_bytes
        refuses_growth = self.refuses_growth or store.alarms.is_active(rpc_pb2.NOSPACE)
        if store.revision - store.compact_revision < SMALL_DELETIONS:
            deletion_bytes = max(deletion_bytes, SMALL_DELETION_BYTES)
        errors: Errors = []
        for kind, call_id, payload in self._writes.next_commands():
            if call_id == NO_CALL:
                continue
            if refuses_growth and adds_data(kind, payload):
                errors.append((call_id, NO_SPACE))
            elif (size_bytes := tombstone_bytes(store, kind, payload)) > max(deletion_bytes, 0):
                errors.append((call_id, DELETION_TOO_LARGE))
            else:
                deletion_bytes -= size_bytes
        return errors


def _decode(data: bytes) -> commands.Batch:
    try:
        return commands.decode_batch(data)
    except StoreError:  # A configuration, or a leader's empty entry.
        return commands.Batch(0, 0, b"", [data])


def _data_bytes(payloads: list[bytes]) -> int:
    return sum(map(len, payloads)) + RECORD_OVERHEAD_BYTES * len(payloads)


def tombstone_bytes(store: Store, kind: int, payload: bytes) -> int:
    """Estimates the space that the backend reserves for the deletions in a valid command."""
    keys, key_bytes = deleted_keys(store, kind, payload)
    return stored_bytes(key_bytes, keys) if keys else 0


def deleted_keys(store: Store, kind: int, payload: bytes, only_ranges: bool = False) -> tuple[int, int]:
    """Estimates the number and the total length of the keys that a valid command deletes."""
    if kind == commands.DELETE_RANGE:
        deletions = [rpc_pb2.DeleteRangeRequest.FromString(payload)]
    elif kind == commands.TXN:
        deletions = _deletions(rpc_pb2.TxnRequest.FromString(payload), only_ranges)
    else:
        return 0, 0
    total_keys, key_bytes, live = 0, 0, store.mvcc.index.live
    for deletion in deletions:
        end = interval_end(deletion.range_end, deletion.key)
        with store.mvcc.lock:
            keys, sample = live.count(deletion.key, end), live.slice(deletion.key, end, SAMPLED_KEYS)
        total_keys += keys
        key_bytes += keys * max(map(len, sample), default=0)
    return total_keys, key_bytes


def _deletions(request: rpc_pb2.TxnRequest, only_ranges: bool) -> list[rpc_pb2.DeleteRangeRequest]:
    found, transactions = [], [request]
    for transaction in transactions:
        for operation in (*transaction.success, *transaction.failure):
            if operation.request_delete_range.range_end if only_ranges else operation.HasField("request_delete_range"):
                found.append(operation.request_delete_range)
            elif operation.HasField("request_txn"):
                transactions.append(operation.request_txn)
        if len(found) + len(transactions) > MAX_COUNTED_RANGES:
            return [rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")]
    return found
