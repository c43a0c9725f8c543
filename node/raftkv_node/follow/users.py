"""Compares the users and roles of two clusters through the etcd API."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import CALL_SECONDS, Remote, RemoteError

MAX_NAMED_DIFFERENCES: Final = 10
MAX_NAME_CHARACTERS: Final = 80


class AuthStatus(NamedTuple):
    """The version of a cluster's users and roles. Enabling authentication does not change the revision."""

    revision: int
    enabled: bool


def auth_status(remote: Remote, seconds: float = CALL_SECONDS) -> AuthStatus:
    """Returns a cluster's `AuthStatus`."""
    response = remote.call(rpc_pb2_grpc.AuthStub, "AuthStatus", rpc_pb2.AuthStatusRequest(), seconds)
    return AuthStatus(response.authRevision, response.enabled)


def describe_differences(source: Remote, replica: Remote) -> str:
    """Names the users and roles in which two clusters differ. The API does not return passwords."""
    try:
        theirs, ours = _accounts(source), _accounts(replica)
    except RemoteError as error:
        return f"the users cannot be compared ({error})"
    names = sorted(name for name in theirs.keys() | ours.keys() if theirs.get(name) != ours.get(name))
    if not names:
        return "a password or the use of authentication, unless the change was already repeated"
    listed = [name if name in theirs else f"{name} (deleted)" for name in names[:MAX_NAMED_DIFFERENCES]]
    more = f" and {len(names) - len(listed)} more" if len(names) > len(listed) else ""
    return f"{', '.join(listed)}{more}, and possibly passwords"


def _accounts(remote: Remote) -> dict[str, object]:
    """Returns the roles of each user and the permissions of each role, by their names in messages."""

    def call(rpc: str, request: Any) -> Any:
        return remote.call(rpc_pb2_grpc.AuthStub, rpc, request)

    found: dict[str, object] = {}
    for name in call("UserList", rpc_pb2.AuthUserListRequest()).users:
        roles = call("UserGet", rpc_pb2.AuthUserGetRequest(name=name)).roles
        found[f"user {name[:MAX_NAME_CHARACTERS]!r}"] = set(roles)
    for name in call("RoleList", rpc_pb2.AuthRoleListRequest()).roles:
        granted = call("RoleGet", rpc_pb2.AuthRoleGetRequest(role=name)).perm
        found[f"role {name[:MAX_NAME_CHARACTERS]!r}"] = {(item.key, item.range_end, item.permType) for item in granted}
    return found
