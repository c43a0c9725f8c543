"""A salvage of damaged records, pages, leases and users (D33)."""

import errno
import os
import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.pb import admin_pb2, auth_pb2, rpc_pb2
from raftkv_node.salvage.procedure import password_path
from raftkv_node.salvage.report import Kind
from raftkv_node.server.auth.passwords import password_matches
from raftkv_node.server.datadir import dispute
from raftkv_node.store.apply.replica_cluster import FOLLOWING, LOADING
from raftkv_node.store.encoding import LEASE, record, record_id, tombstone_record
from raftkv_node.store.lease.missing import (
    MISSING_LEASE_SECONDS,
)

from tests.support.adr.harness import MEMBER
from tests.support.salvage.files import MemberFiles, put
from tests.support.salvage.oracle import check_salvage
from tests.support.store import auth, page_faults
from tests.support.store.driver import AsUser, fast_folder
from tests.support.store.page_faults import PAGE_BYTES

INTACT = {b"key-a": b"second", b"key-b": b"only"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "keys", "losses"),
    [
        (b"first", b"", INTACT, set()),
        (b"\x0a\x05key-a\x10\x02\x18\x02", bytes(11), INTACT, set()),
        (b"deleted", b"", INTACT, set()),
        (tombstone_record(b"key-c", 6), bytes(9), INTACT, set()),
        (b"second", b"", INTACT | {b"key-a": b"first"}, {(Kind.OUTDATED, b"key-a")}),
        (b"only", b"", {b"key-a": b"second"}, {(Kind.MISSING, b"key-b")}),
        (b"key-b", b"key-a", {b"key-a": b"second"}, {(Kind.UNKNOWN_KEY, b"")}),
        (
            b"key-a\x10\x02\x18\x04",
            b"key-x\x10\x02\x18\x04",
            INTACT | {b"key-a": b"first"},
            {(Kind.MISSING, b"key-x"), (Kind.OUTDATED, b"key-a")},
        ),
    ],
    ids=["history", "key in history", "deleted value", "tombstone", "update", "only value", "other key", "new key"],
)
def test_damaged_record_does_not_affect_other_records(
    tmp_path: Path, old: bytes, new: bytes, keys: dict, losses: set
) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"key-a", b"first"), put(b"key-b", b"only"), put(b"key-a", b"second"))
    files.store(put(b"key-c", b"deleted"), rpc_pb2.DeleteRangeRequest(key=b"key-c"))
    files.kill()
    files.damage(old, new)
    assert (files.salvage(), files.losses) == (keys, losses)


@pytest.mark.parametrize("role", ["meta page", "table list leaf", "meta leaf", "revisions branch", "checksums leaf"])
def test_zeroed_page_without_records_loses_nothing(tmp_path: Path, role: str) -> None:
    files, keys = MemberFiles(tmp_path), {b"%d" % number: b"x" * 500 for number in range(300)}
    files.store(*(put(*item) for item in keys.items()))
    files.store(put(b"last", b"1"), keep_log=True)
    files.kill()
    data = bytearray(files.database.read_bytes())
    page = next(page for page, (found, _) in page_faults.used_pages(bytes(data)).items() if found == role)
    data[page * PAGE_BYTES : (page + 1) * PAGE_BYTES] = bytes(PAGE_BYTES)
    files.database.write_bytes(data)
    assert (files.salvage(), files.losses) == (keys | {b"last": b"1"}, set())


def test_keys_are_recovered_if_both_lmdb_meta_pages_are_zeroed(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"))
    files.store(put(b"a", b"2"))
    files.kill()
    files.database.write_bytes(bytes(2 * PAGE_BYTES) + files.database.read_bytes()[2 * PAGE_BYTES :])
    assert (files.salvage(), files.losses) == ({b"a": b"2"}, {(Kind.UNVERIFIED, b"")})


def test_database_without_checksums_is_reported_as_unverified(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path, checksums=False)
    files.store(put(b"a", b"1"))
    files.append(put(b"b", b"2"))
    files.kill()
    assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, {(Kind.UNVERIFIED, b"")})


def test_unreadable_page_loses_only_its_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(fd: int, size_bytes: int, offset: int) -> bytes:
        if b"bad sector" in (data := pread(fd, size_bytes, offset)):
            raise OSError(errno.EIO, "Input/output error")
        return data

    files, pread = MemberFiles(tmp_path), os.pread
    files.store(put(b"large", b"x" * 2 * PAGE_BYTES + b"bad sector"), put(b"small", b"1"))
    files.kill()
    monkeypatch.setattr(os, "pread", failing)
    assert files.salvage() == {b"small": b"1"} and (Kind.MISSING, b"large") in files.losses


def test_data_that_differs_between_members_is_reported_as_unverified(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"))
    files.kill()
    stored = dispute.StoredDispute(files.member.data, MEMBER)
    stored.merge({MEMBER: dispute.Entry(1, group=1), MEMBER + 1: dispute.Entry(1, group=2)})
    stored.write()
    assert (files.salvage(), files.losses) == ({b"a": b"1"}, {(Kind.UNVERIFIED, b"")})
    stored.path.write_text("damaged")
    files.salvage()
    assert any("dispute is unreadable" in finding.message for finding in files.report.findings)


def test_a_database_that_is_ahead_of_the_log_is_reported_as_a_possible_loss(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"))
    files.driver.put(b"a", b"2")
    files.driver.commit()
    files.kill()
    assert files.salvage() == {b"a": b"2"} and files.report.affects_current_data
    assert any("older than the database" in finding.message for finding in files.report.findings)


@pytest.mark.parametrize("is_completed", [False, True])
def test_salvage_of_a_replica_cluster_drops_a_partially_replicated_revision(tmp_path: Path, is_completed: bool) -> None:
    def step(phase: Any, **more: Any) -> admin_pb2.FollowStep:
        after = files.driver.store.following.position
        return admin_pb2.FollowStep(source_cluster_id=7, phase=phase, after=after, **more)

    files = MemberFiles(tmp_path)
    files.store(step(LOADING))
    files.store(step(FOLLOWING, revision=1))
    files.store(step(FOLLOWING, ids=record_id(2), records=[record(b"a", 2, 2, 1, value=b"1", lease=0)]))
    if is_completed:
        files.append(step(FOLLOWING, revision=2))
    files.kill()
    assert (files.salvage(), files.losses) == ({b"a": b"1"} if is_completed else {}, set())


def test_keys_of_a_damaged_lease_still_expire(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    grants = [rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl) for lease, ttl in ((-1, 77), (2, 88))]
    files.store(*grants, put(b"a", b"1", -1), put(b"b", b"2", 2))
    files.kill()
    files.damage(LEASE.pack(77, 0, 1), LEASE.pack(77 | 1 << 32, 0, 1))
    assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, {(Kind.LEASE, b""), (Kind.LEASE, b"a")})
    assert set(SnapshotFile(files.output).leases()) == {(-1, MISSING_LEASE_SECONDS, 0), (2, 88, 0)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "dropped", "has_new_root"),
    [
        ((b"shop0", b"zzzzz"), {b"rshop"}, False),
        ((b"alice-hash", b""), {b"ualice"}, False),
        ((b"root-hash", b""), set(), True),
        ((b"\1\0e\1", b"\1\0d\1"), set(), False),
        ((b"\1\0e\1", b"\1\0d\0"), {b"rshop", b"ualice"}, True),
    ],
    ids=["role", "user", "root", "enabled", "unidentified"],
)
def test_damaged_auth_state_grants_no_access(tmp_path: Path, damage: tuple, dropped: set, has_new_root: bool) -> None:
    files = MemberFiles(tmp_path)
    files.store(
        *(auth.add_role("shop"), auth.grant("shop", b"shop/", b"shop0"), auth.add_role("root")),
        *(auth.add_user("alice", "alice-hash"), auth.grant_role("alice", "shop")),
        *(auth.add_user("root", "root-hash"), auth.grant_role("root", "root")),
        *(put(b"a", b"1"), rpc_pb2.AuthEnableRequest()),
    )
    files.kill()
    files.damage(*damage)
    assert (files.salvage(), files.losses) == ({b"a": b"1"}, {(Kind.AUTH, b"")})
    accounts, saved = SnapshotFile(files.output).accounts(), password_path(files.output)
    assert set(accounts) == {b"e", b"s", b"rroot", b"rshop", b"uroot", b"ualice"} - dropped
    hashed = auth_pb2.User.FromString(accounts[b"uroot"]).password
    if has_new_root:
        assert any(str(saved) in finding.message for finding in files.report.findings)
        assert password_matches(saved.read_text().strip(), hashed) and saved.stat().st_mode & 0o777 == 0o600
    else:
        assert hashed == b"root-hash" and not saved.exists()


@pytest.mark.parametrize("zeroed_sums", [1, 2, 5])
def test_salvage_keeps_keys_and_leaves_auth_enabled_if_table_checksums_are_zeroed(
    tmp_path: Path, zeroed_sums: int
) -> None:
    files = MemberFiles(tmp_path)
    files.store(auth.add_user("root"), auth.grant_role("root", "root"), put(b"a", b"1"), rpc_pb2.AuthEnableRequest())
    files.store(AsUser("root"), put(b"b", b"2"))
    root = files.driver.store.backend.contents.checksums.root()
    files.kill()
    files.damage(root, root[: -8 * zeroed_sums].ljust(len(root), b"\0"))
    assert files.salvage()[b"a"] == b"1"
    assert b"e" in SnapshotFile(files.output).accounts(), files.losses
    assert files.losses


def _write_random_txn(files: MemberFiles, rng: random.Random, history: set[tuple[int, bytes, bytes]]) -> None:
    values, txn = {key: value for _, key, value in sorted(history)}, rpc_pb2.TxnRequest()
    for key in (b"key/%d" % number for number in rng.sample(range(60), rng.randint(1, 6))):
        value = rng.randbytes(rng.choice((5, 5, 5, 50, 50, 50, 200, 200, 5000)))
        if values.get(key) and rng.random() < 0.3:
            txn.compare.add(key=key, target=rpc_pb2.Compare.VALUE, value=values[key])
        if values.get(key) and rng.random() < 0.3:
            value = b""
            txn.success.add(request_delete_range={"key": key})
        else:
            txn.success.add(request_put=put(key, value, rng.randrange(2)))
        history.add((files.driver.store.revision + 1, key, value))
    files.append(txn)


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 100), marks=pytest.mark.long)], ids=str)
def test_each_key_is_recovered_or_reported_after_random_page_corruption(seeds: range) -> None:
    for seed in seeds:
        with fast_folder() as root:
            files, rng, history = MemberFiles(Path(root)), random.Random(seed), set[tuple[int, bytes, bytes]]()
            files.store(rpc_pb2.LeaseGrantRequest(ID=1, TTL=60))
            for number in range(54):
                _write_random_txn(files, rng, history)
                if number % 10 == 0:
                    earlier = files.database.read_bytes()
                    files.store(rpc_pb2.CompactionRequest(revision=number // 2), keep_log=rng.random() < 0.6)
            files.kill()
            intact = files.database.read_bytes()
            for _ in range(40):
                data = bytearray(intact)
                for _ in range(rng.randrange(3)):  # A random bit is rarely in a key.
                    with suppress(ValueError):
                        data[data.index(b"key/", rng.randrange(len(data))) + 4] ^= 1 << rng.randrange(3)
                files.database.write_bytes(data)
                page_faults.inject(files.database, rng.choice(page_faults.KINDS), rng, earlier)
                files.salvage()
                check_salvage(files.output, files.report, history)


def test_e8_a_lease_that_an_intact_database_lacks_is_granted_only_after_the_replay(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.driver.store.leases.restore(8, 60, 0, 0)  # The lease exists only in memory.
    files.store(put(b"a", b"1", 8))
    files.append(rpc_pb2.LeaseRevokeRequest(ID=8), rpc_pb2.LeaseGrantRequest(ID=2, TTL=88), put(b"b", b"2", 2))
    files.kill()
    assert (files.salvage(), files.losses) == ({b"a": b"1", b"b": b"2"}, {(Kind.LEASE, b"a")})
    assert set(SnapshotFile(files.output).leases()) == {(8, MISSING_LEASE_SECONDS, 0), (2, 88, 0)}
