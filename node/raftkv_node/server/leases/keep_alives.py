"""Serves the clients' lease keep-alive streams, on any member.

The keep-alives received in one turn form a *round*. A round is passed to the local lessor on the leader, or is
forwarded to the leader in one frame. The response holds each lease's granted TTL, which is sent to its client. A round
that is lost, or that reaches a former leader, is sent again, because renewing a lease twice is harmless. Leases
that the leader reports as undecided form a new round. A round's streams are closed only when it exceeds the request
timeout, or after an internal error. Clients then open new streams, as with etcd.

A forwarded round carries, in place of a user, the auth revision at which its tokens were checked. The leader rejects an
outdated one. The round is checked again once its member has applied the newer users, and is then sent again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from struct import pack, unpack
from typing import Any, Final, final

from google.protobuf.message import DecodeError

from raftkv_node.api.errors import NO_LEADER, NOT_LEADER, TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.leases.lessor import UNDECIDED, Lessor
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.client_streams import ClientStreams, StreamTransport, send_status
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, FaultQueue, contain, guarded
from raftkv_node.store.auth.checks import permissions_of, require_lease_write, user_of
from raftkv_node.store.encoding import varint
from raftkv_node.store.errors import (
    AUTH_OLD_REVISION,
    MALFORMED_REQUEST,
    REPLICA_READ_ONLY,
    TOO_MANY_REQUESTS,
    EtcdError,
)
from raftkv_node.store.store import Store

RESEND_SECONDS: Final = 0.5
"""Time after which an unanswered round is sent again."""
MAX_WAITING: Final = 500_000
"""Maximum number of unanswered keep-alives. A further one closes its stream, unless that has few."""
MAX_QUEUED_BYTES: Final = 1 << 20
"""Size of unread responses at which a client's stream is closed."""

_is_plain: Final = re.compile(rb"\x08[\x80-\xff]{0,9}[\x01-\x7f]").fullmatch
"""Matches an already validated request whose encoded lease ID can be copied into the response unchanged."""

OnResponse = Callable[[bytes | EtcdError], None]
AskLeader = Callable[[int, bytes, float, OnResponse, str], bool]
"""Forwards a method and a message to the leader, with a deadline. Returns False if no leader is reachable."""


@final
class _Stream:
    """The state of one client's keep-alive stream."""

    __slots__ = ("finished", "token", "waiting")

    def __init__(self, token: bytes) -> None:
        self.token = token
        """Hash of the auth token with which the stream was opened. Empty if there was none."""
        self.waiting = 0
        """Number of unanswered keep-alives."""
        self.finished = False
        """Whether the client has half-closed the stream."""


@final
class _Round:
    """The keep-alives received in one turn."""

    __slots__ = ("auth_revision", "calls", "header", "ids", "leases", "received_at", "sent_at")

    def __init__(
        self, calls: list[int], leases: list[int], ids: list[bytes], header: bytes, now: float, auth_revision: int
    ) -> None:
        self.auth_revision = auth_revision
        """The auth revision at which the keep-alives were authorized, or 0 if auth was disabled."""
        self.calls: Final = calls
        self.leases: Final = leases
        self.ids: Final = ids
        """The lease IDs, encoded as they appear in the responses."""
        self.header = header
        """The response header, taken before the renewal. A client must not see a revision at which its lease may have
        expired."""
        self.received_at: Final = now
        self.sent_at = now

    def part(self, positions: list[int]) -> _Round:
        """Returns a round of the keep-alives at `positions`, with the same header and deadline."""
        calls, leases = [self.calls[at] for at in positions], [self.leases[at] for at in positions]
        ids = [self.ids[at] for at in positions]
        return _Round(calls, leases, ids, self.header, self.received_at, self.auth_revision)


class KeepAlives(ClientStreams[_Stream]):
    """The open keep-alive streams, by call ID, and the rounds that are in flight."""

    def __init__(
        self,
        store: Store,
        lessor: Lessor,
        ask_leader: AskLeader,
        transport: StreamTransport,
        clients: Clients,
        workers: FaultQueue,
        timeout_seconds: float,
    ) -> None:
        super().__init__()
        self._store = store
        self._lessor = lessor
        self._ask_leader = ask_leader
        self._transport = transport
        self._clients = clients
        self._workers = workers
        self._metrics = clients.metrics
        self._timeout_seconds = timeout_seconds
        self._calls: list[int] = []
        self._ids: list[bytes] = []
        self._leases: list[int] = []
        self._checked_at = 0
        """The auth revision at which the first of `_calls` was authorized."""
        self._rounds: dict[_Round, None] = {}
        self._waiting = 0
        self._tails: dict[int, bytes] = {0: b""}
        """Cache of the response's encoded TTL field, by TTL in seconds."""

    # -- streams ------------------------------------------------------------------------------------------------------

    def open(self, call_id: int, needs_leader: bool, token: bytes = b"") -> None:
        """Registers a stream that a client has opened."""
        self._register(call_id, _Stream(token), needs_leader)

    def receive(self, call_id: int, message: bytes) -> bool:
        """Queues a client's keep-alive request. Returns False if `call_id` is not a keep-alive stream."""
        stream = self._streams.get(call_id)
        if stream is None:
            return False
        try:
            request = rpc_pb2.LeaseKeepAliveRequest.FromString(message)
        except DecodeError:
            self.end(call_id, MALFORMED_REQUEST)
            return True
        if self._store.accounts.enabled:
            refusal = self._refusal(stream, request.ID)
            if refusal is not None:
                self.end(call_id, refusal)
                return True
        if self._waiting >= MAX_WAITING and not self._clients.admits("", 1, stream.waiting, self._waiting, MAX_WAITING):
            self.end(call_id, TOO_MANY_REQUESTS)
            return True
        if not self._calls:
            self._checked_at = self._auth_revision
        stream.waiting += 1
        self._waiting += 1
        self._calls.append(call_id)
        self._leases.append(request.ID)
        self._ids.append(b"\x10" + message[1:] if _is_plain(message) else _id(request.ID))
        return True

    @property
    def _auth_revision(self) -> int:
        return self._store.accounts.revision if self._store.accounts.enabled else 0

    def _refusal(self, stream: _Stream, lease: int) -> EtcdError | None:
        """Returns the error if the stream's user may not renew `lease`, or None."""
        accounts = self._store.accounts
        try:
            require_lease_write(permissions_of(accounts, user_of(accounts, stream.token)), self._store.leases, lease)
        except EtcdError as refusal:
            return refusal
        return None

    def half_closed(self, call_id: int) -> None:
        """Handles a half-close by the client. The stream is closed once all its requests are answered."""
        stream = self._streams.get(call_id)
        if stream is not None:
            stream.finished = True
            if not stream.waiting:
                self.end(call_id)

    def _caller(self, stream: _Stream) -> tuple[int, str]:
        return int(Method.LEASE_KEEP_ALIVE), self._store.accounts.sessions.user_of(stream.token)

    def _ended_by_server(self, call_id: int, stream: _Stream, error: EtcdError | None) -> None:
        send_status(self._transport, call_id, error)

    # -- rounds -------------------------------------------------------------------------------------------------------

    def advance(self, now: float) -> None:
        """Sends the keep-alives received in this turn as one round."""
        if not self._calls:
            return
        self._metrics.method(Method.LEASE_KEEP_ALIVE).received += len(self._calls)
        round_ = _Round(self._calls, self._leases, self._ids, b"", now, self._checked_at)
        self._calls, self._leases, self._ids = [], [], []
        self._rounds[round_] = None
        self._guarded(self._begin_round, round_, now)

    def tick(self, now: float) -> None:
        """Resends unanswered rounds, and fails those that have exceeded the request timeout."""
        for round_ in list(self._rounds):
            if now - round_.received_at >= self._timeout_seconds:
                self._fail_round(round_, TIMEOUT if self._lessor.knows_leader else NO_LEADER)
            elif now - round_.sent_at >= RESEND_SECONDS:
                self._guarded(self._send_round, round_, now)

    def _guarded(self, step: Callable[[_Round, Any], None], round_: _Round, argument: object) -> None:
        """Runs a step of a round, so that an exception fails only that round."""
        try:
            step(round_, argument)
        except Exception as fault:
            self._fail_round(round_, contain(self._workers, Method.LEASE_KEEP_ALIVE, fault))

    def _begin_round(self, round_: _Round, now: float) -> None:
        round_.header = self._store.header()
        self._send_round(round_, now)

    def _send_round(self, round_: _Round, now: float) -> None:
        """Asks the leader to renew the round's leases. If a round is sent more than once, the first response counts."""
        round_.sent_at = now
        if round_.auth_revision < self._auth_revision:
            self._reauthorize(round_, now)
        elif self._store.follows:
            self._fail_round(round_, REPLICA_READ_ONLY)
        elif self._lessor.leads(now):
            self._lessor.renew(round_.leases, now, partial(self._guarded, self._renewed, round_))
        else:
            message = pack_numbers(round_.leases)
            deadline = round_.received_at + self._timeout_seconds
            answered = partial(self._guarded, self._forward_answered, round_)
            self._ask_leader(Method.LEASE_KEEP_ALIVE, message, deadline, answered, str(round_.auth_revision))

    def _reauthorize(self, round_: _Round, now: float) -> None:
        """Replaces a round with the keep-alives that the current users allow, and closes the other streams."""
        for call_id, lease in zip(round_.calls, round_.leases, strict=True):
            stream = self._streams.get(call_id)
            if stream is not None and (refusal := self._refusal(stream, lease)) is not None:
                self.end(call_id, refusal)
        allowed = round_.part([at for at, call_id in enumerate(round_.calls) if call_id in self._streams])
        self._drop(round_)
        if allowed.calls:
            allowed.auth_revision = self._auth_revision
            self._rounds[allowed] = None
            self._waiting += len(allowed.calls)
            self._guarded(self._send_round, allowed, now)

    def _forward_answered(self, round_: _Round, answer: bytes | EtcdError) -> None:
        """Handles the response to a forwarded round. A malformed response and most errors lead to a retry."""
        if isinstance(answer, bytes) and len(answer) == 8 * len(round_.leases):
            self._renewed(round_, unpack_numbers(answer))
        elif answer == INTERNAL_FAULT and round_ in self._rounds:
            self._fail_round(round_, INTERNAL_FAULT)  # The leader has logged the exception.
        else:
            self._renewed(round_, None)

    def _renewed(self, round_: _Round, seconds: list[int] | Exception | None) -> None:
        """Sends the granted TTLs to the clients. If `seconds` is None, the round is retried at the next tick."""
        if isinstance(seconds, Exception):
            raise seconds
        if round_ not in self._rounds:
            return
        undecided = 0 if seconds is None else seconds.count(UNDECIDED)
        if seconds is None or undecided == len(seconds):
            round_.sent_at = 0.0
        elif undecided:
            retry = round_.part([at for at, granted in enumerate(seconds) if granted == UNDECIDED])
            decided = round_.part([at for at, granted in enumerate(seconds) if granted != UNDECIDED])
            retry.sent_at = 0.0
            del self._rounds[round_]
            self._rounds[retry] = self._rounds[decided] = None
            self._guarded(self._respond, decided, [granted for granted in seconds if granted != UNDECIDED])
        else:
            self._respond(round_, seconds)

    def _respond(self, round_: _Round, seconds: list[int]) -> None:
        self._drop(round_)
        header, tails = round_.header, self._tails
        answers: list[tuple[int, bytes]] = []
        for call_id, lease, granted in zip(round_.calls, round_.ids, seconds, strict=True):
            tail = tails.get(granted)
            if tail is None:
                tail = self._tail(granted)
            answers.append((call_id, b"".join((header, lease, tail))))
        self._metrics.method(Method.LEASE_KEEP_ALIVE).sent += len(answers)
        queued = self._transport.stream_send(answers)
        if max(queued) >= MAX_QUEUED_BYTES:
            self._close_slow_streams(round_, queued)
        self._count_answered(round_)

    def _tail(self, seconds: int) -> bytes:
        """Encodes and caches the TTL field, which ends a response."""
        if len(self._tails) > 1000:
            self._tails = {0: b""}
        tail = self._tails[seconds] = b"\x18" + varint(seconds)
        return tail

    def _count_answered(self, round_: _Round) -> None:
        for call_id in round_.calls:
            stream = self._streams.get(call_id)
            if stream is not None:
                stream.waiting -= 1
                if stream.finished and not stream.waiting:
                    self.end(call_id)

    def _close_slow_streams(self, round_: _Round, queued_bytes: Sequence[int]) -> None:
        """Closes the streams of clients that do not read their responses."""
        for call_id, size in zip(round_.calls, queued_bytes, strict=True):
            if size >= MAX_QUEUED_BYTES:
                self.end(call_id, TOO_MANY_REQUESTS)

    def _fail_round(self, round_: _Round, error: EtcdError) -> None:
        """Drops a round and closes its streams with `error`."""
        self._drop(round_)
        for call_id in round_.calls:
            self.end(call_id, error)

    def _drop(self, round_: _Round) -> None:
        if round_ in self._rounds:
            del self._rounds[round_]
            self._waiting -= len(round_.calls)

    # -- forwarded rounds ----------------------------------------------------------------------------------------------

    def renew_forwarded(self, call: Call, message: bytes, now: float) -> None:
        """Renews a round that another member has forwarded. Responds with `NOT_LEADER` if the lessor cannot renew
        it."""
        guarded(self._workers, call, self._renew_forwarded)(call, message, now)

    def _renew_forwarded(self, call: Call, message: bytes, now: float) -> None:
        def renewed(seconds: list[int] | Exception | None) -> None:
            if isinstance(seconds, Exception):
                raise seconds
            if seconds is None:
                call.error(NOT_LEADER)
            else:
                call.ok(pack_numbers(seconds))

        if len(message) % 8:
            call.error(MALFORMED_REQUEST)
        elif int(call.user) < self._auth_revision:
            call.error(AUTH_OLD_REVISION)
        else:
            self._lessor.renew(unpack_numbers(message), now, guarded(self._workers, call, renewed))


def _id(lease: int) -> bytes:
    """Encodes the lease ID field of a response."""
    return b"\x10" + varint(lease) if lease else b""


def pack_numbers(numbers: Sequence[int]) -> bytes:
    """Encodes lease IDs or TTLs for transfer between members, as little-endian signed 64-bit integers."""
    return pack(f"<{len(numbers)}q", *numbers)


def unpack_numbers(data: bytes) -> list[int]:
    """Decodes the output of `pack_numbers`."""
    return list(unpack(f"<{len(data) // 8}q", data))
