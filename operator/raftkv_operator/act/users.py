"""Changes users and roles through etcd's Auth service, and writes the Secrets that hold their passwords."""

from __future__ import annotations

from typing import Any

from raftkv_node.pb import auth_pb2, rpc_pb2

from raftkv_operator.act.deletion_protection import delete_protected
from raftkv_operator.act.writes import send
from raftkv_operator.api.auth import ACCESSES, ROOT, Permission, Step
from raftkv_operator.compare.users import WITH_PASSWORD, AuthPlan
from raftkv_operator.observe.interfaces import SECRETS, Kube, Members


async def run_step(kube: Kube, namespace: str, members: Members, leader: str, plan: AuthPlan, step: Step) -> None:
    """Runs one step. Raises ``MemberError`` if the leader rejects it."""
    if step.kind == "WriteSecret":
        await send(kube, namespace, plan.writes[step.name])
    elif step.kind == "DeleteSecret":
        meta = plan.deletions[step.name]
        await delete_protected(kube, SECRETS, namespace, meta["name"], meta["uid"])
    elif step.kind in ("RequirePassword", "AllowCertificate"):
        await members.set_password_only(leader, step.name, password_only=step.kind == "RequirePassword")
    else:
        # Root's password is set with the admin token, because the old password may be unknown.
        token = "" if step == Step("SetPassword", ROOT) else await plan.login(members, leader, ROOT)
        rpc, request = _call(step, plan.passwords.get(step.name, ""))
        await members.auth(leader, rpc, request, token if isinstance(token, str) else "")
        if step.kind in WITH_PASSWORD:
            plan.assigned[step.name] = plan.passwords[step.name]
        if step.password_only:  # If this call is lost, the next pass repeats it before it grants any role.
            await members.set_password_only(leader, step.name, password_only=True)


def _call(step: Step, password: str) -> tuple[str, Any]:
    name, role, permission = step.name, step.role, step.permission or Permission(b"", b"", "Read")
    match step.kind:
        case "AddRole":
            return "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name)
        case "DeleteRole":
            return "RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=name)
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
        case "WriteSecret" | "DeleteSecret" | "RequirePassword" | "AllowCertificate":
            raise AssertionError(f"{step.kind} is not a call of the Auth service")
