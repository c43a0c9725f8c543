"""Users and roles of one cluster over etcd's Auth service, and the Secrets with their passwords.

The operator logs in as root with the password of root's Secret. With the token of the members' administration it can
set that password, whoever has changed it.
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
from raftkv_operator.decide.accounts import Accounts, steps
from raftkv_operator.observe.seams import SECRETS, Kube, MemberError, Members
from raftkv_operator.observe.views import controller_uid
from raftkv_operator.resources.common import Owner, covers
from raftkv_operator.resources.connection import connection, password_in

NOT_ENABLED: Final = "authentication is not enabled"
WRONG: Final = "authentication failed"
_LOGIN_REQUIRED: Final = ("user name is empty", "permission denied", "user name not found", "invalid auth token")
TRY_AGAIN_SECONDS: Final = 300.0
"""A password that has worked is tried again after so long: somebody may have changed it."""
TRIED_AGAIN: Final = 20
"""So many of them at a time, since each costs the leader a twentieth of a second."""
_WITH_PASSWORD: Final = ("AddUser", "SetPassword")
"""Steps that wait until the user's Secret has the password."""


@dataclass
class AccountKeeper:
    """What the last fresh look has found, and the way to change it."""

    kube: Kube
    due: tuple[Step, ...] = ()
    problem: str = ""
    """What a person must do before all can be done, in a sentence."""
    enabled: bool = False
    """Whether the last probe found authentication enabled. Probed only while ``spec.auth`` is unset."""
    clock: Callable[[], float] = time.monotonic
    _passwords: dict[str, str] = field(default_factory=dict, repr=False)
    _writes: dict[str, tuple[Object | None, Object]] = field(default_factory=dict, repr=False)
    """Secrets as they are and as they should be, by user."""
    _known: dict[str, tuple[int, str, float]] = field(default_factory=dict, repr=False)
    """By user: the cluster id for which a password has worked, the password, and when."""

    async def look(self, auth: Auth | None, owner: Owner, members: Members, leader: str, *, by_tls: bool) -> None:
        """Compares the Secrets, and users and roles. A user whose Secret is not as it should be waits for it, and all
        wait for root's."""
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
            self.due += tuple(one for one in wanted if one.kind not in _WITH_PASSWORD or one.name in ready)

    async def probe(self, members: Members, leader: str) -> None:
        """Finds out whether authentication is enabled, without a password. Keeps the last result on other errors."""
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
                return f"waiting for Secret {user.password_secret} with the key password, for user {user.name}"
        wished: Object = connection(owner, user.name, password, tls)
        if present is None or not covers(present.get("data"), wished["data"]):
            self._writes[user.name] = (present, wished)
        self._passwords[user.name] = password
        return ""

    async def _login(self, members: Members, leader: str, name: str) -> str | None:
        """A token; empty if nobody has to log in, None if the password is wrong."""
        request = rpc_pb2.AuthenticateRequest(name=name, password=self._passwords[name])
        try:
            token: str = (await members.auth(leader, "Authenticate", request, "")).token
        except MemberError as error:
            if NOT_ENABLED in error.message:
                return ""
            if WRONG in error.message:
                return None
            raise
        return token

    async def _accounts(self, ready: set[str], cluster_id: int, members: Members, leader: str) -> Accounts:
        token = await self._login(members, leader, ROOT)
        if token is None:
            return Accounts(enabled=True, wrong_passwords=(ROOT,))

        async def ask(rpc: str, request: Any) -> Any:
            return await members.auth(leader, rpc, request, token)

        users, roles = {}, {}
        for name in (await ask("UserList", rpc_pb2.AuthUserListRequest())).users:
            users[name] = frozenset((await ask("UserGet", rpc_pb2.AuthUserGetRequest(name=name))).roles)
        for name in (await ask("RoleList", rpc_pb2.AuthRoleListRequest())).roles:
            granted = (await ask("RoleGet", rpc_pb2.AuthRoleGetRequest(role=name))).perm
            roles[name] = frozenset(Permission(one.key, one.range_end, ACCESSES[one.permType]) for one in granted)
        wrong = []
        others = sorted(users.keys() & ready - {ROOT})
        for name in self._to_try(others, cluster_id) if token else ():
            if await self._login(members, leader, name) is None:
                wrong.append(name)
                self._known.pop(name, None)
            else:
                self._known[name] = (cluster_id, self._passwords[name], self.clock())
        return Accounts(bool(token), users, roles, tuple(wrong))

    def _to_try(self, names: Collection[str], cluster_id: int) -> list[str]:
        """Whose password is not known to work, and some of those for whom that was long ago."""
        worked = {
            name: self._known[name][2]
            for name in names
            if name in self._known and self._known[name][:2] == (cluster_id, self._passwords[name])
        }
        old = [name for name, when in worked.items() if self.clock() - when >= TRY_AGAIN_SECONDS]
        return [name for name in names if name not in worked] + sorted(old, key=worked.__getitem__)[:TRIED_AGAIN]

    async def run(self, step: Step, members: Members, leader: str) -> None:
        """One step. ``MemberError`` if it was refused."""
        if step.kind == "WriteSecret":
            present, wished = self._writes[step.name]
            namespace, name = wished["metadata"]["namespace"], wished["metadata"]["name"]
            if present is None:
                await self.kube.create(SECRETS, namespace, wished)
            else:
                unchanged = {"uid": present["metadata"]["uid"]}
                await self.kube.merge(SECRETS, namespace, name, {"metadata": unchanged, "data": wished["data"]})
            return
        # Root's is set with the token of the members' administration: nobody may know the old one.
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
            raise AssertionError("a Secret is no account")
