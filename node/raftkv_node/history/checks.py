"""Decides which writes of a revert are safe, when a plan is made and each time that it is opened again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv_node.history.cluster import Cluster
from raftkv_node.history.kubernetes import UNREADABLE, is_recreated, is_terminating, metadata
from raftkv_node.history.plan import (
    CONFLICT,
    EXISTS,
    KEPT,
    LEASED,
    MATCHED,
    PENDING,
    RECREATED,
    TERMINATING,
    UNFINISHED,
    WRITTEN,
    Plan,
    Write,
)
from raftkv_node.history.selection import Selection
from raftkv_node.history.states import value_of
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.util.key_text import key_text
from raftkv_node.util.progress import Progress

CREATE_ONLY: Final = "--create-only"
ALLOW_RECREATED: Final = "--allow-recreated"


def planned_write(
    key: bytes, old: KeyValue | None, new: KeyValue | None, deletes: bool, switches: Sequence[str]
) -> Write:
    """Returns the write that changes a key from `old` to `new`. Its status is `PENDING` unless it must be skipped."""
    write = Write(key, 0 if old is None else old.mod_revision, value_of(old), value_of(new))
    key_was_recreated = old is not None and new is not None and old.create_revision != new.create_revision
    if any(side.lease for side in (old, new) if side is not None):
        status = LEASED
    elif hazard := _hazard(write, key_was_recreated, switches):
        status = hazard
    elif old is not None and CREATE_ONLY in switches:
        status = TERMINATING if new is not None and is_terminating(key, write.old) else EXISTS
    else:
        status = KEPT if new is None and not deletes else PENDING
    return write._replace(status=status)


def _hazard(write: Write, key_was_recreated: bool, switches: Sequence[str]) -> str:
    """Returns the status of a write that would make Kubernetes delete data, or an empty string."""
    if ALLOW_RECREATED not in switches and is_recreated(write.key, write.old, write.new, key_was_recreated):
        return RECREATED
    return TERMINATING if is_terminating(write.key, write.new) else ""


def recheck(plan: Plan, cluster: Cluster, progress: Progress) -> None:
    """Compares a saved plan with the cluster, and skips the writes whose status or guard is misleading."""
    revision, switches, source_revision = cluster.revision(), plan.header.switches, plan.header.source_revision
    records = cluster.read(revision)
    record = next(records, None)
    for write in progress.counted("checking the plan's keys", plan.writes_by_key()):
        while record is not None and record.key < write.key:
            record = next(records, None)
        found = record if record is not None and record.key == write.key else None
        if _is_outdated(write, found, revision):
            plan.skip(write.key, CONFLICT)
        elif write.status in UNFINISHED and not plan.is_undo and value_of(found) == write.old:
            # Release 0.5.0 planned such writes.
            key_was_recreated = found is not None and found.create_revision > source_revision
            if hazard := _hazard(write, key_was_recreated, switches):
                plan.skip(write.key, hazard)


def _is_outdated(write: Write, found: KeyValue | None, revision: int) -> bool:
    """Returns whether a completed write was overwritten, or the guard could match data that the plan has not seen.

    Two restores of one backup have the same cluster ID, and use the same revisions for different writes. The Txn cannot
    compare the old value, because both values together may exceed the maximum size of a request.
    """
    if write.status not in UNFINISHED:
        return write.status in (WRITTEN, MATCHED) and value_of(found) != write.new
    if found is not None and found.mod_revision == write.guard:
        return found.value != write.old or bool(found.lease)
    return write.guard > revision


def plan_warnings(plan: Plan, keys: Selection) -> list[str]:
    """Returns the reasons why the unfinished writes may do more than the user intends."""
    found: dict[str, str] = {}
    for write in plan.writes():
        if write.status not in UNFINISHED:
            continue
        if "prefix" not in found and keys.splits_name(write.key):
            found["prefix"] = (
                f'a prefix ends inside the name of "{key_text(write.key)}", so the plan also changes that key. To '
                "avoid that, make a new plan with --exact, or end the prefix with /"
            )
        if "unreadable" not in found and metadata(write.key, write.new) == UNREADABLE:
            found["unreadable"] = (
                f'objects such as "{key_text(write.key)}" are encrypted or in CBOR, so the plan cannot tell whether '
                "they have a deletionTimestamp. Choose a revision before their deletion was requested"
            )
    return list(found.values())
