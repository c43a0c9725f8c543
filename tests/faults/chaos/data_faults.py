"""Deletes files under running members, and makes members hold different data."""

from __future__ import annotations

import random
import shutil
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import lmdb
from raftkv_node.pb import admin_pb2
from raftkv_node.pb.admin_pb2_grpc import AdminStub
from raftkv_node.server.integrity.deletions.deleted_files import CHECK_SECONDS
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.errors import StoreError

from tests.faults.chaos.members import CALL_SECONDS, ChaosCluster, ChaosMember, log_in
from tests.support.store.divergence import set_mark, stored_mark

DELETED_NAMES = ("wal", "backend", "backend/data.mdb", "identity")
DISK_ERRORS = (OSError, lmdb.Error, StoreError)


def delete_files(member: ChaosMember, rng: random.Random) -> str:
    """Deletes a file or directory while the member keeps writing, and returns its path."""
    buffers = list(member.ring.glob("*/*")) if member.ring is not None else []
    path: Path = rng.choice([*(member.data_dir / name for name in DELETED_NAMES), *buffers * 3]).resolve()
    shutil.rmtree(path, ignore_errors=True) if path.is_dir() else path.unlink(missing_ok=True)
    return str(path)


@contextmanager
def moved_directory(member: ChaosMember) -> Iterator[None]:
    """Moves the data directory away during the block. An empty one takes its place, and must stay empty."""
    moved = member.data_dir.rename(member.data_dir.with_name("moved"))
    time.sleep(CHECK_SECONDS)  # A write may have passed its check just before the move.
    with suppress(OSError):  # The disk may be full.
        member.data_dir.mkdir()
    try:
        yield
        assert not (names := list(member.data_dir.glob("*"))), f"{member.name} has re-created {names}"
    finally:
        shutil.rmtree(member.data_dir, ignore_errors=True)
        moved.rename(member.data_dir)


def has_all_files(member: ChaosMember) -> bool:
    """Returns whether the member has loaded its database, and knows of no missing file."""
    return "\nraftkv_files_missing 0" in member.get("/metrics")[1]


def deletions(member: ChaosMember) -> int:
    """Returns how often the member has saved its files. A snapshot can replace a database before a check misses it."""
    return sum(map(member.log_text().count, ("saved the deleted files", "snapshot is installed")))


def has_saved(member: ChaosMember, earlier_deletions: int) -> bool:
    assert member.running, f"{member.name} has exited without its files: {member.log_text()[-600:]}"
    if deletions(member) == earlier_deletions:
        return False
    time.sleep(2 * CHECK_SECONDS)  # The member may have saved some files while others were still being deleted.
    return has_all_files(member)


def diverge(member: ChaosMember, mark: bytes) -> None:
    """Changes the digest of a stopped member, unless its disk has another fault."""
    directory = member.data_dir / "backend"
    if directory.is_dir():  # The member may have been killed while it installed a snapshot.
        with suppress(*DISK_ERRORS), closing(Backend(directory)) as backend:
            set_mark(backend, mark)


def settle_dispute(cluster: ChaosCluster) -> bool:
    """Keeps the leader's data if a choice is needed. Returns whether all members agree again, and know that."""
    is_open = False
    for member in list(cluster.members):
        with member.open_channel() as line:
            options = {"metadata": log_in(line, "root", CALL_SECONDS) if cluster.epoch.auth else ()}
            state = AdminStub(line).Describe(admin_pb2.DescribeRequest(), timeout=CALL_SECONDS, **options)
            dispute = state.integrity.dispute
            is_open |= bool(dispute.id)
            if dispute.id and not dispute.decided and state.leader_id:
                request = admin_pb2.ResolveDisputeRequest(dispute_id=dispute.id, member_id=state.leader_id)
                AdminStub(line).ResolveDispute(request, timeout=CALL_SECONDS, **options)
                return False
    with suppress(*DISK_ERRORS):
        return not is_open and len({stored_mark(member.data_dir / "backend") for member in cluster.members}) == 1
    return False
