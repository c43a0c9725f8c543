"""Standalone clusters with members of the previous release and of this one are upgraded and rolled back under load.

pytest does not collect this directory, because no file name begins with `test_`. `make test-upgrade` names the files.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.faults.chaos.load import Record
from tests.faults.chaos.members import retry_until
from tests.faults.chaos.observers import Observers
from tests.releases.upgrade.members import (
    PRESENT,
    RETENTION,
    Member,
    UpgradeRun,
    is_too_old_after_finalizing,
)
from tests.support.engine.certificates import CertificateAuthority
from tests.support.fixed_seeds import choose_seed
from tests.support.histories.checker import check
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, cluster
from tests.support.values import incompressible
from tools.releases import PREVIOUS, program

KINDS = [(3, "adr")] if "SHORT" in os.environ else [(3, "adr"), (3, "disk"), (5, "adr"), (5, "disk")]


@pytest.mark.parametrize(("size", "mode"), KINDS)
def test_an_upgrade_can_be_rolled_back_without_data_loss_until_finalized(tmp_path: Path, size: int, mode: str) -> None:
    seed = os.environ.get("SEED") or str(choose_seed())
    print(f"SEED={seed}")
    program(PREVIOUS)
    record = Record()
    with cluster(tmp_path, size, mode, RETENTION, lambda *place: Member(*place, version=PREVIOUS)) as made:
        journey = UpgradeRun(made, record, seed)
        for leg, version in enumerate((PRESENT, PREVIOUS, PRESENT)):
            with Observers(f"{seed}/{leg}", made, record) as witnesses:
                journey.switch_to(version)
                witnesses.settle()
            _check_identical_data(made)
        with Observers(f"{seed}/final", made, record) as witnesses:
            journey.finalize()
            if is_too_old_after_finalizing(PREVIOUS):
                journey.is_refused(PREVIOUS)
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


def test_members_of_two_releases_replicate_over_tls(tmp_path: Path) -> None:
    """Two voters need each other for every write."""
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("member")
    flags = ("--peer-cert-file", pair.cert, "--peer-key-file", pair.key, "--peer-trusted-ca-file", authority.file)
    flags += ("--peer-client-cert-auth", "--peer-tls", "required")
    versions = iter((PREVIOUS, PRESENT))
    with cluster(tmp_path, 2, "disk", flags, lambda *place: Member(*place, version=next(versions))) as made:
        for member in made.members:
            # If either voter stalls for an election timeout, the leader steps down and a pending write fails.
            retry_until(f"write through {member.name}", lambda one=member: _write(one))
            # One link suffices for a quorum, so a handshake that fails in the other direction shows only in the log.
            wait_until(f"link from {member.name}", lambda one=member: "peer link is up" in one.log_text())
        _check_identical_data(made)
