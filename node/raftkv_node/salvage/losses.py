"""Determines which lost records were only history, and which keys the others affect.

The key in a damaged record may itself be damaged, so it never suffices to declare a loss harmless. That requires a
*hole*: verified records of one key whose version numbers prove that a record before or between them is missing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from raftkv_node.salvage.records import Header, Records, Version
from raftkv_node.salvage.report import Finding, Kind
from raftkv_node.server.integrity.report import name_revisions
from raftkv_node.store.encoding import main_of, record_id


class _Hole(NamedTuple):
    """At least `size` lost records with ids in [start, end) are overwritten versions of `key`."""

    key: bytes
    start: bytes
    end: bytes
    size: int


def _holes(key: bytes, versions: list[Version], compact_revision: int) -> Iterator[_Hole]:
    for before, after in zip([None, *versions], versions, strict=False):
        if main_of(after.rid) <= compact_revision:
            continue  # Its predecessors may have been purged.
        start = before.rid if before else b""
        if not after.number:
            size = int(not (before and before.number))
        elif before and before.create == after.create:
            size = after.number - before.number - 1
        else:
            start, size = record_id(after.create), after.number - 1
        if size > 0:
            yield _Hole(key, start, after.rid, size if main_of(start) > compact_revision else 1)


class Losses:
    """The consequences of the lost records of one commit."""

    def __init__(self, records: Records, compact_revision: int) -> None:
        self._records = records
        self.findings: list[Finding] = []
        self._keys: set[bytes] = set()
        """The keys whose current record is or may be lost."""
        self._newest_unknown = b""
        """The highest id of a lost record that may belong to any key."""
        self._has_unverified_name = False
        if lost := records.lost_ids():
            self._classify(self._without_history(lost, compact_revision) if records.is_list_intact else lost)

    @property
    def affects_current_data(self) -> bool:
        return bool(self._keys or self._newest_unknown)

    def is_uncertain(self, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether a lost record may have determined the state of a key or range."""
        if range_end:
            inside = (key <= lost and (range_end == b"\0" or lost < range_end) for lost in self._keys)
            return self._has_unverified_name or bool(self._newest_unknown) or any(inside)
        newest = next(reversed(self._records.versions(key)), None)
        if key in self._keys or (newest.rid if newest else b"") < self._newest_unknown:
            return True
        return self._has_unverified_name and not (newest and newest.number)

    def _note_history(self, key: bytes, revision: int) -> None:
        self.findings.append(Finding(Kind.NOTE, "only an overwritten version is lost", key, revision=revision))

    def _without_history(self, lost: list[bytes], compact_revision: int) -> list[bytes]:
        """Returns `lost` without the records that must fill holes, because no other lost records can."""
        holes = [hole for history in self._records.histories() for hole in _holes(*history, compact_revision)]
        spans = [(hole, bisect_left(lost, hole.start), bisect_left(lost, hole.end)) for hole in holes]
        if any(high - low < hole.size for hole, low, high in spans):
            return lost  # The history has other gaps, so holes prove nothing.
        explains_all, history = sum(hole.size for hole in holes) == len(lost), set()
        for hole, low, high in spans:
            if high - low == hole.size:
                history.update(lost[low:high])
                self._note_history(hole.key, main_of(lost[high - 1]))
            elif explains_all:
                self._note_history(hole.key, 0)
        return [] if explains_all else [rid for rid in lost if rid not in history]

    def _classify(self, lost: list[bytes]) -> None:
        remains, unknown = self._records.remains, []
        claims = Counter(remains.values())
        created: dict[int, list[tuple[bytes, Version]]] = {header.create: [] for header in claims}
        for key, versions in self._records.histories():
            if versions[-1].create in created:
                created[versions[-1].create].append((key, versions[-1]))
        for rid in lost:
            header = remains.get(rid)
            if header is None or not header.number or claims[header] > 1 or not self._attribute(rid, header):
                unknown.append(rid)
                continue
            # If the damage is in the key, the create revision still identifies the keys that may be meant.
            for key, newest in created[header.create]:
                if key != header.key and newest.rid < rid and newest.number < header.number and key not in self._keys:
                    self._outdated(key, "may have belonged to this key", rid, newest)
        if unknown:
            self._newest_unknown, revision = unknown[-1], main_of(unknown[-1])
            message = (
                f"the keys of {len(unknown)} lost records are unknown ({name_revisions(unknown)}). Keys may be "
                f"missing, and any key with a mod revision up to {revision} may be outdated or have been deleted"
            )
            self.findings.append(Finding(Kind.UNKNOWN_KEY, message, revision=revision))

    def _attribute(self, rid: bytes, header: Header) -> bool:
        """Reports a lost record under the key in its header. Returns False unless that key's history allows it."""
        versions = self._records.versions(header.key)
        at = bisect_left(versions, rid, key=lambda version: version.rid)
        before, after = versions[at - 1] if at else None, versions[at] if at < len(versions) else None
        continues = before is not None and before.create == header.create and before.number < header.number
        if after is not None:
            if not continues or (after.create == header.create and after.number <= header.number):
                return False
            self._note_history(header.key, main_of(rid))
        elif before is not None and before.number:
            if not continues:
                return False
            self._outdated(header.key, "changed this key", rid, before)
        else:
            self._keys.add(header.key)
            self._has_unverified_name = True
            message = f"the value of revision {main_of(rid)} is lost. The key's name is read from the damaged record"
            self.findings.append(Finding(Kind.MISSING, message, header.key, revision=main_of(rid)))
        return True

    def _outdated(self, key: bytes, relation: str, rid: bytes, kept: Version) -> None:
        self._keys.add(key)
        message = (
            f"a lost record of revision {main_of(rid)} {relation}. "
            f"The newest intact value is from revision {main_of(kept.rid)}"
        )
        self.findings.append(Finding(Kind.OUTDATED, message, key, revision=main_of(rid)))
