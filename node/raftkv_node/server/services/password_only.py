"""The admin call that decides whether a client certificate identifies a user. Any member accepts it.

The admin service has already authorized the caller.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.api.errors import NO_LEADER, NOT_LEADER
from raftkv_node.pb import admin_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, ClientCall
from raftkv_node.store import commands
from raftkv_node.store.auth.apply import MAX_NAME_BYTES
from raftkv_node.store.errors import FAILED_PRECONDITION, TOO_MANY_REQUESTS, USER_NOT_FOUND, EtcdError

PASSWORD_ONLY_LEVEL: Final = 5
NOT_FINALIZED: Final = EtcdError(
    FAILED_PRECONDITION, "raftkv: password-only users require feature level 5; finalize the upgrade to 0.10.0"
)


def set_password_only(member: Member | None, call: Call, request: admin_pb2.SetPasswordOnlyRequest, now: float) -> None:
    """Proposes the change. The call is answered when the command is applied."""
    request.DiscardUnknownFields()  # Unknown fields could make the entry too large for the log buffer.
    if member is None:
        call.error(NO_LEADER)
    elif not isinstance(call, ClientCall):
        call.error(NOT_LEADER)  # Members forward only the calls that require the leader.
    elif member.feature_level < PASSWORD_ONLY_LEVEL:
        call.error(NOT_FINALIZED)
    elif len(request.user.encode()) > MAX_NAME_BYTES:
        call.error(USER_NOT_FOUND)
    elif member.writes.accept(commands.USER_SET_PASSWORD_ONLY, [call.call_id], [request.SerializeToString()], now):
        call.error(TOO_MANY_REQUESTS)
