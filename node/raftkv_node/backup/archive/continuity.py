"""Proves by content that a live cluster's log continues an archive (see `anchors`)."""

from __future__ import annotations

from typing import Final

from raftkv_node.backup.archive.cluster_client import ClusterClient, ClusterError
from raftkv_node.backup.storage.storage import Storage, StorageError
from raftkv_node.pb import admin_pb2

from .anchors import Anchor, Position, base_position, decode_segment
from .catalogue import Base, Segment
from .segments import Damaged, Entry

_MAX_ANCHOR_PROBES: Final = 16


class OtherHistory(StorageError):
    """The archive holds a history that the cluster does not have."""

    def __init__(self, place: str, evidence: str) -> None:
        super().__init__(
            f"{place} holds another history of this cluster id: {evidence}. The cluster was probably restored or "
            "rolled back. Archive it to an empty location"
        )


class LiveLog:
    """Reads the log of one cluster for the archive at `place`."""

    def __init__(self, members: ClusterClient, cluster_id: int, place: str) -> None:
        self._members, self._cluster_id, self._place = members, cluster_id, place

    def read_after(self, position: Position) -> tuple[admin_pb2.ReadLogResponse, list[Entry] | None]:
        """Returns a member's answer and the entries after `position`.

        Each call compares the position's anchor with the member's log, because the cluster behind the endpoints can
        be replaced at any time. The entries are `None` if the member's log does not reach back that far.

        Raises:
            OtherHistory: the cluster's log differs from the archived log.
        """
        anchor = position.anchor
        if anchor is None:
            return self._read(position, position)
        start = Position(anchor.index - 1, anchor.previous_term, None)
        response, entries = self._read(start, position)
        if entries is None:
            return response, None
        if not entries:
            raise ClusterError(f"the member has not yet written entry {anchor.index} to its log")
        known = position.index - start.index
        reached = start.after(entries[:known])
        if reached.anchor != anchor or (reached.index == position.index and reached.term != position.term):
            raise OtherHistory(self._place, f"the cluster's log differs from the archive at entry {anchor.index}")
        if len(entries) > known or reached.index == response.applied_index:
            return response, entries[known:]
        return self._read(position, position)  # The anchor was so large that it filled the answer.

    def _read(self, start: Position, archived: Position) -> tuple[admin_pb2.ReadLogResponse, list[Entry] | None]:
        response = self._members.read_log(start.index, start.term)
        self.check_cluster(response.cluster_id)
        if response.applied_index < archived.index:  # ReadLog is linearizable, so the member is not merely lagging.
            raise OtherHistory(
                self._place,
                f"the archive ends at entry {archived.index}, the cluster's log at {response.applied_index}",
            )
        if response.gone:
            return response, None
        numbered = enumerate(response.entries, start.index + 1)
        return response, [Entry(index, entry.term, entry.type, entry.data) for index, entry in numbered]

    def find_anchor(self, index: int, term: int) -> Anchor | None:
        """Returns the anchor of an entry, or `None` if the member's log does not reach back to it.

        ReadLog requires the term of the preceding entry, so the search tries descending terms.
        """
        for _ in range(_MAX_ANCHOR_PROBES):
            if index < 1 or term < 0:
                break
            start = Position(index - 1, term, None)
            entries = self._read(start, start)[1]
            if entries is None:
                term -= 1
            elif entries:
                if (anchor := start.after(entries[:1]).anchor) is not None:
                    return anchor
                index -= 1
        return None

    def check_cluster(self, cluster_id: int) -> None:
        """Raises `ClusterError` if an answer came from another cluster."""
        if cluster_id != self._cluster_id:
            raise ClusterError(f"the endpoints now belong to cluster {cluster_id:x}, not {self._cluster_id:x}")


def archived_position(storage: Storage, cluster_id: int, last: Base | Segment) -> Position:
    """Returns the position at the end of an archived file. A damaged segment leaves the anchor unknown."""
    if isinstance(last, Base):
        return base_position(storage, last)
    try:
        start, entries = decode_segment(last.name, storage.get_bytes(last.name), cluster_id)
    except Damaged:
        return Position(last.last, last.last_term, None)
    return start.after(entries)
