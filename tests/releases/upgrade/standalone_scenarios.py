"""Standalone clusters with members of two releases are upgraded and rolled back under load.

pytest does not collect this directory, because no file name begins with `test_`. `make test-upgrade` names the files.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from raftkv_node import cli
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.faults.chaos.load import Record
from tests.faults.chaos.members import retry_until
from tests.faults.chaos.observers import Observers
from tests.releases.upgrade.members import (
    PRESENT,
    RETENTION,
    TESTED_RELEASES,
    Member,
    UpgradeRun,
    is_too_old_after_finalizing,
    program,
)
from tests.support.engine.certificates import CertificateAuthority
from tests.support.fixed_seeds import choose_seed
from tests.support.histories.checker import check
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, cluster
from tests.support.store.divergence import diverge
from tests.support.store.page_faults import replace_bytes
from tests.support.values import incompressible

KINDS = [(3, "adr")] if "SHORT" in os.environ else [(3, "adr"), (3, "disk"), (5, "adr"), (5, "disk")]


@pytest.mark.parametrize("released", TESTED_RELEASES)
@pytest.mark.parametrize(("size", "mode"), KINDS)
def test_an_upgrade_can_be_rolled_back_without_data_loss_until_finalized(
    tmp_path: Path, size: int, mode: str, released: str
) -> None:
    seed = os.environ.get("SEED") or str(choose_seed())
    print(f"SEED={seed}")
    program(released)
    record = Record()
    with cluster(tmp_path, size, mode, RETENTION, lambda *place: Member(*place, version=released)) as made:
        journey = UpgradeRun(made, record, seed)
        for leg, version in enumerate((PRESENT, released, PRESENT)):
            with Observers(f"{seed}/{leg}", made, record) as witnesses:
                journey.switch_to(version)
                witnesses.settle()
            _check_identical_data(made)
        with Observers(f"{seed}/final", made, record) as witnesses:
            journey.finalize()
            if is_too_old_after_finalizing(released):
                journey.is_refused(released)
            wait_until("stored checksums", lambda: all(one.metric("raftkv_checksums_stored") for one in made.members))
            witnesses.settle()
        _check_identical_data(made)
        print(check(record.history))


def _check_identical_data(made: Cluster) -> None:
    """Checks that all members have byte-identical data."""
    revision = made.members[0].status().header.revision
    retry_until("same data on all members", lambda: len({one.hash_at(revision) for one in made.members}) == 1)


def _write(member: Member) -> bool:
    with member.open_channel() as line:
        rpc_pb2_grpc.KVStub(line).Put(rpc_pb2.PutRequest(key=b"k", value=incompressible(100_000)), timeout=30)
    return True


@pytest.mark.parametrize("released", [version for version in TESTED_RELEASES if version != "0.1.0"])
def test_members_of_two_releases_replicate_over_tls(tmp_path: Path, released: str) -> None:
    """0.1.0 has no TLS, and 0.2.0 uses another library. Two voters need each other for every write."""
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("member")
    flags = ("--peer-cert-file", pair.cert, "--peer-key-file", pair.key, "--peer-trusted-ca-file", authority.file)
    flags += ("--peer-client-cert-auth", "--peer-tls", "required")
    versions = iter((released, PRESENT))
    with cluster(tmp_path, 2, "disk", flags, lambda *place: Member(*place, version=next(versions))) as made:
        for member in made.members:
            # If either voter stalls for an election timeout, the leader steps down and a pending write fails.
            retry_until(f"write through {member.name}", lambda one=member: _write(one))
            # One link suffices for a quorum, so a handshake that fails in the other direction shows only in the log.
            wait_until(f"link from {member.name}", lambda one=member: "peer link is up" in one.log_text())
        _check_identical_data(made)


def test_d21_checksums_are_stored_only_after_finalization_and_never_certify_old_damage(tmp_path: Path) -> None:
    def restart(member: Member, version: str, old: bytes = b"", new: bytes = b"") -> None:
        member.end(kill=False)
        assert not old or replace_bytes(member.data_dir / "backend" / "data.mdb", old, new)
        member.version = version
        member.start()
        made.wait_healthy()

    def total(metric: str) -> float:
        return sum(member.metric(metric) for member in made.members)

    program("0.3.0")
    with cluster(tmp_path, 3, "disk", (), lambda *place: Member(*place, version="0.3.0")) as made:
        first = made.members[0]
        with first.open_channel() as line:
            rpc_pb2_grpc.KVStub(line).Put(rpc_pb2.PutRequest(key=b"k", value=b"balance=1000"), timeout=30)
        for member in made.members:
            restart(member, PRESENT)
        wait_until("a comparison", lambda: total("raftkv_digest_comparisons_total") > 0)
        assert total("raftkv_checksums_stored") == total("raftkv_digest_mismatch") == 0
        restart(first, "0.3.0", b"balance=1000", b"balance=9000")
        first.version = PRESENT
        UpgradeRun(made, Record(), "").finalize()
        before = total("raftkv_digest_comparisons_total")
        wait_until("two comparisons", lambda: total("raftkv_digest_comparisons_total") >= before + 2)
        assert (total("raftkv_digest_mismatch"), total("raftkv_checksums_stored")) == (3, 0)
        restart(first, PRESENT, b"balance=9000", b"balance=1000")
        wait_until("stored checksums", lambda: total("raftkv_checksums_stored") == 3)
        wait_until("the end of the dispute on every member", lambda: total("raftkv_digest_mismatch") == 0)


def _restart(member: Member, version: str, change_backend: Callable[[Path], object] = lambda _: None) -> None:
    member.end(kill=False)
    change_backend(member.data_dir / "backend")
    member.version = version
    member.start()
    wait_until(f"start of {member.name}", member.healthy)


def _has_key(member: Member, key: bytes) -> bool:
    with member.open_channel() as line:
        return bool(rpc_pb2_grpc.KVStub(line).Range(rpc_pb2.RangeRequest(key=key), timeout=30).count)


def _dispute_id(member: Member) -> str:
    return member.describe().integrity.dispute.id


@pytest.fixture
def level_3(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of release 0.4.0 that stores checksums."""
    program("0.4.0")
    with cluster(tmp_path, 3, "disk", (), lambda *place: Member(*place, version="0.4.0")) as made:
        wait_until("stored checksums", lambda: all(one.metric("raftkv_checksums_stored") for one in made.members))
        yield made


@pytest.mark.long
def test_d22_a_dispute_allows_a_rollback_and_survives_it(level_3: Cluster, capsys) -> None:
    wrong, kept, other = members = level_3.members
    _restart(kept, PRESENT)
    _restart(other, PRESENT)
    _restart(wrong, PRESENT, diverge)
    wait_until("the stored dispute", lambda: all((one.data_dir / "dispute").exists() for one in members))

    def resolve() -> int:
        return cli.main(["dispute", "resolve", _dispute_id(kept), "--keep", kept.name, "--endpoints", kept.endpoint])

    _restart(wrong, "0.4.0")
    for leader in (wrong, kept):
        UpgradeRun(level_3, Record(), "").transfer_leadership(leader)
        _write(other)
    assert resolve() != 0 and "upgrade it first" in capsys.readouterr().err
    _restart(kept, "0.4.0")
    _restart(other, "0.4.0")
    wait_until("the report of 0.4.0", lambda: any(one.metric("raftkv_digest_mismatch") for one in members))
    assert [_has_key(one, b"bug") for one in members] == [True, False, False]

    for member in members:
        _restart(member, PRESENT)
        assert _dispute_id(member)
    wait_until("the choice", lambda: resolve() == 0)  # The member must first learn of the last upgrade.
    wait_until("the copy", lambda: "replaced the rejected data" in wrong.log_text() and wrong.healthy())
    _restart(wrong, "0.4.0")
    assert [(_has_key(one, b"bug"), _has_key(one, b"k")) for one in members] == [(False, True)] * 3
    _check_identical_data(level_3)


@pytest.mark.long
@pytest.mark.parametrize("damaged_version", [PRESENT, "0.4.0"])
def test_d29_a_member_is_repaired_by_peers_of_another_release(level_3: Cluster, damaged_version: str) -> None:
    """The value is fetched as a record. 0.4.0 exchanges no items, so the role requires a snapshot."""

    def damage(content: bytes, backend: Path) -> None:
        assert replace_bytes(backend / "data.mdb", content, content.upper())

    damaged, *peers = level_3.members
    with damaged.open_channel() as line:
        rpc_pb2_grpc.KVStub(line).Put(rpc_pb2.PutRequest(key=b"k", value=b"stored value"), timeout=30)
        rpc_pb2_grpc.AuthStub(line).RoleAdd(rpc_pb2.AuthRoleAddRequest(name="stored role"), timeout=30)
    for member in [damaged] if damaged_version == PRESENT else peers:
        _restart(member, PRESENT)
    for repairs, content in enumerate((b"stored value", b"stored role"), 1):
        _restart(damaged, damaged_version, partial(damage, content))
        assert damaged.metric("raftkv_repairs_total") == repairs
        assert content in (damaged.data_dir / "backend" / "data.mdb").read_bytes()
        _restart(damaged, "0.4.0")
        _check_identical_data(level_3)
