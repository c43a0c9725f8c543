"""The simulation's model of a member's log, with its durable and in-flight records.

Recovery must return exactly the durable records, followed by a prefix of the in-flight records (D2, D3).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.records import CONFIGURATION, ENTRY, HARD_STATE, MARK, MARK_SNAPSHOT, Record

from tests.faults.simulation.checks import Violation
from tests.support.adr.invariants import ACKNOWLEDGED_IMPLIES_DURABLE, NO_VOTE_TWICE, RECOVERED_IS_PREFIX


class Durable(NamedTuple):
    """The state of a log after some of its records."""

    hard_state: tuple[int, int, int]
    entries: list[tuple[int, bytes]]
    membership: tuple[int, int, bytes]
    base: tuple[int, int] = (0, 0)
    """(index, term) of the snapshot that the entries follow."""

    def after(self, record: Record) -> Durable:
        kind, _, term, index, payload = record
        if kind == ENTRY:
            del self.entries[index - self.base[0] - 1 :]
            self.entries.append((term, payload))
        elif kind == HARD_STATE:
            return self._replace(hard_state=(term, int.from_bytes(payload, "little"), index))
        elif kind == CONFIGURATION:
            return self._replace(membership=(term, index, payload))
        elif kind == MARK and record[1] == MARK_SNAPSHOT:
            return self._replace(base=(index, term), entries=[])
        return self

    @property
    def last_index(self) -> int:
        return self.base[0] + len(self.entries)

    def shows(self, found: Recovered) -> bool:
        """Whether a recovery returned exactly this state. Released entries are not compared."""
        membership = (0, 0, b"") if found.configuration is None else tuple(found.configuration)
        return (
            tuple(found.hard_state) == self.hard_state
            and membership == self.membership
            and found.first_index > self.base[0]
            and found.last_index == self.last_index
            and [(one.term, one.payload) for one in found.entries]
            == self.entries[found.first_index - self.base[0] - 1 :]
        )


class DurableLogModel:
    """The durable and in-flight records of a member's log."""

    def __init__(self) -> None:
        self.durable = Durable((0, 0, 0), [], (0, 0, b""))
        self.pending: deque[tuple[int, list[Record]]] = deque()
        """Appended batches with their end LSN, which is 0 if the process died in `append`."""

    def submit(self, batch: Sequence[Record]) -> None:
        self.pending.append((0, list(batch)))

    def appended(self, lsn: int) -> None:
        self.pending[-1] = (lsn, self.pending[-1][1])

    def fenced(self, lsn: int) -> None:
        """Everything below `lsn` is durable now."""
        while self.pending and 0 < self.pending[0][0] <= lsn:
            for record in self.pending.popleft()[1]:
                self.durable = self.durable.after(record)

    def recovered(self, found: Recovered) -> None:
        """RECOVERED_IS_PREFIX (D2, D3): recovery returns all durable records and a prefix of those in flight."""
        state = self.durable
        records = [record for _, batch in self.pending for record in batch]
        for number in range(len(records) + 1):
            if state.shows(found):
                self.durable = state
                self.pending.clear()
                return
            if number < len(records):
                state = state.after(records[number])
        raise Violation(
            self._broken_by(found),
            f"found {tuple(found.hard_state)} and entries {found.first_index} to {found.last_index} with the terms "
            f"{[one.term for one in found.entries][-10:]}; all durable and under way were {state.hard_state} and "
            f"{len(state.entries)} entries, {[term for term, _ in state.entries][-10:]}, {len(records)} under way",
        )

    def _broken_by(self, found: Recovered) -> str:
        """Returns the rule that a recovery violates if it matches no allowed state."""
        (term, vote, _), (known_term, known_vote, _) = found.hard_state, self.durable.hard_state
        if term < known_term or (term == known_term and known_vote not in (0, vote)):
            return NO_VOTE_TWICE
        base = self.durable.base[0]
        promised = {(base + 1 + place, one[0]) for place, one in enumerate(self.durable.entries)}
        shown = {(found.first_index + place, one.term) for place, one in enumerate(found.entries)}
        lost = {one for one in promised - shown if one[0] >= found.first_index}
        return ACKNOWLEDGED_IMPLIES_DURABLE if lost else RECOVERED_IS_PREFIX

    def holds(self, index: int, term: int) -> bool:
        """Whether an entry, or a snapshot that has it, is durable."""
        return index <= self.durable.base[0] or self.durable_term(index) == term

    def has_kept(self, index: int, term: int) -> bool:
        """Whether this log counts for the quorum of an entry."""
        return self.durable_term(index) == term

    def durable_term(self, index: int) -> int | None:
        """The term at `index` that survives any future crash."""
        base, base_term = self.durable.base
        if not base <= index <= self.durable.last_index or not index:
            return None
        for _, batch in self.pending:
            for kind, what, _, at, _ in batch:
                if (kind == ENTRY and at <= index) or (kind == MARK and what == MARK_SNAPSHOT and at < index):
                    return None
        return base_term if index == base else self.durable.entries[index - base - 1][0]
