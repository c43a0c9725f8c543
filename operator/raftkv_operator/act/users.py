"""Reconciles a cluster's users and roles through etcd's Auth service, and the Secrets that hold their passwords.

The operator authenticates as root with the password in root's Secret. If someone else changes that password, the
operator resets it with the token of the members' admin API.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from raftkv_node.pb import auth_pb2, rpc_pb2

from raftkv_operator.api.auth import ACCESSES, ROOT, Auth, Permission, Step, User
from raftkv_operator.api.types import Object
from raftkv_operator.decide.security.users import AuthState, steps
from raftkv_operator.observe.interfaces import SECRETS, Kube, MemberError, Members
from raftkv_operator.observe.object_views import controller_uid
from raftkv_operator.resources.common import Owner, covers
from raftkv_operator.resources.connection_secret import connection, password_in

NOT_ENABLED: Final = "authentication is not enabled"
WRONG_PASSWORD: Final = "authentication failed"
_LOGIN_REQUIRED: Final = ("user name is empty", "permission denied", "user name not found", "invalid auth token")
PASSWORD_RECHECK_SECONDS: Final = 300.0
"""Interval after which a verified password is checked again, because someone may have changed it."""
MAX_PASSWORD_RECHECKS: Final = 20
"""Maximum number of passwords that are checked again in one pass. Each check costs the leader about 50 ms."""
_WITH_PASSWORD: Final = ("AddUser", "SetPassword")
"""Kinds of step that must wait until the user's Secret holds the password."""


@dataclass
class UserReconciler:
    """Observes one cluster's users and roles, holds the steps that the last observation found due, and runs them."""

    kube: Kube
    due: tuple[Step, ...] = ()
    problem: str = ""
    """A problem that the user must fix before all steps can run, as one sentence. Empty if there is none."""
    enabled: bool = False
    """Whether the last probe found authentication enabled. Probed only while ``spec.auth`` is unset."""
    clock: Callable[[], float] = time.monotonic
    _passwords: dict[str, str] = field(default_factory=dict, repr=False)
    _writes: dict[str, tuple[Object | None, Object]] = field(default_factory=dict, repr=False)
    """Pending Secret writes by user name, as (existing Secret or None, desired Secret)."""
    _verified: dict[str, tuple[int, str, float]] = field(default_factory=dict, repr=False)
    """Verified passwords by user name, as (cluster ID, password, time of the check)."""

    async def observe(self, auth: Auth | None, owner: Owner, members: Members, leader: str, *, by_tls: bool) -> None:
        """Compares the Secrets, users and roles with ``auth``, and stores the result in ``due`` and ``problem``.

        Steps that set a user's password wait until that user's Secret is up to date. All Auth calls wait for root's
        Secret.
        """
        self.due, self.problem, self._writes = (), "", {}
        if auth is None:
            return
        self.enabled = False
        tls: Mapping[str, str] | None = None
        if by_tls:
            found = await self.kube.get(SECRETS, owner.names.namespace, owner.names.client_tls_secret)
            tls = (found or {}).get("data") or {}
        problems = {user.name: await self._secret(user, owner, tls) for user in auth.users}
        self.problem = next(filter(None, problems.values()), "")
        self.due = tuple(Step("WriteSecret", name) for name in self._writes)
        ready = {name for name, problem in problems.items() if not problem and name not in self._writes}
        if ROOT in ready:
            wanted = steps(auth, await self._accounts(ready, owner.cluster_id, members, leader))
            self.due += tuple(step for step in wanted if step.kind not in _WITH_PASSWORD or step.name in ready)

    async def probe(self, members: Members, leader: str) -> None:
        """Detects without a password whether authentication is enabled, and stores the result in ``enabled``.

        An error that is unrelated to authentication leaves the previous result unchanged.
        """
        try:
            self.enabled = (await members.auth(leader, "AuthStatus", rpc_pb2.AuthStatusRequest(), "")).enabled
        except MemberError as error:
            if any(text in error.message for text in _LOGIN_REQUIRED):
                self.enabled = True

    async def _secret(self, user: User, owner: Owner, tls: Mapping[str, str] | None) -> str:
        namespace, name = owner.names.namespace, owner.names.user_secret(user.name)
        present = await self.kube.get(SECRETS, namespace, name)
        if present is not None and controller_uid(present) != owner.uid:
            return f"Secret {name} for user {user.name} exists and belongs to another owner"
        password = password_in(present) or secrets.token_urlsafe(24)
        if user.password_secret:
            password = password_in(await self.kube.get(SECRETS, namespace, user.password_secret))
            if not password:
                return (
                    f"waiting for Secret {user.password_secret}, whose key 'password' must hold the password of "
                    f"user {user.name}"
                )
        desired: Object = connection(owner, user.name, password, tls)
        if present is None or not covers(present.get("data"), desired["data"]):
            self._writes[user.name] = (present, desired)
        self._passwords[user.name] = password
        return ""

    async def _login(self, members: Members, leader: str, name: str) -> str | None:
        """Authenticates as ``name`` and returns the auth token.

        Returns an empty string if authentication is disabled, and None if the password is wrong.
        """
        request = rpc_pb2.AuthenticateRequest(name=name, password=self._passwords[name])
        try:
            token: str = (await members.auth(leader, "Authenticate", request, "")).token
        except MemberError as error:
            if NOT_ENABLED in error.message:
                return ""
            if WRONG_PASSWORD in error.message:
                return None
            raise
        return token

    async def _accounts(self, ready: set[str], cluster_id: int, members: Members, leader: str) -> AuthState:
        token = await self._login(members, leader, ROOT)
        if token is None:
            return AuthState(enabled=True, wrong_passwords=(ROOT,))

        async def ask(rpc: str, request: Any) -> Any:
            return await members.auth(leader, rpc, request, token)

        users, roles = {}, {}
        for name in (await ask("UserList", rpc_pb2.AuthUserListRequest())).users:
            users[name] = frozenset((await ask("UserGet", rpc_pb2.AuthUserGetRequest(name=name))).roles)
        for name in (await ask("RoleList", rpc_pb2.AuthRoleListRequest())).roles:
            granted = (await ask("RoleGet", rpc_pb2.AuthRoleGetRequest(role=name))).perm
            roles[name] = frozenset(
                Permission(permission.key, permission.range_end, ACCESSES[permission.permType])
                for permission in granted
            )
        wrong = []
        others = sorted(users.keys() & ready - {ROOT})
        for name in self._passwords_to_check(others, cluster_id) if token else ():
            if await self._login(members, leader, name) is None:
                wrong.append(name)
                self._verified.pop(name, None)
            else:
                self._verified[name] = (cluster_id, self._passwords[name], self.clock())
        return AuthState(bool(token), users, roles, tuple(wrong))

    def _passwords_to_check(self, names: Collection[str], cluster_id: int) -> list[str]:
        """Returns the users whose passwords to check now.

        These are all users with an unverified password, plus up to ``MAX_PASSWORD_RECHECKS`` of those whose last check
        has expired.
        """
        worked = {
            name: self._verified[name][2]
            for name in names
            if name in self._verified and self._verified[name][:2] == (cluster_id, self._passwords[name])
        }
        old = [name for name, when in worked.items() if self.clock() - when >= PASSWORD_RECHECK_SECONDS]
        return [name for name in names if name not in worked] + sorted(old, key=worked.__getitem__)[
            :MAX_PASSWORD_RECHECKS
        ]

    async def run(self, step: Step, members: Members, leader: str) -> None:
        """Runs one step. Raises ``MemberError`` if the leader rejects it."""
        if step.kind == "WriteSecret":
            present, desired = self._writes[step.name]
            namespace, name = desired["metadata"]["namespace"], desired["metadata"]["name"]
            if present is None:
                await self.kube.create(SECRETS, namespace, desired)
            else:
                unchanged = {"uid": present["metadata"]["uid"]}
                await self.kube.merge(SECRETS, namespace, name, {"metadata": unchanged, "data": desired["data"]})
            return
        # Root's password is set with the admin token, because the old password may be unknown.
        token = "" if step == Step("SetPassword", ROOT) else await self._login(members, leader, ROOT)
        rpc, request = _call(step, self._passwords.get(step.name, ""))
        await members.auth(leader, rpc, request, token or "")


def _call(step: Step, password: str) -> tuple[str, Any]:
    name, role, permission = step.name, step.role, step.permission or Permission(b"", b"", "Read")
    match step.kind:
        case "AddRole":
            return "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name)
        case "Grant":
            kind: Any = ACCESSES.index(permission.access)
            granted = auth_pb2.Permission(permType=kind, key=permission.key, range_end=permission.end)
            return "RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=granted)
        case "Revoke":
            taken = rpc_pb2.AuthRoleRevokePermissionRequest(role=name, key=permission.key, range_end=permission.end)
            return "RoleRevokePermission", taken
        case "AddUser":
            return "UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=password)
        case "GrantRole":
            return "UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role)
        case "RevokeRole":
            return "UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name=name, role=role)
        case "DeleteUser":
            return "UserDelete", rpc_pb2.AuthUserDeleteRequest(name=name)
        case "SetPassword":
            return "UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password)
        case "Enable":
            return "AuthEnable", rpc_pb2.AuthEnableRequest()
        case "Disable":
            return "AuthDisable", rpc_pb2.AuthDisableRequest()
        case "WriteSecret":
            raise AssertionError("WriteSecret is not a call of the Auth service")
