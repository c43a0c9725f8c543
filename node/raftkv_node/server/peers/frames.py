"""Defines the frames that members exchange, and encodes and decodes those that have several fields.

A frame consists of a kind (one byte) and a body:

    RAFT      Raft messages, each preceded by its length (u32)
    ACKS      like RAFT, but only acknowledgements, which the receiver may defer in order to batch them
    REQUEST   id u64 | method u16 | message        a client's request, forwarded to the leader
    USERS     name length u16 | name | body of REQUEST    a forwarded request of an authenticated user
    RESPONSE  id u64 | gRPC status u8 | message, or the error's text
    PING      8 bytes that are echoed in a PONG
    MEMBERS   cluster id u64 | the configuration    the response to an ASKING hello
    OPENINGS  the voters, and the members' stored log generations (generations.py)
    REFUSAL   generation u64 | nonce u64 | text    why the dialing member rejects the disk of that process (M5)

All integers are little-endian.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

from raftkv_node.raft.errors import MessageError
from raftkv_node.raft.messages import Message, messages_of_frame
from raftkv_node.server.peers.hello import HelloError

_REQUEST: Final = struct.Struct("<QH")
_NAME: Final = struct.Struct("<H")
_RESPONSE: Final = struct.Struct("<QB")
_PROCESS: Final = struct.Struct("<QQ")
_CLUSTER: Final = struct.Struct("<Q")


class FrameKind(IntEnum):
    """The type of a frame, which is its first byte."""

    RAFT = 1
    REQUEST = 2
    RESPONSE = 3
    PING = 4
    PONG = 5
    MEMBERS = 6
    OPENINGS = 7
    ACKS = 8
    USERS = 9
    REFUSAL = 10


DEFERRABLE_FRAMES: Final = (int(FrameKind.ACKS),)
"""The frame kinds that the engine may hold back for batching (its ``deferrable_frames`` option)."""


class ForwardedRequest(NamedTuple):
    """A client's request that another member has forwarded to this one."""

    connection: int
    request_id: int
    method: int
    message: bytes
    user: str = ""
    sender: int = 0


class ForwardedResponse(NamedTuple):
    """The response to a request that this member has forwarded."""

    request_id: int
    status: int
    message: bytes


def request_frame(request_id: int, method: int, message: bytes, user: str) -> bytes:
    """Encodes a USERS frame, or a REQUEST frame if `user` is empty."""
    body = _REQUEST.pack(request_id, method) + message
    if not user:
        return bytes((FrameKind.REQUEST,)) + body
    name = user.encode()
    return bytes((FrameKind.USERS,)) + _NAME.pack(len(name)) + name + body


def parse_request_frame(frame: bytes, connection: int, sender: int) -> ForwardedRequest:
    """Decodes a REQUEST or USERS frame. Raises `struct.error` if it is truncated."""
    at, user = 1, ""
    if frame[0] == FrameKind.USERS:
        at += _NAME.size + _NAME.unpack_from(frame, 1)[0]
        user = frame[1 + _NAME.size : at].decode(errors="replace")
    request_id, method = _REQUEST.unpack_from(frame, at)
    return ForwardedRequest(connection, request_id, method, frame[at + _REQUEST.size :], user, sender)


def response_frame(request_id: int, status: int, message: bytes) -> bytes:
    """Encodes a RESPONSE frame."""
    return bytes((FrameKind.RESPONSE,)) + _RESPONSE.pack(request_id, status) + message


def parse_response_frame(frame: bytes) -> ForwardedResponse:
    """Decodes a RESPONSE frame. Raises `struct.error` if it is truncated."""
    request_id, status = _RESPONSE.unpack_from(frame, 1)
    return ForwardedResponse(request_id, status, frame[1 + _RESPONSE.size :])


def refusal_frame(generation: int, nonce: int, reason: str) -> bytes:
    """Encodes a REFUSAL frame for the process whose hello had this generation and nonce."""
    return bytes((FrameKind.REFUSAL,)) + _PROCESS.pack(generation, nonce) + reason.encode()


def parse_refusal_frame(frame: bytes) -> tuple[int, int, str]:
    """Returns the generation, the nonce and the reason of a REFUSAL frame. Raises `struct.error` if it is truncated."""
    generation, nonce = _PROCESS.unpack_from(frame, 1)
    return generation, nonce, frame[1 + _PROCESS.size :].decode(errors="replace")


def take_messages(frame: bytes, sender: int, messages: list[Message]) -> None:
    """Appends a frame's Raft messages to `messages`.

    Raises `MessageError` for a message from any member other than `sender`, because the hello proved only the sender's
    own identity (M4).
    """
    for message in messages_of_frame(frame, 1):
        if message.sender != sender:
            raise MessageError(f"the frame contains a message from a different member, {message.sender:x}")
        messages.append(message)


def members_body(cluster_id: int, configuration: bytes) -> bytes:
    """Encodes the body of a MEMBERS frame."""
    return _CLUSTER.pack(cluster_id) + configuration


def parse_members_frame(frame: bytes) -> tuple[int, bytes]:
    """Returns the cluster ID and the encoded configuration of a MEMBERS frame. Raises :class:`HelloError`."""
    if frame[:1] != bytes((FrameKind.MEMBERS,)) or len(frame) < 1 + _CLUSTER.size:
        raise HelloError("the response is not a member list")
    return _CLUSTER.unpack_from(frame, 1)[0], frame[1 + _CLUSTER.size :]
