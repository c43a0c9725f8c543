"""Standalone clusters with members of two releases are upgraded and rolled back under load.

pytest does not collect this directory, because no file name begins with `test_`. `make test-upgrade` names the files.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.chaos.load import Record
from tests.chaos.members import Patience
from tests.chaos.observers import Observers
from tests.support.engine.certificates import Authority
from tests.support.fixed_seeds import choose_seed
from tests.support.histories.checker import check
from tests.support.server.processes import Cluster, cluster, wait_until
from tests.support.store.page_faults import replace_bytes
from tests.support.values import incompressible
from tests.upgrade.members import (
    PRESENT,
    RETENTION,
    TESTED_RELEASES,
    Member,
    UpgradeRun,
    is_too_old_after_finalizing,
    program,
)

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
    Patience("same data on all members").until(lambda: len({one.hash_at(revision) for one in made.members}) == 1)


def _write(member: Member) -> bool:
    with member.line() as line:
        rpc_pb2_grpc.KVStub(line).Put(rpc_pb2.PutRequest(key=b"k", value=incompressible(100_000)), timeout=30)
    return True


@pytest.mark.parametrize("released", [version for version in TESTED_RELEASES if version != "0.1.0"])
def test_members_of_two_releases_replicate_over_tls(tmp_path: Path, released: str) -> None:
    """0.1.0 has no TLS, and 0.2.0 uses another library. Two voters need each other for every write."""
    authority = Authority(tmp_path)
    pair = authority.pair("member")
    flags = ("--peer-cert-file", pair.cert, "--peer-key-file", pair.key, "--peer-trusted-ca-file", authority.file)
    flags += ("--peer-client-cert-auth", "--peer-tls", "required")
    versions = iter((released, PRESENT))
    with cluster(tmp_path, 2, "disk", flags, lambda *place: Member(*place, version=next(versions))) as made:
        for member in made.members:
            # If either voter stalls for an election timeout, the leader steps down and a pending write fails.
            Patience(f"write through {member.name}").until(lambda one=member: _write(one))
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
        with first.line() as line:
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
