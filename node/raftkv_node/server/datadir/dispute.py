"""A member's record of a dispute: which members are known to hold the same data (D22, D31).

The record has one entry per compared member. Members exchange their records outside the log, so that a dispute can end
without a quorum. The greater of two entries wins, so all records converge in any order of exchanges. Entries stay after
a dispute has ended, because a member that was down would otherwise bring the dispute back.

Each choice adds a *marker*, and withdraws the markers that its member knows. Two markers that are both in force were
therefore made without knowledge of each other. If they keep different groups, all data counts as rejected until the
next choice. A marker is an entry without a group, which release 0.5.0 stores, relays and withdraws in the same way.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from raftkv_node.adr.files import Files, read_document, write_document

FILE_NAME: Final = "dispute"
REPLACE_FILE: Final = "replace-backend"
"""An empty file that sends the next start into repair mode, to copy the data that a person has chosen."""
NO_GROUP: Final = 0
COMPARISON_STEP: Final = 1 << 16
COPY_STEP: Final = 1 << 32
"""The amounts by which an entry's version rises. A choice adds one. Among changes that did not know of each other, the
one that has the best evidence of the member's data therefore wins."""
MAX_ENTRIES: Final = 1000
"""In a record of this size, the repetition of a choice adds no marker."""
_GROUP_BITS: Final = 0xFFFF_FFFF << 32
"""The bits of a marker's key that come from the kept group. The others identify the choice."""


class Entry(NamedTuple):
    """The known state of one member's data."""

    version: int = 0
    group: int = NO_GROUP
    """An arbitrary number, which is equal for members whose digests have matched."""
    rejected: bool = False
    """Whether a person has chosen the data of another group."""


_IN_FORCE: Final = Entry(0, NO_GROUP, True)
_WITHDRAWN: Final = Entry(1)
_WITHDRAWN_IN_CONFLICT: Final = Entry(1, NO_GROUP, True)


def fingerprint(value: object) -> int:
    """Returns a nonzero 64-bit hash of the value's `repr`."""
    return int.from_bytes(hashlib.sha256(repr(value).encode()).digest()[:8]) or 1


def _cancel_conflict(entries: dict[int, Entry]) -> dict[int, Entry]:
    """Rejects all groups if chosen data still exists, and another choice has contradicted that choice."""
    chosen = {key & _GROUP_BITS for key, entry in entries.items() if entry == _IN_FORCE}
    members = {member: entry for member, entry in entries.items() if entry.group != NO_GROUP}
    holders = [entry for entry in members.values() if entry.group & _GROUP_BITS in chosen]
    is_contradicted = len(chosen) > 1 or all(entry.rejected for entry in holders)  # A choice on 0.5.0 has no marker.
    if holders and is_contradicted and len({entry.group for entry in members.values()}) > 1:
        return entries | {member: entry._replace(rejected=True) for member, entry in members.items()}
    return entries


class Dispute:
    """The record in memory. `entries` is replaced instead of changed, so that any thread may read it."""

    def __init__(self, member_id: int = 0) -> None:
        self.member_id = member_id
        self.entries: Mapping[int, Entry] = {}
        self.fetched_from = (0, 0)
        """The last leader whose record was requested and merged, and its term."""

    def entry(self, member_id: int) -> Entry:
        return self.entries.get(member_id, Entry())

    @property
    def next_version(self) -> int:
        return max((entry.version for entry in self.entries.values()), default=0) + 1

    def groups(self) -> dict[tuple[int, bool], list[int]]:
        """Returns the IDs of the members, by their group and whether they are rejected."""
        found: dict[tuple[int, bool], list[int]] = {}
        for member_id, entry in sorted(self.entries.items()):
            if entry.group != NO_GROUP:
                found.setdefault((entry.group, entry.rejected), []).append(member_id)
        return found

    @property
    def id(self) -> str:
        """A conflict changes the ID, because an annotation or a script would otherwise repeat one of its choices."""
        groups = sorted({group for group, _ in self.groups()})
        states = (_WITHDRAWN_IN_CONFLICT, _IN_FORCE) if self.rejects_all else (_WITHDRAWN_IN_CONFLICT,)
        existing = {group & _GROUP_BITS for group in groups}
        markers = sorted(
            key for key, entry in self.entries.items() if entry in states and key & _GROUP_BITS in existing
        )
        return f"{fingerprint(groups + markers):016x}"[:8]

    @property
    def rejects_all(self) -> bool:
        return all(rejected for _, rejected in self.groups())

    @property
    def is_open(self) -> bool:
        """Whether members are known to hold different data, or rejected data."""
        if not self.entries:
            return False
        groups = self.groups()
        return len(groups) > 1 or any(rejected for _, rejected in groups)

    @property
    def is_decided(self) -> bool:
        return sum(not rejected for _, rejected in self.groups()) == 1

    def _is_candidate(self, member_id: int) -> bool:
        return self.entry(member_id).group != NO_GROUP and not self.entry(member_id).rejected

    def doubts(self, member_id: int) -> bool:
        """Returns whether the member's data may be wrong."""
        return self.is_open and not (self.is_decided and self._is_candidate(member_id))

    def may_supply(self, sender: int, receiver: int) -> bool:
        """Returns whether a snapshot of `sender` may replace the data of `receiver`."""
        is_same = self._is_candidate(sender) and self.entry(sender).group == self.entry(receiver).group
        return is_same or not self.doubts(sender)

    def may_install_from(self, leader: int, term: int) -> bool:
        """Returns whether this member may install a Raft snapshot, which can arrive before the leader's record.

        The leader may have left this member's group because of another choice. Its data stays the same during its term.
        """
        has_chosen_data = bool(self.entries) and not self.doubts(self.member_id)  # A dispute may only seem to be over.
        return self.may_supply(leader, self.member_id) and (not has_chosen_data or self.fetched_from == (leader, term))

    def merge(self, entries: Mapping[int, Entry], removed: Collection[int] = ()) -> None:
        """Adopts the newer `entries`, and drops those of the `removed` members."""
        merged = {**self.entries, **{member: max(entry, self.entry(member)) for member, entry in entries.items()}}
        self.entries = _cancel_conflict({member: entry for member, entry in merged.items() if member not in removed})

    def keep(self, member_id: int) -> None:
        """Records a person's choice of this member's data."""
        kept, entries = self.entry(member_id).group, dict(self.entries)
        if len(entries) >= MAX_ENTRIES and self.is_decided and self._is_candidate(member_id):
            return
        for key, entry in self.entries.items():
            if entry == _IN_FORCE:
                entries[key] = _WITHDRAWN_IN_CONFLICT if self.rejects_all else _WITHDRAWN
            elif entry.group != NO_GROUP and entry.rejected == (entry.group == kept):
                entries[key] = Entry(entry.version + 1, entry.group, not entry.rejected)
        marker = kept & _GROUP_BITS | fingerprint((self.member_id, sorted(entries))) & ~_GROUP_BITS
        self.entries = entries | {marker: _IN_FORCE}

    def copied(self, sender: int, receiver: int) -> None:
        """Records that a snapshot has replaced the data of `receiver`."""
        self.merge({receiver: self.entry(sender)._replace(version=self.entry(receiver).version + COPY_STEP)})


class StoredDispute(Dispute):
    """The record and its file. A file of another member ID is ignored, so `--force-new-cluster` ends a dispute."""

    def __init__(self, data_dir: Path, member_id: int) -> None:
        super().__init__(member_id)
        self.path = data_dir / FILE_NAME
        self.read_error = ""
        """The reason why the file was unreadable, until all peers have supplied their entries."""
        self._writing = threading.Lock()
        try:
            document = read_document(self.path)
            if document is not None and int(document["member_id"], 16) == member_id:
                self.entries = {int(member, 16): Entry(*entry) for member, entry in document["entries"].items()}
                self.read_error = document.get("read_error", "")
        except (OSError, ValueError, KeyError, TypeError) as error:
            self.read_error = str(error) or repr(error)
        self.stored = self.entries
        """The entries that are durable."""
        self._stored_error = self.read_error

    @property
    def is_stored(self) -> bool:
        return (self.stored, self._stored_error) == (self.entries, self.read_error)

    def doubts(self, member_id: int) -> bool:
        return bool(self.read_error) or super().doubts(member_id)

    def may_supply(self, sender: int, receiver: int) -> bool:
        return not self.read_error and super().may_supply(sender, receiver)

    def keep(self, member_id: int) -> None:
        super().keep(member_id)
        self.mark_complete()

    def mark_complete(self) -> None:
        """Trusts the entries in place of an unreadable file. No file is empty, so an empty record is incomplete."""
        if self.entries:
            self.read_error = ""

    def describe(self) -> str:
        """Returns the reason why members may hold different data, or an empty string."""
        if self.read_error:
            return f"the record of a dispute is unreadable ({self.read_error})"
        return f"the members hold different data (dispute {self.id})" if self.is_open else ""

    def may_send_to(self, peer: int) -> bool:
        return self.may_supply(self.member_id, peer)

    def may_receive_from(self, peer: int) -> bool:
        return self.may_supply(peer, self.member_id)

    def doubts_own_data(self) -> bool:
        return self.doubts(self.member_id)

    def write(self) -> None:
        """Makes the entries durable. Runs on a worker thread, and raises OSError."""
        with self._writing:
            error, entries = self.read_error, self.entries  # The entries are complete before the error is cleared.
            encoded = {f"{member:x}": entry for member, entry in entries.items()}
            document = {"format": 1, "member_id": f"{self.member_id:x}", "entries": encoded, "read_error": error}
            write_document(Files(), self.path, document)
            self.stored, self._stored_error = entries, error
