"""Two members start on disks from before the cluster grew, and form a quorum of their old configuration (M5)."""

import shutil
import signal
from contextlib import suppress
from pathlib import Path

import grpc
import pytest
from raftkv_node.adr.errors import EXIT_MISMATCH
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.node.server.peers.test_first_member_disk import grow, put
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, cluster
from tools.releases import PREVIOUS, release

pytestmark = pytest.mark.slow


def keys(member: NodeProcess) -> list[bytes] | None:
    """Returns the keys from a linearizable read, or None if it fails."""
    with channel(member.endpoint) as connection, suppress(grpc.RpcError):
        request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
        return [kv.key for kv in rpc_pb2_grpc.KVStub(connection).Range(request, timeout=5).kvs]
    return None


def send(members: list[NodeProcess], number: signal.Signals) -> None:
    for member in members:
        member.signal(number)


def roll_back(member: NodeProcess) -> None:
    """Restarts a member on the previous release."""
    command = [str(release(PREVIOUS).raftkv), "node", *member.member_flags()]
    member.stop()
    member.command = lambda: command  # type: ignore[method-assign]
    member.start()
    wait_until("the rolled back member", member.healthy)


@pytest.mark.parametrize("is_mixed", [False, pytest.param(True, marks=pytest.mark.long)], ids=["current", "mixed"])
@pytest.mark.parametrize(("before", "after"), [(2, 3), pytest.param(3, 5, marks=pytest.mark.long)])
def test_m5_a_pair_of_outdated_disks_exits_once_a_current_member_reaches_it(
    tmp_path: Path, before: int, after: int, is_mixed: bool
) -> None:
    with cluster(tmp_path, before, "disk") as members:
        pair = members.members[:2]
        send(pair, signal.SIGSTOP)
        for member in pair:
            shutil.copytree(member.data_dir, member.folder / "copy")
        send(pair, signal.SIGCONT)
        grow(members, is_learner=False, count=after - before)
        put(pair[0], b"later")
        current = members.members[2:]
        for member in current if is_mixed else ():
            roll_back(member)
        members.wait_healthy()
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
        for member in pair:
            assert member.wait() == EXIT_MISMATCH
            assert "was a volume restored?" in member.log_text()
            member.start()
            assert member.wait() == EXIT_MISMATCH
        assert all(member.running for member in current)
        if len(current) > len(pair):
            wait_until("the current quorum", lambda: all(keys(member) == [b"later"] for member in current))
            put(current[0], b"afterwards")
