"""The use of the log and the log buffer in a salvage (D33)."""

from pathlib import Path

import lmdb
import pytest
from raftkv_node.adr import records
from raftkv_node.adr.environment import Medium
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.rpc_pb2 import Compare
from raftkv_node.salvage import replay
from raftkv_node.salvage.procedure import password_path
from raftkv_node.salvage.report import Kind
from raftkv_node.server.consensus.applier import apply_offline
from raftkv_node.store import commands
from raftkv_node.store.errors import IndexBroken

from tests.support.adr.harness import append_durably
from tests.support.adr.refusals import old_disk
from tests.support.salvage.files import MemberFiles, put
from tests.support.store import auth
from tests.support.store.driver import TERM, AsUser, Request

LATER_WRITES = (Kind.LATER_WRITES, b"")


def _put_if(key: bytes, value: bytes) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(
        compare=[Compare(key=key, target=Compare.VALUE, value=value)], success=[{"request_put": put(b"then", b"1")}]
    )


def test_salvage_replays_entries_from_the_log_buffer_and_reports_possible_loss_if_the_buffer_is_missing(
    tmp_path: Path,
) -> None:
    files = MemberFiles(tmp_path, ring=True)
    files.store(put(b"a", b"1"))
    files.append(put(b"b", b"2"), is_committed=False)
    files.kill()
    assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, set())
    files.member.rewrite_manifest(boot_id="an earlier boot")
    assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, {LATER_WRITES})
    files.member.rings()[0].path.unlink()
    assert (files.salvage(), files.losses) == ({b"a": b"1"}, {LATER_WRITES})


def test_salvage_of_an_old_disk_reports_the_writes_that_a_clean_shutdown_zeroed_in_the_buffer(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path, ring=True)
    files.store(put(b"a", b"1"))
    files.log.drain()
    with old_disk(files.member):
        files.append(put(b"b", b"2"))
        files.log.close()
        files.kill()
        assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, set())
    assert (files.salvage(), files.losses) == ({b"a": b"1"}, {LATER_WRITES})


def test_deleted_database_is_rebuilt_from_a_complete_raft_log(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"), put(b"a", b"2"), rpc_pb2.CompactionRequest(revision=3), keep_log=True)
    files.kill()
    files.database.unlink()
    assert (files.salvage(), files.losses) == ({b"a": b"2"}, set())


def test_damaged_value_is_rebuilt_from_the_log(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"older"))
    for request in (put(b"a", b"newer"), put(b"b", b"1"), put(b"b", b"2")):
        files.store(request, keep_log=True)
    files.kill()
    files.damage(b"newer")
    assert (files.salvage(), files.losses) == ({b"a": b"newer", b"b": b"2"}, set())


@pytest.mark.slow
@pytest.mark.parametrize("ring", [False, True])
@pytest.mark.parametrize(
    ("damaged", "keys", "losses"),
    [
        (b"applied", b"abcd", set()),
        (b"middle", b"ab", {LATER_WRITES, (Kind.NOT_REPLAYED, b"d")}),
        (b"final", b"abc", {LATER_WRITES}),
    ],
)
def test_log_replay_stops_at_the_first_damaged_unapplied_entry(
    tmp_path: Path, ring: bool, damaged: bytes, keys: bytes, losses: set
) -> None:
    files = MemberFiles(tmp_path, ring=ring)
    files.store(put(b"a", b"applied"), keep_log=True)
    for request in (put(b"b", b"1"), put(b"c", b"middle"), put(b"d", b"final")):
        files.append(request, is_committed=False)
    files.kill()
    files.damage(damaged, path=files.member.rings()[0].path if ring else files.member.segments()[-1])
    assert b"".join(files.salvage()) == keys
    assert files.losses - {LATER_WRITES} == losses - {LATER_WRITES}
    assert (LATER_WRITES in files.losses) == (ring or LATER_WRITES in losses)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "is_replayed"),
    [
        (_put_if(b"a", b"older"), False),
        (_put_if(b"a", b"newer"), False),
        (rpc_pb2.PutRequest(key=b"a", ignore_value=True), False),
        (rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"b"), False),
        (_put_if(b"b", b"intact"), True),
    ],
    ids=["compares with the older value", "compares with the lost value", "copies", "deletes", "independent"],
)
def test_replay_stops_at_an_entry_that_depends_on_a_lost_value(
    tmp_path: Path, request_: Request, is_replayed: bool
) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"older"), put(b"a", b"newer"), put(b"b", b"intact"))
    for request in (put(b"before", b"1"), request_, put(b"after", b"1")):
        files.append(request)
    files.kill()
    files.damage(b"newer")
    assert set(files.salvage()) == {b"a", b"b", b"before", *(b"then", b"after") * is_replayed}
    assert ((Kind.NOT_REPLAYED, b"after") in files.losses) != is_replayed


@pytest.mark.slow
@pytest.mark.parametrize("ring", [False, True])
def test_damage_to_any_header_field_of_the_last_entry_is_reported(tmp_path: Path, ring: bool) -> None:
    files = MemberFiles(tmp_path, ring=ring)
    files.store(put(b"a", b"1"))
    files.append(put(b"b", b"final"), is_committed=False)
    files.kill()
    path = files.member.rings()[0].path if ring else files.member.segments()[-1]
    intact, size = path.read_bytes(), records.RECORD_HEADER_BYTES
    end = intact.index(b"final") // size * size
    for at in range(end - size, end, 8):
        path.write_bytes(intact[:at] + bytes([intact[at] ^ 4]) + intact[at + 1 :])
        assert (files.salvage(), files.losses) == ({b"a": b"1"}, {LATER_WRITES}), at % size


@pytest.mark.parametrize("medium", [None, Medium.LOCAL_DISK])
def test_log_buffer_that_has_wrapped_is_replayed_in_order(tmp_path: Path, medium: Medium | None) -> None:
    files = MemberFiles(tmp_path, ring=True, medium=medium)
    files.store(put(b"a", b"1"))
    for number in range(23):
        if number % 5 == 3:
            files.log.drain()
        files.append(put(b"a", bytes([number]) * 100_000))
    files.kill()
    assert (files.salvage(), files.losses, files.report.replayed_entries) == ({b"a": bytes([22]) * 100_000}, set(), 23)


def test_salvage_in_a_multi_member_cluster_keeps_and_reports_possibly_uncommitted_writes(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path, voters=3)
    files.store(put(b"a", b"1"))
    files.append(put(b"b", b"2"))
    files.append(put(b"c", b"3"), is_committed=False)
    files.kill()
    assert (b"".join(files.salvage()), files.losses) == (b"abc", {LATER_WRITES, (Kind.UNCOMMITTED, b"c")})


def test_entry_overwritten_by_a_new_leader_is_not_replayed_even_if_the_new_entry_is_damaged(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path, voters=3)
    files.store(put(b"a", b"1"))
    files.append(put(b"replaced", b"2"), is_committed=False)
    entries = [records.entry(TERM + 1, 2, 0, b"new leader"), records.entry(TERM + 1, 3, 0, b"")]
    append_durably(files.log, [*entries, records.hard_state(TERM + 1, 0, 3)])
    files.kill()
    files.damage(b"new leader", path=files.member.segments()[-1])
    assert files.salvage() == {b"a": b"1"}


def test_auth_stays_enabled_if_the_entry_that_enabled_it_is_lost(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(auth.add_user("root"), auth.grant_role("root", "root"))
    files.append(put(b"a", b"same entry"), rpc_pb2.AuthEnableRequest())
    files.append(AsUser("root"), put(b"b", b"2"))
    files.kill()
    files.damage(b"same entry", path=files.member.segments()[-1])
    files.salvage()
    assert b"e" in SnapshotFile(files.output).accounts() and (Kind.AUTH, b"") in files.losses


@pytest.mark.parametrize("is_last", [False, True])
def test_salvage_enables_auth_as_a_precaution_if_a_log_entry_is_lost_and_a_root_user_exists(
    tmp_path: Path, is_last: bool
) -> None:
    files = MemberFiles(tmp_path)
    files.store(auth.add_user("root"), auth.grant_role("root", "root"), auth.add_user("alice"))
    files.append(put(b"a", b"same entry"), rpc_pb2.AuthEnableRequest(), is_committed=False)
    if not is_last:
        files.append(rpc_pb2.CompactionRequest(revision=1))
    files.kill()
    files.damage(b"same entry", path=files.member.segments()[-1])
    files.salvage()
    assert {b"e", b"uroot", b"ualice"} <= set(SnapshotFile(files.output).accounts())
    assert (Kind.AUTH, b"") in files.losses and password_path(files.output).exists()


@pytest.mark.parametrize("voters", [1, 3])
def test_salvage_warns_that_auth_is_disabled_if_the_newest_log_entries_may_be_missing(
    tmp_path: Path, voters: int
) -> None:
    files = MemberFiles(tmp_path, voters=voters)
    files.store(put(b"a", b"1"))
    files.append(put(b"b", b"final"))
    files.kill()
    if voters == 1:
        files.damage(b"final", path=files.member.segments()[-1])
    files.salvage()
    assert b"e" not in SnapshotFile(files.output).accounts()
    assert any("authentication is disabled in the snapshot" in finding.message for finding in files.report.findings)


def test_salvage_replays_all_entries_despite_a_damaged_log_manifest_and_segment_header(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"))
    files.append(put(b"b", b"2"))
    files.kill()
    files.damage(b"RAFTKVSG", path=files.member.segments()[-1])
    files.damage(b"drained_lsn", path=files.member.data / "manifest.json")
    assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, {LATER_WRITES})


@pytest.mark.parametrize(
    "revocation", [auth.delete_user("alice"), auth.revoke_role("alice", "root")], ids=["user", "role"]
)
def test_salvage_drops_a_user_whose_access_was_revoked_after_a_damaged_log_entry(
    tmp_path: Path, revocation: Request
) -> None:
    files = MemberFiles(tmp_path)
    for name in ("root", "alice"):
        files.store(auth.add_user(name), auth.grant_role(name, "root"))
    files.store(rpc_pb2.AuthEnableRequest())
    files.append(AsUser("root"), put(b"a", b"damaged entry"))
    files.append(AsUser("root"), revocation)
    files.kill()
    files.damage(b"damaged entry", path=files.member.segments()[-1])
    files.salvage()
    accounts = SnapshotFile(files.output).accounts()
    assert b"e" in accounts and b"ualice" not in accounts and (Kind.AUTH, b"") in files.losses


def test_salvage_replays_no_write_if_the_users_that_authorize_writes_are_damaged(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(
        put(b"a", b"1"),
        auth.add_user("root"),
        auth.grant_role("root", "root"),
        auth.add_user("alice", "her hash"),
        rpc_pb2.AuthEnableRequest(),
    )
    files.append(AsUser("alice"), rpc_pb2.DeleteRangeRequest(key=b"a"))
    files.kill()
    files.damage(b"her hash")
    assert files.salvage() == {b"a": b"1"} and (Kind.NOT_REPLAYED, b"a") in files.losses


def test_salvage_reports_the_keys_of_a_lease_revocation_that_it_cannot_replay(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(
        rpc_pb2.LeaseGrantRequest(ID=7, TTL=60), rpc_pb2.PutRequest(key=b"leased", lease=7), put(b"a", b"lost value")
    )
    files.append(rpc_pb2.LeaseRevokeRequest(ID=7))
    files.kill()
    files.damage(b"lost value")
    assert b"leased" in files.salvage() and (Kind.NOT_REPLAYED, b"leased") in files.losses


def _files_with_failing_entry(directory: Path, monkeypatch: pytest.MonkeyPatch, error: Exception) -> MemberFiles:
    """The entry that writes `c` raises `error` after it has changed the store."""
    files = MemberFiles(directory)
    files.store(put(b"a", b"1"))
    for request in (put(b"b", b"1"), put(b"c", b"secret"), put(b"d", b"1")):
        files.append(request)
    files.kill()

    def apply(store, entry) -> None:
        apply_offline(store, entry)
        if b"secret" in entry.data:
            raise error

    monkeypatch.setattr(replay, "apply_offline", apply)
    return files


@pytest.mark.slow
def test_the_snapshot_has_the_state_before_an_entry_that_cannot_be_applied(tmp_path: Path, monkeypatch) -> None:
    files = _files_with_failing_entry(tmp_path, monkeypatch, KeyError())
    assert files.salvage() == {b"a": b"1", b"b": b"1"}
    assert files.losses == {(Kind.NOT_REPLAYED, key) for key in (b"", b"c", b"d")}


def test_an_entry_that_cannot_be_decoded_counts_as_lost(tmp_path: Path, monkeypatch) -> None:
    files, decode = _files_with_failing_entry(tmp_path, monkeypatch, KeyError()), commands.decode_batch
    monkeypatch.setattr(commands, "decode_batch", lambda data: 1 / 0 if b"secret" in data else decode(data))
    assert files.salvage() == {b"a": b"1", b"b": b"1"}
    assert files.losses == {LATER_WRITES, (Kind.NOT_REPLAYED, b""), (Kind.NOT_REPLAYED, b"d")}


@pytest.mark.slow
@pytest.mark.parametrize("is_wrapped", [False, True])
@pytest.mark.parametrize("kind", [MemoryError, OSError, lmdb.DiskError])
def test_memory_and_disk_errors_never_count_as_a_bad_entry(tmp_path: Path, monkeypatch, kind, is_wrapped) -> None:
    error = kind("failed")
    if is_wrapped:
        error = IndexBroken()
        error.__cause__ = kind("failed")
    with pytest.raises(type(error)):
        _files_with_failing_entry(tmp_path, monkeypatch, error).salvage()
