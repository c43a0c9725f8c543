"""Normalizes the responses of the two servers and finds their differences."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from google.protobuf.message import Message
from raftkv_node.pb import rpc_pb2

from tests.interop.conformance.etcd.servers import Answer

LONGEST_SERIES_SECONDS = 90
UNDECODABLE = "grpc: error unmarshalling request"
"""The rest of this error message is specific to Go."""


class Difference(NamedTuple):
    """A field with its value on each server."""

    field: str
    etcd: Any
    ours: Any


class Normalizer:
    """Removes the values that necessarily differ from one server's responses: identities, sizes and elapsed time."""

    def __init__(self) -> None:
        self._first_auth_revision: int | None = None

    def answer(self, answer: Answer) -> Answer:
        """Normalizes the response in place and returns it."""
        if answer.text.startswith(UNDECODABLE):
            answer.text = UNDECODABLE
        for message in answer.messages:
            if isinstance(message, Message):
                if "header" in message.DESCRIPTOR.fields_by_name:
                    self._header(message.header)
                change = self._changes.get(type(message))
                if change is not None:
                    change(self, message)
        return answer

    def _header(self, header: Any) -> None:
        for name in ("cluster_id", "member_id", "raft_term"):
            header.ClearField(name)

    def _time_to_live(self, message: Any) -> None:
        if message.grantedTTL - LONGEST_SERIES_SECONDS <= message.TTL <= message.grantedTTL:
            message.TTL = message.grantedTTL
        message.keys.sort()  # etcd's order is unspecified

    def _members(self, message: Any) -> None:
        message.members.sort(key=lambda member: member.name)
        for member in (*message.members, *([message.member] if isinstance(message, rpc_pb2.MemberAddResponse) else [])):
            member.ID = min(member.ID, 1)
            member.peerURLs[:] = [url.rpartition(":")[0] for url in member.peerURLs]
            member.clientURLs[:] = [url.rpartition(":")[0] for url in member.clientURLs]

    def _alarms(self, message: Any) -> None:
        for alarm in message.alarms:
            alarm.memberID = min(alarm.memberID, 1)

    def _status(self, message: Any) -> None:
        """Reduces server-specific numbers to zero or nonzero, and clears the version-dependent fields."""
        for name in ("version", "storageVersion", "dbSizeQuota"):
            message.ClearField(name)
        message.errors[:] = [re.sub(r"memberID:\d+", "memberID:1", text) for text in message.errors]
        for name in ("dbSize", "dbSizeInUse", "leader", "raftIndex", "raftAppliedIndex", "raftTerm"):
            setattr(message, name, min(getattr(message, name), 1))

    def _role(self, message: Any) -> None:
        """Sorts the permissions fully, because etcd sorts them only by key."""
        message.perm.sort(key=lambda permission: (permission.key, permission.range_end))

    def _authenticate(self, message: Any) -> None:
        message.token = "some" if message.token else ""

    def _auth_status(self, message: Any) -> None:
        if self._first_auth_revision is None:
            self._first_auth_revision = message.authRevision
        message.authRevision -= self._first_auth_revision

    _changes: dict[type[Message], Callable[[Normalizer, Any], None]] = {  # noqa: RUF012
        rpc_pb2.LeaseTimeToLiveResponse: _time_to_live,
        rpc_pb2.MemberListResponse: _members,
        rpc_pb2.MemberAddResponse: _members,
        rpc_pb2.MemberRemoveResponse: _members,
        rpc_pb2.StatusResponse: _status,
        rpc_pb2.AlarmResponse: _alarms,
        rpc_pb2.AuthenticateResponse: _authenticate,
        rpc_pb2.AuthRoleGetResponse: _role,
        rpc_pb2.AuthStatusResponse: _auth_status,
    }


class Hashes:
    """Checks that the servers' hashes correspond.

    The values differ, but between compactions one server must repeat a hash exactly when the other does.
    """

    def __init__(self) -> None:
        self._ours: dict[tuple[int, int], int] = {}
        self._etcds: dict[tuple[int, int], int] = {}

    def settle(self, etcd: Answer, ours: Answer) -> None:
        """Clears the hashes in both responses if they are consistent with earlier pairs."""
        for theirs, own in zip(etcd.messages, ours.messages, strict=False):
            if not (isinstance(theirs, rpc_pb2.HashKVResponse) and isinstance(own, rpc_pb2.HashKVResponse)):
                continue
            compacted = theirs.compact_revision
            if (
                compacted == own.compact_revision
                and self._ours.setdefault((compacted, theirs.hash), own.hash) == own.hash
                and self._etcds.setdefault((compacted, own.hash), theirs.hash) == theirs.hash
            ):
                theirs.hash = own.hash = 0


def differences(etcd: Answer, ours: Answer) -> list[Difference]:
    """Returns the differences between two normalized responses."""
    if etcd == ours:
        return []
    found = [
        Difference(name, *pair)
        for name in ("code", "text")
        if len(set(pair := (getattr(etcd, name), getattr(ours, name)))) > 1
    ]
    if etcd.code == ours.code:
        found += _between("answer", etcd.messages, ours.messages)
    return found


def _between(place: str, etcd: Any, ours: Any) -> Iterator[Difference]:
    if isinstance(etcd, Message) and isinstance(ours, Message) and etcd.DESCRIPTOR is ours.DESCRIPTOR:
        for field in etcd.DESCRIPTOR.fields:
            pair = getattr(etcd, field.name), getattr(ours, field.name)
            if field.has_presence and etcd.HasField(field.name) != ours.HasField(field.name):
                yield Difference(
                    f"{place}.{field.name}",
                    *(pair[at] if side.HasField(field.name) else None for at, side in enumerate((etcd, ours))),
                )
            else:
                yield from _between(f"{place}.{field.name}", *pair)
    elif _is_list(etcd) and _is_list(ours) and len(etcd) == len(ours):
        for at, pair in enumerate(zip(etcd, ours, strict=True)):
            yield from _between(f"{place}[{at}]", *pair)
    elif etcd != ours:
        yield Difference(place, etcd, ours)


def _is_list(value: Any) -> bool:
    return hasattr(value, "__len__") and not isinstance(value, (str, bytes))
