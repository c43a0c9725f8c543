"""M15 with real processes: a member that lost acknowledged entries reports the loss and never rejoins."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_PROVEN_LOST
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, cluster

ONE_TERM = ("--minimum-durability", "process", "--election-timeout", "15000")
"""Flags that keep one leader in office, because a leader knows the followers' progress only in its term (M15)."""


def put(node: NodeProcess, value: bytes) -> None:
    with channel(node.endpoint) as connection:
        request = rpc_pb2.PutRequest(key=b"k", value=value)
        rpc_pb2_grpc.KVStub(connection).Put(request, timeout=40, wait_for_ready=True)


def read(node: NodeProcess) -> None:
    with channel(node.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Range(rpc_pb2.RangeRequest(key=b"k"), timeout=40, wait_for_ready=True)


def term(node: NodeProcess) -> int:
    with channel(node.endpoint) as connection:
        stub = rpc_pb2_grpc.MaintenanceStub(connection)
        return int(stub.Status(rpc_pb2.StatusRequest(), timeout=20, wait_for_ready=True).raftTerm)


WITHOUT_HANDSHAKE_CHECK = """import sys
from raftkv_node.cli import main
from raftkv_node.server.peers.hello import HelloValidator
HelloValidator._lost_acknowledged_entries = lambda self, hello: None
sys.exit(main())"""


@pytest.fixture
def hello_tells_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disables the handshake's check for lost entries, so that only the leader's match index reveals the loss."""
    command = NodeProcess.command

    def without(self: NodeProcess) -> list[str]:
        return [sys.executable, "-c", WITHOUT_HANDSHAKE_CHECK, *command(self)[1:]]

    monkeypatch.setattr(NodeProcess, "command", without)


@pytest.mark.slow
@pytest.mark.usefixtures("hello_tells_nothing")
def test_m15_a_member_that_lost_acknowledged_entries_exits_with_the_data_loss_code(tmp_path: Path) -> None:
    """A copy taken from a running member has a valid next generation, so only the match index reveals the loss."""
    with cluster(tmp_path, 3, "disk", ONE_TERM) as under_test:
        leader = under_test.leader()
        began = term(leader)
        lost = next(one for one in under_test.members if one is not leader)
        put(leader, b"kept")
        read(lost)
        shutil.copytree(lost.data_dir, tmp_path / "copy")
        for number in range(20):
            put(leader, b"later %d" % number)
        read(lost)
        lost.kill()
        shutil.rmtree(lost.data_dir)
        shutil.copytree(tmp_path / "copy", lost.data_dir)
        for attempt in range(2):
            lost.start()
            assert lost.wait() == EXIT_PROVEN_LOST, lost.log_text()[-3000:]
            assert lost.log_text().count("the log of this member is proven lost") == attempt + 1
        assert term(leader) == began, "the match index is valid only while the term is unchanged"
        put(leader, b"and on")
        wait_until("healthy leader", leader.healthy)
        # The leader of a new term does not know the old match index, but the member has recorded the loss.
        assert leader.stop() == 0
        leader.start()
        under_test.wait_healthy()
        assert term(leader) > began
        lost.start()
        assert lost.wait() == EXIT_PROVEN_LOST, lost.log_text()[-3000:]
