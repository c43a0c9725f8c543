"""Members that are started and bootstrapped as the operator does it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import grpc
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, NodeProcess, channel, free_ports

CLUSTER_ID = 0xC0FFEE
TOKEN = "secret-of-the-operator"


class ManagedMember(NodeProcess):
    """An operator-managed member and its Admin API."""

    number = 0

    def call(self, name: str, request: Any, token: str = TOKEN) -> Any:
        """One call of the Admin service."""
        with channel(self.endpoint) as connection:
            stub = admin_pb2_grpc.AdminStub(connection)
            metadata = (("authorization", f"Bearer {token}"),)
            return getattr(stub, name)(request, timeout=START_SECONDS, metadata=metadata, wait_for_ready=True)

    def describe(self) -> Any:
        return self.call("Describe", admin_pb2.DescribeRequest())

    def identity(self) -> admin_pb2.Identity:
        """Returns the identity that the operator would assign: new IDs, and the disk UUID that the member reports."""
        return admin_pb2.Identity(
            cluster_id=CLUSTER_ID,
            member_id=0xA0 + self.number,
            number=self.number,
            disk_uuid=self.describe().identity.disk_uuid,
            name=self.name,
            peer_url=self.peer_url,
            client_urls=[f"http://{self.endpoint}"],
        )


class Cluster:
    """A group of operator-managed members. Configuration changes are sent to the current leader."""

    def __init__(self, root: Path, size: int) -> None:
        token = root / "token"
        token.write_text(TOKEN + "\n")
        ports = free_ports(2 * size)
        self.nodes: list[ManagedMember] = []
        for i in range(size):
            ring = root / f"ring{i}"
            ring.mkdir()
            node = ManagedMember(f"demo-{i + 1}", root / f"demo-{i + 1}", ports[2 * i], ports[2 * i + 1])
            node.number = i + 1
            node.arguments = [
                *("--operated", "--number", str(i + 1), "--admin-token-file", str(token)),
                *("--adr-path", str(ring), "--adr-size", "4Mi", "--minimum-durability", "process"),
                *("--namespace", "default", "--cluster-name", "demo", "--host-name", f"host-{i}"),
            ]
            self.nodes.append(node)

    def configuration(self) -> Any:
        """The committed configuration, from the leader."""
        for node in self.nodes:
            if not node.running:
                continue
            try:
                return node.call("GetConfiguration", admin_pb2.GetConfigurationRequest())
            except grpc.RpcError as error:
                assert error.code() in (grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.UNAVAILABLE), error
        return None

    def change(self, name: str, **fields: Any) -> int:
        """Requests a change based on the leader's current configuration. Retries while another one is in flight."""
        result: list[int] = []

        def attempt() -> bool:
            configuration = self.configuration()
            if configuration is None or configuration.changing:
                return False
            leader = next(node for node in self.nodes if 0xA0 + node.number == configuration.leader_id)
            request = getattr(admin_pb2, f"{name}Request")(decided_at_index=configuration.configuration_index, **fields)
            try:
                result.append(leader.call(name, request).configuration_index)
            except grpc.RpcError as error:
                assert error.code() in (grpc.StatusCode.ABORTED, grpc.StatusCode.UNAVAILABLE), error
            return bool(result)

        wait_until(name, attempt)
        return result[0]

    def settle(self, voters: set[int]) -> None:
        """Waits until exactly the members with these numbers are voters."""

        def settled() -> bool:
            configuration = self.configuration()
            if configuration is None or configuration.changing:
                return False
            voting = {one.identity.number for one in configuration.members if one.role == admin_pb2.ROLE_VOTER}
            return voting == voters

        wait_until(f"voters {sorted(voters)}", settled)


def settings(replicas: int, *, opened: bool = False, leaving: tuple[int, ...] = ()) -> admin_pb2.Settings:
    return admin_pb2.Settings(
        replicas=replicas, max_voters=5, promote_after_milliseconds=30_000, opened=opened, leaving=leaving
    )


def form(cluster: Cluster) -> None:
    """Bootstraps a cluster of three voters and opens it to clients."""
    first, *rest = cluster.nodes
    first.call("Bootstrap", admin_pb2.BootstrapRequest(identity=first.identity(), settings=settings(3)))
    for node in rest:
        identity = node.identity()
        cluster.change("AddMember", identity=identity)
        node.call("Join", admin_pb2.JoinRequest(identity=identity, peers=[first.identity()]))
    cluster.settle({1, 2, 3})
    cluster.change("SetSettings", settings=settings(3, opened=True))


def put(node: ManagedMember, key: bytes, value: bytes) -> None:
    with channel(node.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=key, value=value), timeout=10)
