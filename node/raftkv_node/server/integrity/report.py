"""Reports damage, repairs and divergence in the member's log, in its metrics and to the operator."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from raftkv_node.pb import admin_pb2
from raftkv_node.server.datadir.damage import RepairHistory, remove_marker
from raftkv_node.server.metrics.collector import Values
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.encoding import main_of

MAX_NAMED_RANGES: Final = 20
MAX_NAMED_KEYS: Final = 10
RESTORE: Final = "run raftkv salvage or restore a backup into a new cluster (docs/troubleshoot.md#a-member-is-damaged)"
DISPUTE_GUIDE: Final = "docs/troubleshoot.md#members-hold-different-data"
DISPUTED_COPIES: Final = (
    f"the members with an intact copy are on another side of a dispute: choose the data to keep ({DISPUTE_GUIDE})"
)


def name_revisions(ids: Sequence[bytes]) -> str:
    """Returns the revisions of ordered record ids, for example "revisions 4, 7-9". No ids stand for the whole file."""
    ranges: list[list[int]] = []
    for revision in map(main_of, ids):
        if ranges and revision <= ranges[-1][1] + 1:
            ranges[-1][1] = revision
        else:
            ranges.append([revision, revision])
    if not ranges:
        return "the database"
    text = ", ".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges[:MAX_NAMED_RANGES])
    if len(ranges) > MAX_NAMED_RANGES:
        text += f" and others up to {ranges[-1][1]}"
    return f"revision {text}" if text.isdigit() else f"revisions {text}"


def name_records(ids: Sequence[bytes], names: Mapping[bytes, str]) -> str:
    """Returns the revisions of ordered record ids, followed by the keys that `names` has for them."""
    keys = list(dict.fromkeys(names[rid] for rid in ids if rid in names))
    if len(keys) > MAX_NAMED_KEYS:
        keys[MAX_NAMED_KEYS:] = [f"and {len(keys) - MAX_NAMED_KEYS} more"]
    return f"{name_revisions(ids)} ({', '.join(keys)})" if keys else name_revisions(ids)


def no_copy(missing: str, remedy: str = RESTORE) -> str:
    """Returns the reason for a repair that has found no intact copy."""
    return f"no reachable member has an intact copy of {missing}: start all members, or else {remedy}"


class Report:
    """The state of a member's checks and repairs. Each change is logged once."""

    def __init__(self, data_dir: Path, logger: Logger) -> None:
        self._data_dir = data_dir
        self._logger = logger
        self.history = RepairHistory.read(data_dir)
        self.damage = self.repair_error = self.divergence = ""
        self.verified_ids: list[int] = []
        self.comparisons = 0

    def damaged(self, reason: str) -> None:
        self.damage = reason
        self._logger.error("the database is damaged, starting a repair", reason=reason)

    def blocked(self, reason: str) -> None:
        # Numbers may change with every attempt, for example an amount of free space.
        if _without_numbers(reason) != _without_numbers(self.repair_error):
            self._logger.error("cannot repair the database yet", reason=reason)
        self.repair_error = reason

    def repaired(self) -> None:
        """Records a finished repair on disk. Runs on a worker thread."""
        try:
            remove_marker(self._data_dir)
            self.history = self.history.add(self._data_dir, time.time())
        except OSError as error:
            self._logger.warn("cannot record the repair in the data directory", reason=str(error))
        self.damage = self.repair_error = ""
        self._logger.info("repaired the database", repairs=self.history.total)
        if self.history.is_repeated(time.time()):
            self._logger.warn("this disk was damaged repeatedly", remedy="replace this member")

    def diverged(self, description: str) -> None:
        """Reports that the digests differ or, if `description` is empty, that they match."""
        if description and description != self.divergence:
            self._logger.error("the members' digests differ", reason=description, remedy=DISPUTE_GUIDE)
        elif self.divergence and not description:
            self._logger.info("the dispute has ended")
        self.divergence = description

    def describe(self) -> admin_pb2.Integrity:
        return admin_pb2.Integrity(
            damage=self.damage,
            repair_error=self.repair_error,
            repairs=self.history.total,
            repeated_damage=self.history.is_repeated(time.time()),
            divergence=self.divergence,
            verified_ids=self.verified_ids,
        )

    def metric_values(self) -> Values:
        return {
            "raftkv_database_damaged": float(bool(self.damage)),
            "raftkv_repair_blocked": float(bool(self.repair_error)),
            "raftkv_repairs_total": self.history.total,
            "raftkv_digest_comparisons_total": self.comparisons,
            "raftkv_digest_mismatch": float(bool(self.divergence)),
        }


def _without_numbers(text: str) -> str:
    return "".join(character for character in text if not character.isdigit())
