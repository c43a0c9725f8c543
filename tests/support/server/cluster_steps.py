"""Steps of the tests that grow a standalone cluster, roll its members back, or restore their disks."""

from contextlib import suppress

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.added_member import add_member
from tests.support.server.processes import Cluster, NodeProcess, channel
from tools.releases import PREVIOUS, release


def put(member: NodeProcess, key: bytes) -> None:
    with channel(member.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=key), timeout=30)


def grow(members: Cluster, is_learner: bool, count: int = 2) -> None:
    """Adds one learner, which is the default maximum, or `count` voters."""

    def add() -> bool:
        with suppress(grpc.RpcError):  # As in etcd, a member is added only while the cluster is healthy.
            add_member(members, is_learner=is_learner)
            return True
        return False

    def has_settled() -> bool:
        with suppress(grpc.RpcError):
            states = [member.describe() for member in members.members]
            voters = 1 if is_learner else len(states)
            return all(
                state.leader_id
                and state.applied_index == states[0].last_index
                and len(state.voter_ids) == voters
                and not state.outgoing_voter_ids
                for state in states
            )
        return False

    for _ in range(1 if is_learner else count):
        wait_until("a new member", add)
        wait_until("the new configuration", has_settled)


def keys(member: NodeProcess) -> list[bytes] | None:
    """Returns the keys from a linearizable read, or None if it fails."""
    with channel(member.endpoint) as connection, suppress(grpc.RpcError):
        request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
        return [kv.key for kv in rpc_pb2_grpc.KVStub(connection).Range(request, timeout=5).kvs]
    return None


def roll_back(member: NodeProcess) -> None:
    """Restarts a member on the previous release."""
    command = [str(release(PREVIOUS).raftkv), "node", *member.member_flags()]
    member.stop()
    member.command = lambda: command  # type: ignore[method-assign]
    member.start()
    wait_until("the rolled back member", member.healthy)
