"""Clients and watchers that generate load and record requests, responses, timestamps and watch events.

Each client has one call in flight at a time and occasionally switches to a random member. Calls are recorded in the
format of the history checker. A call is *failed* only if it certainly never takes effect (`errors.REFUSALS`).
Any other call without a response is *unknown*.

Besides the shared keys, each client has a counter that only that client writes. The durability of acknowledged writes
is therefore checked twice: by the history checker, and by comparing the counters.
"""

from __future__ import annotations

import copy
import hashlib
import random
import threading
import time
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count, pairwise
from typing import Any

import grpc
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from raftkv_node.pb import admin_pb2, lock_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.store.errors import EtcdError

from tests.faults.chaos.errors import LOGIN_REQUIRED, NEVER_SENT, REFUSALS, Failure, received_status
from tests.faults.chaos.members import ChaosCluster, ChaosMember, Metadata, NotHealed, log_in, retry_until
from tests.support.histories.leases import LEASE_REQUESTS
from tests.support.histories.records import History, Operation, Outcome, Watch

KEYS = [b"k%d" % number for number in range(8)]
FENCE = b"fence"
CALL_SECONDS = 3.0
LONG_CALL_SECONDS = 20.0
CALLS_PER_MEMBER = 20
"""Average number of calls before a client switches members."""
WATCH_SECONDS = (2.0, 9.0)
"""A watch stream is cancelled after a time in this range, and resumed on another member."""
PROGRESS_SECONDS = (0.2, 2.0)
"""Range of the interval between a watcher's progress requests."""
ALL = b"\0"
LARGE = b"large/"
"""Key prefix of large values. Clients read only keys that sort before it, or large values would dominate the load."""
LARGE_BYTES = 1000
"""Values of at least this size are recorded as digests."""
KEPT_BYTES = 48
"""Length of the prefix that is kept with a digest. It includes the value's unique tag, so values keep their order."""
_RPCS = {
    method.name: method
    for module in (admin_pb2, lock_pb2, rpc_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_RPC_OF_REQUEST = {method.input_type: name for name, method in _RPCS.items() if name != "RangeStream"}

Put, Delete, Range, Txn = rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.RangeRequest, rpc_pb2.TxnRequest
Op, Compare = rpc_pb2.RequestOp, rpc_pb2.Compare
_IN_HISTORY = (Put, Delete, Range, Txn, rpc_pb2.CompactionRequest, *LEASE_REQUESTS)


@dataclass
class Record:
    """Everything that clients have observed on one cluster since its bootstrap."""

    history: History = field(default_factory=History)
    lock: threading.Lock = field(default_factory=threading.Lock)
    acknowledged: list[float] = field(default_factory=list)
    """Timestamps of acknowledged writes."""
    counters: dict[bytes, int] = field(default_factory=dict)
    """The last number that was acknowledged, by key."""
    sent: dict[bytes, int] = field(default_factory=dict)
    is_compaction_paused: bool = False
    auth: bool = False
    """Whether clients log in."""
    tokens: dict[tuple[str, str], Metadata] = field(default_factory=dict)
    """The metadata of logged-in users, by member name and user."""
    lease_ids: Iterator[int] = field(default_factory=lambda: count(1))
    min_call_seconds: float = 0.0
    """Raises the timeout of all calls while no fault is injected."""
    failures: list[Failure] = field(default_factory=list)
    """Failed calls that are not yet explained."""
    responses: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    """The calls of all sessions, by member name, RPC and status. Logins are omitted, because watchers also log in."""
    mechanisms: deque[str] = field(default_factory=deque)
    """Mechanisms that clients have used and that the coverage does not include yet."""
    problems: list[Exception] = field(default_factory=list)
    """Findings of background threads."""

    def raise_problems(self) -> None:
        if self.problems:
            raise self.problems[0]

    def allow(self, client: str, *requests: Message) -> None:
        """Records writes that a member may perform on behalf of a client from now on."""
        with self.lock:
            self.history.operations += [Operation(client, request, time.monotonic()) for request in requests]

    @contextmanager
    def compaction_paused(self) -> Iterator[None]:
        """Stops the clients from compacting for the duration of the block."""
        self.is_compaction_paused = True
        try:
            yield
        finally:
            self.is_compaction_paused = False

    def gaps(self, start: float, end: float) -> list[tuple[float, float]]:
        """Returns the intervals between `start` and `end` in which no write was acknowledged."""
        times = sorted(self.acknowledged)
        inside = times[bisect_right(times, start) : bisect_right(times, end)]
        points = [start, *inside, end]
        return list(pairwise(points))

    def first_after(self, moment: float) -> float:
        """Returns the seconds from `moment` to the next acknowledged write, which must exist."""
        with self.lock:
            return min(one for one in self.acknowledged if one >= moment) - moment


def digest_large_values(message: Message) -> None:
    """Replaces each large value with its digest, which preserves equality and keeps the record small."""
    if message.ByteSize() < LARGE_BYTES:
        return
    for one_field, content in message.ListFields():
        if one_field.type == one_field.TYPE_MESSAGE:
            for one in (content,) if isinstance(content, Message) else content:
                digest_large_values(one)
        elif one_field.name == "value" and len(content) >= LARGE_BYTES:
            message.value = content[:KEPT_BYTES] + hashlib.sha256(content).digest()  # type: ignore[attr-defined]


def _send(line: grpc.Channel, rpc: str, request: Message, stall_seconds: float, **options: Any) -> Message:
    """Calls an RPC with one request. The messages of a response stream are merged."""
    method = _RPCS[rpc]
    path, parse = f"/{method.containing_service.full_name}/{rpc}", GetMessageClass(method.output_type).FromString
    if not method.server_streaming:
        return parse(line.unary_unary(path)(request.SerializeToString(), **options))
    messages = line.unary_stream(path)(request.SerializeToString(), **options)
    time.sleep(stall_seconds)
    response = parse(b"".join(messages))
    return response.range_response if rpc == "RangeStream" else response


class Session:
    """Sends and records the calls of one client."""

    def __init__(self, name: str, record: Record, user: str = "root", token: Metadata = ()) -> None:
        """Without a `token`, the session shares the user's logins with the other sessions."""
        self.name, self._record, self._user, self._token = name, record, user, token
        self._channel: grpc.Channel | None = None
        self.member: ChaosMember | None = None

    def connect_to(self, member: ChaosMember) -> None:
        self.close()
        self.member, self._channel = member, member.open_channel()

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    @contextmanager
    def at(self, member: ChaosMember) -> Iterator[Session]:
        """Connects to a member for the duration of the block."""
        self.connect_to(member)
        try:
            yield self
        finally:
            self.close()

    def call(self, request: Message, seconds: float = CALL_SECONDS) -> Operation:
        """Sends one request and records its outcome."""
        return self._exchange(_RPC_OF_REQUEST[request.DESCRIPTOR], request, seconds)

    def stream(self, request: Range, stall_seconds: float = 0.0) -> Operation:
        """Reads a range with RangeStream, after not reading for some time. The history records it as a Range."""
        return self._exchange("RangeStream", request, CALL_SECONDS + 2 * stall_seconds, stall_seconds)

    def call_with_retries(self, request: Message, *repeated: EtcdError) -> Any:
        """Retries a request and returns its response. The `repeated` errors show that an attempt has succeeded."""
        attempts: list[Operation] = []

        def attempt() -> bool:
            attempts.append(self.call(copy.copy(request), LONG_CALL_SECONDS))
            return attempts[-1].outcome is Outcome.OK or attempts[-1].error in [one.message for one in repeated]

        try:
            retry_until(f"response from {self.member.name}", attempt)
        except NotHealed as error:
            raise NotHealed(f"{error}{attempts[-1].describe()}") from None
        return attempts[-1].response

    def _exchange(self, rpc: str, request: Message, seconds: float, stall_seconds: float = 0.0) -> Operation:
        assert self.member is not None and self._channel is not None
        life, login, tokens = self.member.incarnation, (self.member.name, self._user), self._record.tokens
        operation = Operation(self.name, request, time.monotonic())
        seconds = max(seconds, self._record.min_call_seconds)
        sent, status = "Authenticate", "OK"
        try:
            token = self._token or tokens.get(login, ())
            if self._record.auth and not token:
                token = tokens[login] = log_in(self._channel, self._user, seconds)
            sent = rpc
            operation.response = _send(self._channel, rpc, request, stall_seconds, timeout=seconds, metadata=token)
            operation.outcome = Outcome.OK
            operation.returned = time.monotonic()
            if self.member.incarnation == life and not self.member.is_damaged:
                operation.session = f"{self.name}/{self.member.name}/{life}"
        except grpc.RpcError as error:
            operation.error, now = str(error.details()), time.monotonic()
            status = received_status(error.code(), operation.error)
            if sent != rpc or operation.error.startswith(REFUSALS):
                operation.outcome, operation.returned = Outcome.FAILED, now
            if operation.error in LOGIN_REQUIRED:
                tokens.pop(login, None)
            timing = operation.invoked, now - operation.invoked
            self._record.failures.append(Failure(self.member, self._user, sent, *timing, error.code(), operation.error))
        if sent != "Authenticate":
            with self._record.lock:
                self._record.responses[self.member.name, rpc, status] += 1
        self._keep(operation)
        return operation

    def _keep(self, operation: Operation) -> None:
        if not isinstance(operation.request, _IN_HISTORY) or NEVER_SENT in operation.error:
            return  # the call constrains nothing in the history
        digest_large_values(operation.request)
        if operation.response is not None:
            digest_large_values(operation.response)
        with self._record.lock:
            self._record.history.operations.append(operation)
            if operation.outcome is Outcome.OK and isinstance(operation.request, (Put, Delete, Txn)):
                self._record.acknowledged.append(operation.returned)


class Client(threading.Thread):
    """A client thread that sends random requests from `start` until `stop`."""

    pause_seconds = 0.03
    """Average pause between two steps."""

    def __init__(
        self,
        name: str,
        record: Record,
        cluster: ChaosCluster,
        seed: str,
        session: Callable[[str, Record], Session] = Session,
    ) -> None:
        super().__init__(name=name, daemon=True)
        self._record, self._cluster, self._rng = record, cluster, random.Random(seed)
        self._session = session(name, record)
        self._ending = threading.Event()
        self.stepping = threading.Lock()
        """Held during each step. Another thread pauses the client by holding it."""
        self._counter = b"c/" + name.encode()
        self._values = 0
        self._newest = 1
        self._tag = name + "/" + seed

    def stop(self) -> None:
        self._ending.set()

    def run(self) -> None:
        try:
            while not self._ending.is_set():
                if self._session.member is None or self._rng.random() < 1 / CALLS_PER_MEMBER:
                    self._session.connect_to(self._rng.choice(self._cluster.members))
                with self.stepping:
                    self._step()
                self._ending.wait(self._rng.random() * 2 * self.pause_seconds)
        except Exception as error:
            self._record.problems.append(error)
        self._session.close()

    def _step(self) -> None:
        self._call(self._request())

    def _call(self, request: Message) -> Any:
        """Returns the response. After an error, it switches members and returns None."""
        operation = self._session.call(request)
        if operation.outcome is Outcome.OK:
            self._remember(operation)
        else:
            self._session.connect_to(self._rng.choice(self._cluster.members))
        return operation.response

    def _remember(self, operation: Operation) -> None:
        request, response = operation.request, operation.response
        assert response is not None
        self._newest = max(self._newest, int(response.header.revision))  # type: ignore[attr-defined]
        if isinstance(request, Put) and request.key == self._counter:
            with self._record.lock:
                self._record.counters[self._counter] = int(request.value)

    def _value(self) -> bytes:
        self._values += 1
        return f"{self._tag}/{self._values}".encode()

    def _request(self) -> Message:
        rng, key = self._rng, self._rng.choice(KEYS)
        draw = rng.random()
        if draw < 0.25:
            return Put(key=key, value=self._value(), prev_kv=rng.random() < 0.3)
        if draw < 0.37:
            number = self._record.sent.get(self._counter, 0) + 1
            self._record.sent[self._counter] = number
            return Put(key=self._counter, value=b"%d" % number)
        if draw < 0.42:
            end = key + b"\xff" if rng.random() < 0.8 else b"k\xff"
            return Delete(key=key, range_end=end, prev_kv=rng.random() < 0.5)
        if draw < 0.6:
            return self._transaction(key)
        if draw < 0.61 and not self._record.is_compaction_paused:
            return rpc_pb2.CompactionRequest(revision=max(1, self._newest - rng.randrange(200)))
        past = rng.random() < 0.05
        return Range(
            key=rng.choice((key, ALL)),
            range_end=rng.choice((b"", LARGE)),
            serializable=rng.random() < 0.4,
            revision=max(1, self._newest - rng.randrange(20)) if past else 0,
        )

    def _transaction(self, key: bytes) -> Message:
        """Returns a compare-and-put that is conditional on a recently seen revision or on the key's absence."""
        rng = self._rng
        other = rng.choice(KEYS)
        compare = Compare(result=Compare.GREATER, target=Compare.MOD, key=key, mod_revision=self._newest - 30)
        if rng.random() < 0.3:
            compare = Compare(result=Compare.EQUAL, target=Compare.VERSION, key=key, version=0)
        swap = [Op(request_put=Put(key=key, value=self._value()))]
        if other != key:
            swap.append(Op(request_put=Put(key=other, value=self._value())))
        return Txn(compare=[compare], success=swap, failure=[Op(request_range=Range(key=key))])


class Watcher(threading.Thread):
    """A watch that runs until it is stopped. A stream that closes, fails or times out resumes on a random member."""

    def __init__(
        self,
        name: str,
        record: Record,
        cluster: ChaosCluster,
        seed: str,
        key: bytes,
        end: bytes,
        start_revision: int = 0,
        stream_seconds: tuple[float, float] = WATCH_SECONDS,
    ) -> None:
        super().__init__(name=name, daemon=True)
        self._stream_seconds = stream_seconds
        self._record, self._cluster, self._rng = record, cluster, random.Random(seed)
        self._key, self._end = key, end
        self._prev_kv = self._rng.random() < 0.5
        self._ending = threading.Event()
        self._reading = threading.Event()
        self._reading.set()
        self._call: Any = None
        self._next = start_revision
        self.reached = 0
        """All events up to this revision have been received."""
        self.watch: Watch | None = None
        self.resumed = 0
        self.options: dict[str, Any] = {}
        """Further fields of the create request."""

    def stop(self) -> None:
        self._ending.set()
        self._reading.set()
        if self._call is not None:
            self._call.cancel()

    def pause(self) -> None:
        """Stops reading from the stream, but keeps it open."""
        self._reading.clear()

    def resume(self) -> None:
        self._reading.set()

    def mark_delivered(self, revision: int) -> None:
        """Records that the current stream has delivered all events up to `revision`, for the checker to verify."""
        with self._record.lock:
            if self.watch is not None and self.reached >= revision:
                self.watch.complete_to = revision

    def run(self) -> None:
        while not self._ending.is_set():
            member = self._rng.choice(self._cluster.members)
            if member.running:
                self._watch_on(member)
            self._ending.wait(0.1)

    def _watch_on(self, member: ChaosMember) -> None:
        """Runs one stream, and records its error unless this watcher has ended it."""
        rpc, invoked, code = "Authenticate", time.monotonic(), grpc.StatusCode.OK
        with member.open_channel() as line:
            try:
                seconds = max(CALL_SECONDS, self._record.min_call_seconds)
                token = log_in(line, "root", seconds) if self._record.auth else ()
                rpc = "Watch"
                message = self._follow(rpc_pb2_grpc.WatchStub(line), token)
            except grpc.RpcError as error:
                code, message = error.code(), error.details() or "no details"
        has_expired = rpc == "Watch" and code is grpc.StatusCode.DEADLINE_EXCEEDED
        if message and not has_expired and not (self._ending.is_set() and code is grpc.StatusCode.CANCELLED):
            failure = Failure(member, "root", rpc, invoked, time.monotonic() - invoked, code, message)
            self._record.failures.append(failure)

    def _follow(self, stub: rpc_pb2_grpc.WatchStub, token: Metadata) -> str:
        """Records the responses of one stream. Returns the member's reason for ending the watch, if any."""
        create = rpc_pb2.WatchCreateRequest(
            key=self._key,
            range_end=self._end,
            start_revision=self._next,
            prev_kv=self._prev_kv,
            progress_notify=True,
            **self.options,
        )
        asks_no_more = threading.Event()
        pause = random.Random(self._rng.random())

        def requests() -> Any:
            yield rpc_pb2.WatchRequest(create_request=create)
            while not asks_no_more.wait(pause.uniform(*PROGRESS_SECONDS)):
                yield rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())

        watch = Watch(self.name, create)
        try:
            self._call = stub.Watch(requests(), timeout=self._rng.uniform(*self._stream_seconds), metadata=token)
            for response in self._call:
                self._reading.wait()
                self._take(watch, response)
                if response.canceled or self._ending.is_set():
                    return response.cancel_reason.rpartition(" desc = ")[2]
            return "the stream ended without an error"
        finally:
            asks_no_more.set()
            self._call.cancel()

    def _take(self, watch: Watch, response: rpc_pb2.WatchResponse) -> None:
        digest_large_values(response)
        with self._record.lock:
            if not watch.responses:
                self._record.history.watches.append(watch)
                self.resumed += 1
            watch.responses.append((time.monotonic(), response))
            self.watch = watch
            if response.canceled:
                if response.compact_revision:
                    self._next = response.compact_revision
                return
            if response.created:
                self._next = self._next or response.header.revision + 1
                return
            if response.fragment:
                return
            told = response.events[-1].kv.mod_revision if response.events else response.header.revision
            self.reached = max(self.reached, told)
            self._next = max(self._next, self.reached + 1)
