"""The active alarms of each member, and the commands that they block.

Alarms are persisted (`docs/formats/backend.md`) and change only through log commands. An alarm therefore affects the
same entries on every member. A member automatically clears an alarm that it raised itself. An alarm that a client
raised or confirmed stays active until a client disarms it, as in etcd.
"""

from __future__ import annotations

from collections.abc import Collection
from struct import Struct
from typing import Final, final

from google.protobuf.message import DecodeError

from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.errors import CORRUPT, NO_SPACE, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.validate import puts_keys

_KNOWN: Final = (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT)
_RECORD: Final = Struct(">QBB")
"""A stored alarm: member id, alarm type, and whether it was raised automatically."""
FENCE: Final = 0x5241_4654_4B56
"""A fictitious member id. Raising CORRUPT for it stops writes without implying corruption. `raftkv snapshot save` uses
it."""
OPERATOR_FENCE: Final = FENCE + 1
"""The operator's equivalent of `FENCE`. The ids differ so that each party clears only its own alarm."""
MAX_ACTIVE_ALARMS: Final = 1000
"""Maximum number of active alarms. Further ones are rejected. As in etcd, an alarm may name any member id."""
_GROWING: Final = frozenset({commands.PUT, commands.LEASE_GRANT, commands.LEASE_GRANT_WITH_ID})
_CHANGING: Final = _GROWING | {
    commands.DELETE_RANGE,
    commands.TXN,
    commands.COMPACT,
    commands.LEASE_REVOKE,
    commands.FOLLOW,
}


def alarm_response(alarms: Collection[tuple[int, int]]) -> rpc_pb2.AlarmResponse:
    """Builds an AlarmResponse from (alarm type, member id) pairs."""
    return rpc_pb2.AlarmResponse(
        alarms=[rpc_pb2.AlarmMember(memberID=member, alarm=alarm) for alarm, member in sorted(alarms)]  # type: ignore[arg-type]
    )


@final
class Alarms:
    """The cluster's active alarms. Only the apply thread modifies them."""

    def __init__(self, stored: bytes = b"") -> None:
        """Loads the alarms from their stored form. Raises `struct.error` if `stored` is malformed."""
        self.raised: Final[dict[tuple[int, int], bool]] = {
            (alarm, member): bool(automatic) for member, alarm, automatic in _RECORD.iter_unpack(stored)
        }
        """Maps (alarm type, member id) to whether the alarm was raised automatically."""

    def is_active(self, alarm: int) -> bool:
        """Returns whether an alarm of this type is active for any member."""
        return any(alarm_type == alarm for alarm_type, _ in self.raised)

    @property
    def fenced(self) -> bool:
        """Whether the operator has stopped writes.

        Until it resumes them, only lease expiries that were already proposed can change the revision.
        """
        return (rpc_pb2.CORRUPT, OPERATOR_FENCE) in self.raised

    def rejection(self, kind: int, payload: bytes) -> EtcdError | None:
        """Returns the error with which an active alarm rejects this command, or None if the command is allowed."""
        if kind in _CHANGING and self.is_active(rpc_pb2.CORRUPT):
            return CORRUPT
        return NO_SPACE if self.is_active(rpc_pb2.NOSPACE) and adds_data(kind, payload) else None

    def apply(self, kind: int, payload: bytes, chunk: Chunk) -> bytes:
        """Applies one alarm command and returns the encoded response without its header.

        Raises `EtcdError` if the command is rejected, and `DecodeError` if the payload is malformed.
        """
        request = rpc_pb2.AlarmRequest.FromString(payload)
        alarm_key, automatic = (int(request.alarm), request.memberID), kind == commands.AUTOMATIC_ALARM
        if request.alarm not in _KNOWN:
            return b""
        before = self.raised.get(alarm_key)
        if request.action == rpc_pb2.AlarmRequest.ACTIVATE:
            if before is None and len(self.raised) >= MAX_ACTIVE_ALARMS:
                raise TOO_MANY_REQUESTS.fresh()
            self.raised[alarm_key] = automatic and before is not False
        elif request.action != rpc_pb2.AlarmRequest.DEACTIVATE or before is None or (automatic and not before):
            return b""
        else:
            del self.raised[alarm_key]
        if self.raised.get(alarm_key) != before:
            self._persist(chunk)
        return alarm_response((alarm_key,)).SerializeToString()

    def forget(self, members: Collection[int], chunk: Chunk) -> None:
        """Deletes the alarms of permanently removed members."""
        removed = [key for key in self.raised if key[1] in members]
        for key in removed:
            del self.raised[key]
        if removed:
            self._persist(chunk)

    def _persist(self, chunk: Chunk) -> None:
        chunk.alarms = b"".join(
            _RECORD.pack(member, alarm, automatic) for (alarm, member), automatic in sorted(self.raised.items())
        )


def adds_data(kind: int, payload: bytes) -> bool:
    """Returns whether a NOSPACE alarm rejects this command."""
    if kind == commands.TXN:
        return _puts(payload)
    return kind in _GROWING or (kind == commands.FOLLOW and _has_records(payload))


def _has_records(payload: bytes) -> bool:
    try:
        return bool(admin_pb2.FollowStep.FromString(payload).ids)
    except DecodeError:
        return False


def _puts(payload: bytes) -> bool:
    try:
        return puts_keys(rpc_pb2.TxnRequest.FromString(payload))
    except DecodeError:
        return False
