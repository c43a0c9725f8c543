"""The admin calls that set, delete and list quotas per key prefix. Any member accepts them.

The admin service has already authorized the caller. `store/mvcc/quotas.py` describes the effect of a quota.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv_node.api.errors import NO_LEADER, NOT_LEADER
from raftkv_node.pb import admin_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, ClientCall
from raftkv_node.server.runtime.faults import guarded
from raftkv_node.store import commands
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.mvcc.quotas import check_limits, check_prefix


def set_quota(member: Member | None, call: Call, request: admin_pb2.Quota, now: float) -> None:
    """Proposes a quota. The call is answered when the command is applied."""
    _propose(member, call, commands.QUOTA_SET, request, partial(check_limits, request), now)


def delete_quota(member: Member | None, call: Call, request: admin_pb2.DeleteQuotaRequest, now: float) -> None:
    """Proposes the deletion of a quota. The call is answered when the command is applied."""
    _propose(member, call, commands.QUOTA_DELETE, request, partial(check_prefix, request.prefix), now)


def _propose(
    member: Member | None,
    call: Call,
    kind: int,
    request: admin_pb2.Quota | admin_pb2.DeleteQuotaRequest,
    validate: Callable[[], None],
    now: float,
) -> None:
    try:
        validate()
    except EtcdError as error:
        call.error(error)
        return
    if member is None:
        call.error(NO_LEADER)
    elif not isinstance(call, ClientCall):
        call.error(NOT_LEADER)  # members forward only the calls that require the leader
    else:
        request.DiscardUnknownFields()  # unknown fields could make the entry too large for the log buffer
        if member.writes.accept(kind, [call.call_id], [request.SerializeToString()], now):
            call.error(TOO_MANY_REQUESTS)


def list_quotas(member: Member | None, call: Call, now: float) -> None:
    """Responds with all quotas and their usage, after a linearizable read."""
    if member is None:
        call.error(NO_LEADER)
    else:
        member.reads.add(guarded(member.workers, call, partial(_respond_with_quotas, member, call)), now)


def _respond_with_quotas(member: Member, call: Call, error: EtcdError | None) -> None:
    if error is not None:
        call.error(error)
        return
    usages = [quota.usage() for quota in member.store.quotas.ordered]
    call.ok(admin_pb2.ListQuotasResponse(quotas=usages).SerializeToString())
