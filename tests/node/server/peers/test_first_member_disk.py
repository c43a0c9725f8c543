"""The first member of a cluster that has grown starts on a disk that knows no other member (M5, M6)."""

import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest
from raftkv_node.adr.errors import EXIT_MISMATCH
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.cluster_steps import grow, put
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster

pytestmark = pytest.mark.slow


def copy_disk(members: Cluster, copy: Path, state: str) -> None:
    (first,) = members.members
    if state == "stopped":
        first.stop()
        shutil.copytree(first.data_dir, copy)
        members.start()
    else:
        first.signal(signal.SIGSTOP)
        shutil.copytree(first.data_dir, copy)
        first.signal(signal.SIGCONT)


def count_served_calls(member: NodeProcess) -> int:
    """Sends puts and linearizable reads until the member has exited, and returns the number that succeeded."""
    served = 0
    with channel(member.endpoint, ("grpc.min_reconnect_backoff_ms", 100)) as connection:
        kv = rpc_pb2_grpc.KVStub(connection)
        calls = [(kv.Put, rpc_pb2.PutRequest(key=b"lost")), (kv.Range, rpc_pb2.RangeRequest(key=b"k"))]

        def has_exited() -> bool:
            nonlocal served
            for call, request in calls:
                with suppress(grpc.RpcError):
                    call(request, timeout=0.5, wait_for_ready=True)
                    served += 1
            return not member.running

        wait_until("the member's exit", has_exited)
    return served


@contextmanager
def first_member(root: Path) -> Iterator[Cluster]:
    with cluster(root, 1, "disk") as members:
        put(members.members[0], b"k")
        yield members


@pytest.mark.parametrize("is_learner", [False, True], ids=["voters", "learner"])
@pytest.mark.parametrize("state", ["stopped", "running"])
def test_m5_a_disk_from_before_the_cluster_grew_serves_nothing(tmp_path: Path, state: str, is_learner: bool) -> None:
    with first_member(tmp_path) as members:
        copy_disk(members, tmp_path / "copy", state)
        grow(members, is_learner)
        first, *others = members.members
        put(first, b"later")
        first.kill()
        shutil.rmtree(first.data_dir)
        (tmp_path / "copy").rename(first.data_dir)
        for _ in range(2):
            first.start()
            assert count_served_calls(first) == 0
            assert first.wait() == EXIT_MISMATCH
        assert "was a volume restored?" in first.log_text()
        assert all(member.running for member in others)
        if not is_learner:
            put(others[0], b"afterwards")


def test_m6_a_first_member_that_bootstraps_again_on_an_empty_disk_exits(tmp_path: Path) -> None:
    with first_member(tmp_path) as members:
        grow(members, is_learner=False)
        first, *others = members.members
        first.kill()
        shutil.rmtree(first.data_dir)
        for _ in range(2):
            first.start()
            assert first.wait() == EXIT_MISMATCH
        assert "this disk is new, but the cluster is already running" in first.log_text()
        put(others[0], b"afterwards")
