"""Loads a snapshot of the source into the replica cluster, on top of the data that the cluster already has."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from raftkv_node.backup.databases import scratch_database
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.follow.continuity import check_snapshot_continues
from raftkv_node.follow.leases import send_leases
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.target import FOLLOWING, LOADING, Overtaken, Record, Target, in_steps
from raftkv_node.pb import admin_pb2
from raftkv_node.remote.client import in_pages
from raftkv_node.store.encoding import main_of
from raftkv_node.store.lease.missing import (
    MissingLeases,
    regrant_warnings,
)
from raftkv_node.store.mvcc.quotas import decode_quotas
from raftkv_node.util.key_text import key_text

SNAPSHOT: Final = "raftkv-follow-snapshot.db"
"""Name of the snapshot in the buffer directory. The file is always complete, and is kept until it is fully loaded."""
DELETES_PER_STEP: Final = 1000
"""Maximum number of keys deleted by one step."""


def load_snapshot(snapshot: SnapshotFile, target: Target, progress: Progress, buffer: Path) -> dict[int, int]:
    """Loads the whole snapshot without contacting the source, deletes its file, and returns the granted TTLs by lease
    ID."""
    progress.log(f"loading a snapshot at revision {snapshot.revision}")
    # The snapshot may fit in the quota only without the history that the source has compacted.
    compacted = max(0, min(snapshot.compact_revision, target.state.revision))
    newest_revision = max(snapshot.revision, target.state.source_revision)
    target.step(LOADING, source_revision=snapshot.revision, compact_revision=compacted)
    _delete_stale_keys(snapshot, target, buffer)
    leases = {lease: granted for lease, granted, _ in snapshot.leases()}
    send_leases(target, LOADING, list(leases.items()))
    position, missing = target.state.position, MissingLeases(leases)
    left = (item for item in missing.scan(snapshot.records()) if item[0] > position)
    for records in in_steps(left):
        target.step(LOADING, records)
        progress.loaded(len(records), main_of(records[-1][0]), snapshot.revision)
    send_leases(target, LOADING, list(missing.ttls.items()))
    for warning in regrant_warnings(missing.lease_of):
        progress.log(warning)
    _check_no_other_snapshot(target, newest_revision)
    target.step(
        FOLLOWING,
        revision=snapshot.revision,
        compact_revision=max(0, snapshot.compact_revision),
        accounts=accounts_of(snapshot),
    )
    _report_quotas(snapshot, progress)
    snapshot.path.unlink()
    progress.log(f"the snapshot is loaded, and the cluster serves reads at revision {snapshot.revision}")
    return leases


def _report_quotas(snapshot: SnapshotFile, progress: Progress) -> None:
    """Names the source's quotas. A copy would become outdated, because no watch reports their changes."""
    if prefixes := [f'"{key_text(quota.prefix)}"' for quota in decode_quotas(snapshot.quotas())]:
        progress.log(
            f"WARNING: the source's quotas are not replicated. Set those of {', '.join(prefixes)} in this cluster, "
            "with raftkv quota set or spec.quotas"
        )


def finish_loading(target: Target, progress: Progress, buffer: Path) -> None:
    """Loads the rest of the snapshot that an earlier command left in `buffer`, unless it has another history."""
    snapshot = SnapshotFile(buffer / SNAPSHOT)
    check_snapshot_continues(snapshot, target, buffer)
    load_snapshot(snapshot, target, progress, buffer)


def _check_no_other_snapshot(target: Target, newest_revision: int) -> None:
    """Raises `Overtaken` if another process has begun a snapshot after `newest_revision`, or has sent records.

    That process deletes the keys that its snapshot lacks. The position does not reveal those deletions.
    """
    position = target.state.position
    state = target.fetch_state()
    if state.position != position or state.source_revision > newest_revision:
        raise Overtaken(f"{target.remote.access.name} is loading the snapshot of another raftkv follow process")


def _delete_stale_keys(snapshot: SnapshotFile, target: Target, buffer: Path) -> None:
    """Deletes the previously loaded keys whose newest record is no longer in the snapshot.

    Such a key was deleted or modified at the source in the meantime. Its new value, if any, is loaded afterwards.
    """
    if not any(target.state.position):
        return
    with scratch_database(buffer) as known:
        for page in in_steps(target.keys()):
            with known.begin(write=True) as txn:
                txn.cursor().putmulti(page)
        with known.begin() as txn:
            for gone in in_steps(_missing(iter(txn.cursor()), snapshot.records())):
                for batch in in_pages(gone, DELETES_PER_STEP):
                    target.step(LOADING, gone=[key for _, key in batch])


def accounts_of(snapshot: SnapshotFile) -> admin_pb2.FollowedAccounts:
    """Returns the snapshot's users and roles, including password hashes, as a message for a step."""
    records = [admin_pb2.FollowedAccount(key=key, value=value) for key, value in snapshot.accounts().items()]
    return admin_pb2.FollowedAccounts(records=records)


def _missing(known: Iterator[Record], records: Iterator[Record]) -> Iterator[Record]:
    """Yields the items of `known` whose IDs are not in `records`. Both must be sorted by ID."""
    record = next(records, None)
    for item in known:
        while record is not None and record[0] < item[0]:
            record = next(records, None)
        if record is None or record[0] != item[0]:
            yield item
