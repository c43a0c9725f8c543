"""The admin calls with which `raftkv follow` replicates another cluster into this one, and lists this one's keys.

Each replication step is a log command, and may be sent to any member. `store/apply/replica_cluster.py` describes its
effect.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from raftkv_node.pb import admin_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, ClientCall
from raftkv_node.store import commands
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

KEYS_PER_PAGE: Final = 2000


def propose_step(member: Member, call: Call, step: admin_pb2.FollowStep, now: float) -> None:
    """Proposes a replication step. The call is answered when the step is applied."""
    if member.feature_level < commands.LEVELS[commands.FOLLOW]:
        call.error(member.feature_level_error("Follow", commands.LEVELS[commands.FOLLOW]))
    elif isinstance(call, ClientCall):
        step.DiscardUnknownFields()
        if member.writes.accept(commands.FOLLOW, [call.call_id], [step.SerializeToString()], now):
            call.error(TOO_MANY_REQUESTS)


def list_keys(member: Member, call: Call, request: admin_pb2.FollowedKeysRequest, now: float) -> None:
    """Responds with one page of the existing keys, after a linearizable read."""
    member.reads.add(partial(_respond_with_keys, member, call, request.after), now)


def _respond_with_keys(member: Member, call: Call, after: bytes, error: EtcdError | None) -> None:
    if error is not None:
        call.error(error)
        return
    index = member.store.mvcc.index
    keys = index.live.slice(after + b"\0" if after else b"", None, KEYS_PER_PAGE)
    response = admin_pb2.FollowedKeysResponse(keys=keys, ids=b"".join([index.entries[key].rid for key in keys]))
    call.ok(response.SerializeToString())
