"""Real members on volumes that their own data or another process fills (D25 to D27)."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.adr.volume import BALLAST_FILE
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.space.gate import DELETION_TOO_LARGE
from raftkv_node.store.errors import NO_SPACE

from tests.support.manual import python_example
from tests.support.polling import wait_until
from tests.support.server import users
from tests.support.server.processes import Cluster, NodeProcess, channel
from tests.support.server.startup_errors import _read_only_mounts
from tests.support.server.volumes import VolumeMember, on_volumes

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not _read_only_mounts(), reason="this user may not mount in a namespace of its own"),
]
VOLUME_BYTES = 96 << 20
VALUE_BYTES = 400_000
ALL_KEYS = {"key": b"k", "range_end": b"l"}


def call(member: NodeProcess, method: str, request: Any, stub: Any = rpc_pb2_grpc.KVStub) -> Any:
    """Sends a request, and repeats it after an election or a timeout, as etcd's clients do."""
    responses = []

    def attempt() -> bool:
        assert member.running, member.log_text()[-3000:]
        try:
            with channel(member.endpoint) as connection:
                responses.append(getattr(stub(connection), method)(request, timeout=30))
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
        return bool(responses)

    wait_until(f"response to {method}", attempt)
    return responses[0]


def put(member: NodeProcess, value: bytes) -> bool:
    """Writes a new key. Returns False if the cluster has no space."""
    try:
        call(member, "Put", rpc_pb2.PutRequest(key=b"k" + os.urandom(8), value=value))
    except grpc.RpcError as error:
        assert error.details() == NO_SPACE.message
        return False
    return True


def fill(members: list[VolumeMember], make_value: Callable[[int], bytes] = os.urandom) -> int:
    """Writes through all members concurrently until NOSPACE. Returns the number of acknowledged keys."""

    def write(member: VolumeMember) -> int:
        return sum(iter(lambda: put(member, make_value(VALUE_BYTES)), False))

    with ThreadPoolExecutor(4 * len(members)) as pool:
        return sum(pool.map(write, 4 * members))


def count(member: NodeProcess) -> int:
    return int(call(member, "Range", rpc_pb2.RangeRequest(**ALL_KEYS, count_only=True)).count)


def delete_and_compact(member: NodeProcess, **keys: bytes) -> None:
    revision = call(member, "DeleteRange", rpc_pb2.DeleteRangeRequest(**keys)).header.revision
    try:
        call(member, "Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
    except grpc.RpcError as error:
        assert "has been compacted" in error.details()  # The request was repeated.


def transfer_leadership(cluster: Cluster, member: NodeProcess) -> None:
    member_id = call(member, "Status", rpc_pb2.StatusRequest(), rpc_pb2_grpc.MaintenanceStub).header.member_id

    def attempt() -> bool:
        with channel(cluster.leader().endpoint) as connection:
            rpc_pb2_grpc.MaintenanceStub(connection).MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=member_id), 30)
        return member.leads()

    wait_until("the transfer", attempt, retry_on=(grpc.RpcError,))


def restart_without_free_space(cluster: Cluster, members: list[VolumeMember]) -> None:
    cluster.kill_all()
    for member in members:
        member.take_free_space()
        member.start()


def starve(*members: VolumeMember) -> None:
    """Takes the free space, and each part of the ballast that is released, until the members pause."""

    def is_paused() -> bool:
        for member in members:
            member.take_free_space()
        return all(member.metric("raftkv_volume_paused") for member in members)

    wait_until("pause", is_paused)


@contextlib.contextmanager
def slowed(member: NodeProcess) -> Iterator[None]:
    """Lets a member run for a tenth of the time. It lags, but normally responds within each election timeout."""
    done = threading.Event()

    def interrupt() -> None:
        while not done.wait(0.04):
            member.signal(signal.SIGSTOP)
            done.wait(0.4)
            member.signal(signal.SIGCONT)

    with ThreadPoolExecutor(1) as pool:
        interruptions = pool.submit(interrupt)
        try:
            yield
        finally:
            done.set()
        interruptions.result()


@pytest.mark.parametrize(
    ("size", "mode", "make_value"),
    [
        (1, "disk", os.urandom),
        (1, "buffer on the volume", bytes),
        (3, "buffer", bytes),
        pytest.param(3, "disk", os.urandom, marks=pytest.mark.long),
        pytest.param(3, "local disk", os.urandom, marks=pytest.mark.long),
    ],
)
def test_d26_puts_are_rejected_when_all_volumes_are_full_until_keys_are_deleted(
    tmp_path: Path, size: int, mode: str, make_value: Callable[[int], bytes]
) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES] * size, mode) as (cluster, members):
        written = fill(members, make_value)
        assert written * VALUE_BYTES > VOLUME_BYTES * 0.55, "the log must give way to the data"
        assert [count(member) for member in members] == [written] * size
        # The ballast has given up the space for undrained entries. If the filler took it, the start could fail.
        wait_until("drained logs", lambda: not any(member.metric("adr_drain_lag_bytes") for member in members))
        restart_without_free_space(cluster, members)
        assert [count(member) for member in members] == [written] * size
        delete_and_compact(members[0], **ALL_KEYS)
        wait_until("successful write", lambda: put(members[-1], b""))
        cluster.wait_healthy()
        assert fill(members, make_value) > written / 2
        assert [member.stop() for member in members] == [0] * size


@pytest.mark.parametrize(("size", "mode"), [(1, "buffer"), pytest.param(3, "local disk", marks=pytest.mark.long)])
def test_d27_a_start_without_space_for_the_undrained_log_fails_and_loses_nothing(
    tmp_path: Path, size: int, mode: str
) -> None:
    written = 5
    with on_volumes(tmp_path, [VOLUME_BYTES] * size, mode) as (cluster, members):
        cluster.kill_all()
        for member in members:
            member.arguments += ["--adr-drain-interval=60s"]
        cluster.start()
        assert all(put(members[0], os.urandom(VALUE_BYTES)) for _ in range(written))
        assert [count(member) for member in members] == [written] * size
        buffer_bytes = int(members[0].metric("adr_ring_size_bytes"))
        cluster.kill_all()
        for member in members:
            # Imitates a ballast that was mostly released. The rest lets the start copy a part of the log buffer.
            os.truncate(member.filler.parent / "data" / BALLAST_FILE, 3 * VALUE_BYTES)
        restart_without_free_space(cluster, members)
        wait_until("exit", lambda: not any(member.running for member in members))
        for member in members:
            assert member.stop() == 70
            assert f"there is no space for {member.data_dir / 'wal'}" in member.log_text()
            os.truncate(member.filler, member.filler.stat().st_size - buffer_bytes)
            member.start()
        # That space is enough for a start, but not for new data.
        wait_until("reads", lambda: all(member.get("/health?exclude=NOSPACE")[0] == 200 for member in members))
        assert [count(member) for member in members] == [written] * size


def test_d26_a_leader_with_free_space_raises_the_nospace_alarm_if_a_majority_has_full_volumes(tmp_path: Path) -> None:
    with on_volumes(tmp_path, [4 * VOLUME_BYTES, VOLUME_BYTES, VOLUME_BYTES], "disk") as (cluster, members):
        transfer_leadership(cluster, members[0])
        written = fill(members[:1], bytes)
        assert [count(member) for member in members] == [written] * 3
        delete_and_compact(members[1], **ALL_KEYS)
        cluster.wait_healthy()
        assert put(members[2], b"")


def test_d26_keys_can_be_deleted_after_a_lagging_follower_has_reported_room_that_it_lacks(tmp_path: Path) -> None:
    with on_volumes(tmp_path, [4 * VOLUME_BYTES, VOLUME_BYTES, VOLUME_BYTES], "disk") as (cluster, members):
        transfer_leadership(cluster, members[0])
        with slowed(members[2]):
            written = fill(members[:1], bytes)
        assert [count(member) for member in members] == [written] * 3
        delete_and_compact(members[1], **ALL_KEYS)
        wait_until("successful write", lambda: put(members[2], b""))


@pytest.mark.parametrize("mode", ["disk", pytest.param("buffer", marks=pytest.mark.long)])
def test_d26_a_leader_with_a_full_volume_transfers_leadership_and_catches_up_once_space_is_freed(
    tmp_path: Path, mode: str
) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES] * 3, mode) as (cluster, members):
        full = members.pop(cluster.members.index(cluster.leader()))
        starve(full)
        wait_until("another leader", lambda: any(member.leads() for member in members))
        wait_until("healthy majority", lambda: all(member.healthy() for member in members))
        assert all(put(member, os.urandom(VALUE_BYTES)) for member in 10 * members)
        volume = call(full, "Describe", admin_pb2.DescribeRequest(), admin_pb2_grpc.AdminStub).volume
        assert volume.full and volume.paused and volume.free_bytes < volume.total_bytes // 32
        assert call(full, "Range", rpc_pb2.RangeRequest(**ALL_KEYS, serializable=True, count_only=True)).count < 20
        full.filler.unlink()
        cluster.wait_healthy()
        assert count(full) == 20


def test_m20_plain_grpc_avoids_a_full_follower_with_health_checks_or_once_it_is_stopped(tmp_path: Path) -> None:
    """The channel with health checks is that of the connection guide. Stopping the member is the runbook's remedy."""

    def write_and_read(connection: grpc.Channel) -> None:
        kv = rpc_pb2_grpc.KVStub(connection)
        for _ in range(10):
            kv.Put(rpc_pb2.PutRequest(key=b"k"), timeout=30)
            assert kv.Range(rpc_pb2.RangeRequest(key=b"k"), timeout=30).count == 1
            assert list(kv.RangeStream(rpc_pb2.RangeRequest(key=b"k"), timeout=30))

    with on_volumes(tmp_path, [VOLUME_BYTES] * 3, "disk") as (cluster, members):
        full = members.pop(cluster.members.index(cluster.leader()) - 1)
        addresses = ",".join(member.endpoint for member in (full, *members))
        example, names = python_example("docs/connect.md", "healthCheckConfig"), {}
        exec(re.sub(r'ipv4:[^"]+', f"ipv4:{addresses}", example), names)
        with names["channel"] as checked, channel(f"ipv4:{addresses}") as plain:
            write_and_read(checked)
            write_and_read(plain)
            starve(full)
            wait_until("the release", lambda: put(members[0], b"") and "releasing the clients" in full.log_text())
            with channel(full.endpoint) as direct, pytest.raises(grpc.RpcError, match="no connection available"):
                write_and_read(direct)
            write_and_read(checked)
            full.stop()
            write_and_read(plain)


@pytest.mark.long
def test_d25_a_member_without_disk_space_for_a_snapshot_catches_up_only_after_keys_are_deleted(tmp_path: Path) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES] * 3, "disk") as (cluster, (absent, *others)):
        assert all(put(absent, os.urandom(VALUE_BYTES)) for _ in range(100))
        absent.kill()
        fill(others)
        absent.start()
        wait_until("pause", lambda: "raftkv_volume_paused 1" in absent.get("/metrics")[1])
        delete_and_compact(others[0], **ALL_KEYS)
        cluster.wait_healthy()
        assert count(absent) == 0


@pytest.mark.parametrize("mode", ["disk", "only the log"])
def test_d27_a_member_keeps_running_when_another_process_fills_its_volume(tmp_path: Path, mode: str) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES], mode) as (_, (member,)):
        assert member.metric("raftkv_volume_ballast_bytes") > 0
        member.take_free_space()
        assert put(member, os.urandom(VALUE_BYTES)), "the ballast provides the space"
        starve(member)
        assert not put(member, b"") and count(member) == 1
        assert "ALARM NOSPACE" in member.get("/health")[1]
        assert member.get("/health?exclude=NOSPACE&serializable=true")[0] == 200
        assert member.metric("raftkv_volume_headroom_bytes") == 0
        member.filler.unlink()
        wait_until("successful write", lambda: put(member, b""))


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_d26_logins_do_not_use_the_space_that_is_reserved_for_a_compaction(tmp_path: Path, size: int) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES] * size, "disk") as (cluster, members):
        root = users.enable(cluster.leader())
        revision = root.kv.Put(rpc_pb2.PutRequest(key=b"k")).header.revision
        starve(*members)
        for _ in range(400):
            token = root.auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="pw")).token
        users.Client(root.member, token).kv.Compact(rpc_pb2.CompactionRequest(revision=revision))


@pytest.mark.parametrize("role", ["leader", pytest.param("follower", marks=pytest.mark.long)])
def test_d26_logins_on_a_member_with_space_do_not_use_the_reserve_of_a_paused_majority(
    tmp_path: Path, role: str
) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES] * 3, "disk") as (cluster, members):
        leader = cluster.leader()
        with_space = next(member for member in members if (member is leader) == (role == "leader"))
        root = users.enable(with_space)
        revision = root.kv.Put(rpc_pb2.PutRequest(key=b"k")).header.revision
        for paused in sorted(members, key=lambda member: member is leader):  # A full leader would otherwise hand over.
            if paused is not with_space:
                starve(paused)
        for _ in range(400):
            token = root.auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="pw")).token
        users.Client(with_space, token).kv.Compact(rpc_pb2.CompactionRequest(revision=revision))


@pytest.mark.long
def test_d26_a_range_deletion_without_space_for_its_tombstones_is_rejected_but_smaller_ranges_succeed(
    tmp_path: Path,
) -> None:
    with on_volumes(tmp_path, [VOLUME_BYTES], "disk") as (_, (member,)):
        with pytest.raises(grpc.RpcError, match=NO_SPACE.message):
            while True:
                puts = [{"request_put": {"key": b"k" + os.urandom(1800)}} for _ in range(128)]
                call(member, "Txn", rpc_pb2.TxnRequest(success=puts))
        with pytest.raises(grpc.RpcError, match=DELETION_TOO_LARGE.message):
            delete_and_compact(member, **ALL_KEYS)
        for end in range(8, 256, 8):
            delete_and_compact(member, key=b"k", range_end=b"k%c" % end)
        wait_until("successful write", lambda: put(member, b""))
        delete_and_compact(member, **ALL_KEYS)
        call(member, "Defragment", rpc_pb2.DefragmentRequest(), rpc_pb2_grpc.MaintenanceStub)
        wait_until("free space", lambda: member.metric("raftkv_volume_free_bytes") > VOLUME_BYTES / 4)
