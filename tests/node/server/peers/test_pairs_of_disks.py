"""Two members start on disks from before the cluster grew, and form a quorum of their old configuration (M5)."""

import shutil
import signal
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_MISMATCH
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.cluster_steps import grow, keys, put, roll_back
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster

pytestmark = pytest.mark.slow


def send(members: list[NodeProcess], number: signal.Signals) -> None:
    for member in members:
        member.signal(number)


def move_leader(members: Cluster, target: NodeProcess) -> None:
    request = rpc_pb2.MoveLeaderRequest(targetID=target.describe().identity.member_id)
    with channel(members.leader().endpoint) as connection:
        rpc_pb2_grpc.MaintenanceStub(connection).MoveLeader(request, timeout=30)


def fork(members: Cluster, size: int, rolled_back: slice) -> tuple[list[NodeProcess], list[NodeProcess]]:
    """Grows the cluster to `size`, and lets two old disks accept a write. Returns the pair and the other members."""
    pair = members.members[:2]
    send(pair, signal.SIGSTOP)
    for member in pair:
        shutil.copytree(member.data_dir, member.folder / "copy")
    send(pair, signal.SIGCONT)
    grow(members, is_learner=False, count=size - len(members.members))
    put(pair[0], b"later")
    for member in members.members[rolled_back]:
        roll_back(member)
    members.wait_healthy()
    move_leader(members, pair[0])  # A surviving leader would remember the pair's acknowledgements.
    current = members.members[2:]
    send(current, signal.SIGSTOP)  # To the pair, this is a partition.
    for member in pair:
        member.kill()
        shutil.rmtree(member.data_dir)
        (member.folder / "copy").rename(member.data_dir)
    for member in pair:
        member.start()
    wait_until("the pair's own cluster", lambda: keys(pair[0]) == [])
    put(pair[0], b"lost")
    send(current, signal.SIGCONT)
    return pair, current


def check_quorum(current: list[NodeProcess]) -> None:
    wait_until("the current quorum", lambda: all(keys(member) == [b"later"] for member in current))
    put(current[0], b"afterwards")


@pytest.mark.parametrize(
    "rolled_back", [slice(0), pytest.param(slice(2, None), marks=pytest.mark.long)], ids=["current", "mixed"]
)
@pytest.mark.parametrize(("before", "after"), [(2, 3), pytest.param(3, 5, marks=pytest.mark.long)])
def test_m5_a_pair_of_outdated_disks_exits_once_a_current_member_reaches_it(
    tmp_path: Path, before: int, after: int, rolled_back: slice
) -> None:
    with cluster(tmp_path, before, "disk") as members:
        pair, current = fork(members, after, rolled_back)
        for member in pair:
            assert member.wait() == EXIT_MISMATCH
            assert "was a volume restored?" in member.log_text()
            member.start()
            assert member.wait() == EXIT_MISMATCH
        assert all(member.running for member in current)
        if len(current) > len(pair):
            check_quorum(current)


@pytest.mark.long
def test_m5_an_outdated_pair_of_the_previous_release_does_not_stop_the_healthy_quorum(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "disk") as members:
        _, current = fork(members, 5, rolled_back=slice(2))
        check_quorum(current)
