"""Restores from synthetic archives: revisions within a batch, times, and unusable files."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import lmdb
import pytest
from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.catalogue import Base, Segment
from raftkv_node.backup.archive.replay import Point, restored
from raftkv_node.backup.archive.segments import Damaged, Entry, Newer, encode
from raftkv_node.backup.storage.locations import open_storage
from raftkv_node.backup.storage.storage import Storage, StorageError
from raftkv_node.pb import admin_pb2, kv_pb2, rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.store import commands
from raftkv_node.store.apply.replica_cluster import FOLLOWING, LOADING
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.snapshot import SnapshotSource
from raftkv_node.store.encoding import record, record_id
from raftkv_node.store.mvcc.compaction import MAX_QUEUED_DELETES
from raftkv_node.store.store import Store

_CLUSTER = 7


def _put(key: str, value: str, lease: int = 0) -> tuple[int, bytes]:
    request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode(), lease=lease)
    return commands.PUT, request.SerializeToString()


def _delete(key: str) -> tuple[int, bytes]:
    return commands.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key.encode()).SerializeToString()


def _time(milliseconds: int) -> tuple[int, bytes]:
    return commands.TIME, commands.TIMESTAMP.pack(milliseconds)


def _compact(revision: int) -> tuple[int, bytes]:
    return commands.COMPACT, rpc_pb2.CompactionRequest(revision=revision).SerializeToString()


def _archive(folder: Path, batches: list[list[tuple[int, bytes]]], first: Sequence[tuple[int, bytes]] = ()) -> Storage:
    """Creates an archive with a snapshot taken after the commands in `first`, followed by a log of `batches`."""
    storage = open_storage(str(folder / "archive"))
    catalogue.claim(storage, _CLUSTER)
    store = Store.open(folder / "empty", start_thread=False)
    store.set_durable_index(1)
    store.apply(1, 1, commands.Batch(1, 1, bytes(kind for kind, _ in first), [one for _, one in first]))
    store.backend.commit_now()
    source = SnapshotSource(store.backend, _CLUSTER, Configuration(voters=frozenset({1}), members={1: b""}).encode())
    storage.put_bytes(Base(1, 1, store.revision, 1000).name, source.read(1 << 30))
    source.close()
    store.close(commit=False)
    entries = [
        Entry(index, 1, 0, commands.encode_batch(1, index, [kind for kind, _ in batch], [one for _, one in batch]))
        for index, batch in enumerate(batches, 2)
    ]
    segment = Segment(2, entries[-1].index, 1, 1, 0, 9000)
    storage.put_bytes(segment.name, encode(_CLUSTER, 1, entries))
    return storage


def _state_at(storage: Storage, point: Point) -> tuple[int, dict[str, str]]:
    found: dict[str, str] = {}
    with restored(storage, point) as state:
        for rid, data in state.records():
            record = kv_pb2.KeyValue.FromString(data)
            if rid[-1] & 1:
                del found[record.key.decode()]
            else:
                found[record.key.decode()] = record.value.decode()
        return state.revision, found


def test_restore_can_stop_at_any_revision_within_a_batched_log_entry(tmp_path: Path) -> None:
    grant = (commands.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=5, TTL=60).SerializeToString())
    batch = [_put("a", "1"), grant, _put("b", "2", 5), _delete("none"), _delete("a"), _put("c", "3")]
    storage = _archive(tmp_path, [batch, [_put("d", "4")]])
    states = [{}, {"a": "1"}, {"a": "1", "b": "2"}, {"b": "2"}, {"b": "2", "c": "3"}, {"b": "2", "c": "3", "d": "4"}]
    for revision, state in enumerate(states, 1):
        assert _state_at(storage, Point(revision=revision)) == (revision, state)


def test_a_replay_restores_a_quota_and_rejects_the_same_writes_as_the_cluster_did(tmp_path: Path) -> None:
    """The write that the cluster rejected stays rejected, and all that it accepted are restored."""
    quota = admin_pb2.Quota(prefix=b"a", max_keys=1)
    batch = [_put("a1", "1"), _put("a2", "2"), (commands.QUOTA_SET, quota.SerializeToString()), _put("a3", "3")]
    storage = _archive(tmp_path, [[*batch, _put("a1", "4"), _put("b", "5")]])
    assert _state_at(storage, Point(revision=4)) == (4, {"a1": "4", "a2": "2"})
    assert _state_at(storage, Point()) == (5, {"a1": "4", "a2": "2", "b": "5"})
    with restored(storage, Point()) as state:
        assert state.quotas() == admin_pb2.StoredQuotas(quotas=[quota]).SerializeToString()


@pytest.mark.slow
def test_snapshot_taken_during_a_compaction_is_restored(tmp_path: Path) -> None:
    """The pending deletions exceed MAX_QUEUED_DELETES, and the restore applies no log entry."""
    last = 2 * MAX_QUEUED_DELETES
    first = [*(_put("a", str(revision)) for revision in range(2, last + 1)), _compact(last)]
    storage = _archive(tmp_path, [[_put("b", "1")]], first)
    assert _state_at(storage, Point(revision=last)) == (last, {"a": str(last)})


def test_archive_of_a_replica_cluster_can_be_restored_to_any_revision_within_one_log_entry(tmp_path: Path) -> None:
    def step(phase: int, first: int, last: int, **more: int) -> list[tuple[int, bytes]]:
        told = admin_pb2.FollowStep(
            source_cluster_id=9,
            phase=phase,  # type: ignore[arg-type]
            after=record_id(first - 1) if first > 2 else bytes(12),
            ids=b"".join([record_id(main) for main in range(first, last + 1)]),
            records=[record(b"%d" % main, main, main, 1, value=b"", lease=0) for main in range(first, last + 1)],
            **more,  # type: ignore[arg-type]
        )
        return [(commands.FOLLOW, told.SerializeToString())]

    begun, loaded = [step(LOADING, 2, 1), step(LOADING, 2, 4), step(LOADING, 5, 6)], step(FOLLOWING, 7, 6, revision=6)
    storage = _archive(tmp_path, [*begun, loaded, step(FOLLOWING, 7, 9, revision=9)])
    with pytest.raises(StorageError, match="still loading a snapshot of its source"):
        _state_at(storage, Point(revision=3))
    for revision in (6, 7, 8, 9):
        assert _state_at(storage, Point(revision=revision)) == (
            revision,
            {f"{main}": "" for main in range(2, revision + 1)},
        )


def test_restore_to_a_time_excludes_later_writes(tmp_path: Path) -> None:
    storage = _archive(
        tmp_path, [[_put("a", "1")], [_time(2000)], [_put("a", "2")], [_put("b", "3")], [_time(3000)], [_put("c", "4")]]
    )
    assert _state_at(storage, Point(time=1999)) == (1, {})
    assert _state_at(storage, Point(time=2000)) == (2, {"a": "1"})
    assert _state_at(storage, Point(time=2999)) == (2, {"a": "1"})
    assert _state_at(storage, Point(time=8000)) == (4, {"a": "2", "b": "3"})
    with pytest.raises(StorageError, match="does not reach back to 1970-01-01T00:00:00Z"):
        _state_at(storage, Point(time=999))
    with pytest.raises(StorageError, match="does not reach 1970-01-01T00:00:10Z: its log ends at 1970-01-01T00:00:09Z"):
        _state_at(storage, Point(time=10_000))


def test_log_entry_of_an_unknown_type_is_reported_as_written_by_a_newer_release(tmp_path: Path) -> None:
    storage = _archive(tmp_path, [[_put("a", "1")], [(200, b"")]])
    assert _state_at(storage, Point(revision=2)) == (2, {"a": "1"})
    with pytest.raises(Newer, match="newer release") as caught:
        _state_at(storage, Point())
    assert caught.value.exit_code == 73


def test_damaged_snapshot_is_reported(tmp_path: Path) -> None:
    storage = _archive(tmp_path, [[_put("a", "1")]])
    name = catalogue.read(storage).bases[0].name
    whole = storage.get_bytes(name)
    for broken in (whole[:-1], whole[:100] + b"x" + whole[101:], b""):
        storage.put_bytes(name, broken)
        with pytest.raises(Damaged, match=r"is damaged|is truncated"):
            _state_at(storage, Point())


@pytest.mark.parametrize("point", [Point(), Point(revision=2)])
def test_a_restore_fails_if_the_replayed_entries_cannot_be_committed(
    point: Point, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise lmdb.DiskError("No space left on device")

    storage = _archive(tmp_path, [[_put("a", "1"), _put("b", "1")]])
    monkeypatch.setattr(Backend, "_write", fail)
    with pytest.raises(StorageError, match="free space") as raised, restored(storage, point, tmp_path):
        pass
    assert str(tmp_path) in str(raised.value) and not isinstance(raised.value, Damaged)
