"""Users for tests of real members: made by root, and logged in."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import grpc
from raftkv_node.pb import auth_pb2, election_pb2_grpc, lock_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from tests.support.server.processes import NodeProcess, channel

SECONDS = 20.0
READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


class Client:
    """One member's services, called with a token or without."""

    def __init__(self, member: NodeProcess, token: str = "") -> None:
        self.member = member
        self.token = token
        self.channel = channel(member.endpoint)
        self.kv = self._service(rpc_pb2_grpc.KVStub)
        self.lease = self._service(rpc_pb2_grpc.LeaseStub)
        self.cluster = self._service(rpc_pb2_grpc.ClusterStub)
        self.maintenance = self._service(rpc_pb2_grpc.MaintenanceStub)
        self.auth = self._service(rpc_pb2_grpc.AuthStub)
        self.lock = self._service(lock_pb2_grpc.LockStub)
        self.election = self._service(election_pb2_grpc.ElectionStub)

    def _service(self, stub: Any) -> Service:
        return Service(stub(self.channel), self)

    def log_in(self, name: str, password: str = "pw") -> Client:
        """The same member, as a user."""
        request = rpc_pb2.AuthenticateRequest(name=name, password=password)
        return Client(self.member, self.auth.Authenticate(request).token)

    def at(self, member: NodeProcess) -> Client:
        """Another member, with the same token."""
        return Client(member, self.token)

    def watch(self, *creates: rpc_pb2.WatchCreateRequest) -> Any:
        """One stream with these watches."""
        requests = [rpc_pb2.WatchRequest(create_request=create) for create in creates]
        return self.stream(iter(requests))

    def stream(self, requests: Iterator[Any]) -> Any:
        """A stream of watches."""
        return rpc_pb2_grpc.WatchStub(self.channel).Watch(requests, timeout=10 * SECONDS, metadata=self.metadata)

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        return (("token", self.token),) if self.token else ()


class Service:
    """A stub whose calls carry the client's token."""

    def __init__(self, stub: Any, client: Client) -> None:
        self.stub = stub
        self._client = client

    def __getattr__(self, name: str) -> Any:
        call = getattr(self.stub, name)
        return lambda request: call(request, timeout=SECONDS, metadata=self._client.metadata)


def add_user(root: Client, name: str, *permissions: tuple[int, bytes, bytes], password: str = "pw") -> None:
    """A user with a role of that name."""
    root.auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=password))
    root.auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=name))
    root.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name))
    for kind, key, end in permissions:
        grant(root, name, kind, key, end)


def grant(root: Client, role: str, kind: int, key: bytes, end: bytes = b"") -> None:
    """One more permission."""
    permission = auth_pb2.Permission(permType=kind, key=key, range_end=end)  # type: ignore[arg-type]
    root.auth.RoleGrantPermission(rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))


def enable(member: NodeProcess) -> Client:
    """Users have to log in from now on; the one who may do everything."""
    nobody = Client(member)
    add_user(nobody, "root")
    nobody.auth.AuthEnable(rpc_pb2.AuthEnableRequest())
    return nobody.log_in("root")


def refusal(call: Callable[..., Any], *arguments: Any) -> tuple[grpc.StatusCode, str]:
    """Code and text of the error that a call ends with."""
    try:
        call(*arguments)
    except grpc.RpcError as error:
        return error.code(), error.details()
    raise AssertionError("it was not refused")
