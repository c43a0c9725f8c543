"""Runs operations against one of the two compared servers. Every operation results in an `Answer`."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

import grpc
from google.protobuf import message_factory
from google.protobuf.message import Message
from raftkv_node.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2, rpc_pb2_grpc

from tests.interop.conformance.etcd.operations import (
    SENTINEL,
    Alarmed,
    CollectEvents,
    CompactedWatch,
    Compressed,
    ExpiringLease,
    History,
    KeepAlive,
    LoggedIn,
    Operation,
    Raw,
    TransientLearner,
    TransientLease,
    Unwatch,
    Watching,
    WithOwnMemberId,
)
from tests.support.server.processes import channel

SECONDS = 20
"""Timeout for each response, far above any normal latency."""
PROGRESS_RETRY_SECONDS = 0.01
"""Retry interval for progress requests, which a server ignores while a watch lags."""
SENTINEL_WATCH = 1000
"""Higher than any generated watch ID."""
PASSWORD = "secret"
WatchRequest = rpc_pb2.WatchRequest
Metadata = tuple[tuple[str, str], ...]


@dataclass
class Answer:
    """The outcome of a call."""

    messages: list[Any] = field(default_factory=list)
    code: str = "OK"
    text: str = ""

    @staticmethod
    def of(error: grpc.RpcError) -> Answer:
        """Converts a gRPC error."""
        return Answer(code=error.code().name, text=error.details() or "")


class _Stream:
    """A bidirectional stream whose responses are queued."""

    def __init__(self, call: Any) -> None:
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._responses: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._call = call(iter(self._requests.get, None))
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._responses.put(response)
        except grpc.RpcError as error:
            self._responses.put(error)

    def send(self, request: Message) -> None:
        self._requests.put(request)

    def next(self, seconds: float = SECONDS) -> Any:
        """Returns the next response. Raises `queue.Empty` on timeout."""
        response = self._responses.get(timeout=seconds)
        if isinstance(response, grpc.RpcError):
            raise response
        return response

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()


class _Watches:
    """A watch stream that returns control responses, and merges each watch's events into one response."""

    def __init__(self, call: Any) -> None:
        self._stream = _Stream(call)
        self._delivered_events: dict[int, Any] = {}
        self._unsolicited: list[Any] = []
        self._alive: set[int] = set()

    def next(self, seconds: float = SECONDS) -> Any:
        """Returns the next response without events. Responses with events are accumulated."""
        deadline = monotonic() + seconds
        while True:
            response = self._stream.next(max(0, deadline - monotonic()))
            if not response.events:
                return response
            self._keep(response)

    def _keep(self, response: Any) -> None:
        """Appends a response to its watch's events. A revision split without fragmentation is marked as torn."""
        events = [event for event in response.events if event.kv.key != SENTINEL]
        told = self._delivered_events.setdefault(response.watch_id, rpc_pb2.WatchResponse(watch_id=response.watch_id))
        torn = told.events and events and told.events[-1].kv.mod_revision == events[0].kv.mod_revision
        if torn and not told.fragment:
            told.cancel_reason = "torn"
        told.events.extend(events)
        told.fragment = response.fragment

    def next_events(self) -> Any:
        """Returns the next response, which is expected to have events."""
        return self._stream.next()

    def create(self, request: Any) -> Any:
        self._stream.send(WatchRequest(create_request=request))
        created = self.next()
        if not created.canceled:
            self._alive.add(created.watch_id)
        return created

    def cancel(self, watch_id: int) -> list[Any]:
        """Cancels a watch. The server does not respond if the watch does not exist."""
        self._stream.send(WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id)))
        if watch_id not in self._alive:
            return []
        self._alive.remove(watch_id)
        return [self.next()]

    def take_events(self) -> list[Any]:
        """Returns and clears the accumulated events in watch ID order, followed by the unsolicited responses."""
        told, unasked = self._delivered_events, self._unsolicited
        self._delivered_events, self._unsolicited = {}, []
        return [*(told[watch_id] for watch_id in sorted(told) if told[watch_id].events), *unasked]

    def read_until(self, revision: int) -> None:
        """Reads until the sentinel's watch has delivered `revision`."""
        while True:
            response = self._stream.next()
            if response.events:
                self._keep(response)
            else:
                self._unsolicited.append(response)
            if any(event.kv.mod_revision >= revision for event in response.events if event.kv.key == SENTINEL):
                return

    def read_all(self) -> list[Any]:
        """Reads until all watches have caught up.

        Returns the responses without events. The last one is the progress notification.
        """
        found = []
        deadline = monotonic() + SECONDS
        while monotonic() < deadline:
            self._stream.send(WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
            try:
                while True:
                    found.append(self.next(PROGRESS_RETRY_SECONDS))
                    if found[-1].watch_id == -1:
                        return found
            except queue.Empty:
                continue
        raise queue.Empty

    def close(self) -> None:
        self._stream.close()


class ServerClient:
    """A client for one of the two compared servers."""

    def __init__(self, endpoint: str) -> None:
        self._channel = channel(endpoint, ("grpc.max_receive_message_length", -1))
        self._calls = dict(self._unary_calls())
        self._keep_alives: _Stream | None = None
        self._watches: _Watches | None = None
        self._member_id = self._call(rpc_pb2.StatusRequest()).header.member_id

    def _unary_calls(self) -> Iterable[tuple[type[Message], Any]]:
        """Yields each request type with its stub. A request type belongs to only one unary RPC."""
        for file in (rpc_pb2, health_pb2, lock_pb2, election_pb2):
            for service in file.DESCRIPTOR.services_by_name.values():
                for method in service.methods:
                    if not method.server_streaming:
                        request, response = map(
                            message_factory.GetMessageClass, (method.input_type, method.output_type)
                        )
                        path = f"/{service.full_name}/{method.name}"
                        yield request, self._channel.unary_unary(path, request.SerializeToString, response.FromString)

    def ask(self, operation: Operation) -> Callable[[], Answer]:
        """Starts an operation and returns a function that waits for its result.

        Only unary calls are asynchronous. Other operations complete before this method returns.
        """
        if not isinstance(operation, Message):
            answer = self._answer(lambda: self._other(operation))
            return lambda: answer
        asked = self._calls[type(operation)].future(operation, timeout=SECONDS)
        return lambda: self._answer(lambda: Answer([asked.result()]))

    def perform(self, operation: Operation) -> Answer:
        """Runs an operation and waits for its result."""
        if isinstance(operation, Message):
            return self._answer(lambda: Answer([self._call(operation)]))
        return self._answer(lambda: self._other(operation))

    def _answer(self, answered: Callable[[], Answer]) -> Answer:
        try:
            return answered()
        except grpc.RpcError as error:
            return Answer.of(error)
        except queue.Empty:
            return Answer(code="SILENCE")

    def _other(self, operation: Operation) -> Answer:
        match operation:
            case Compressed(request):
                call = self._calls[type(request)]
                return Answer([call(request, timeout=SECONDS, compression=grpc.Compression.Gzip)])
            case WithOwnMemberId(request, name):
                return Answer([self._call(request(**{name: self._member_id}))])
            case Raw(path, payload):
                return Answer([self._channel.unary_unary(path)(payload, timeout=SECONDS)])
            case KeepAlive(lease):
                return self._keep_alive(lease)
            case TransientLease(seconds):
                return self._transient_lease(seconds)
            case ExpiringLease(lease, keys):
                return self._expiring_lease(lease, keys)
            case TransientLearner(urls):
                return self._transient_learner(urls)
            case Alarmed(alarm, requests):
                return self._alarmed(alarm, requests)
            case LoggedIn():
                return self._logged_in(operation)
            case History(creates):
                return self._history(creates)
            case CompactedWatch(create):
                return self._compacted_watch(create)
            case Watching(create):
                return Answer([self._watching().create(create)])
            case Unwatch(watch_id):
                return self._unwatch(watch_id)
            case CollectEvents():
                return self._delivered_events()
        raise TypeError(operation)

    # -- leases -------------------------------------------------------------------------------------------------------

    def _keep_alive(self, lease: int) -> Answer:
        if self._keep_alives is None:
            self._keep_alives = _Stream(rpc_pb2_grpc.LeaseStub(self._channel).LeaseKeepAlive)
        self._keep_alives.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        return Answer([self._keep_alives.next()])

    def _transient_lease(self, seconds: int) -> Answer:
        granted = self._call(rpc_pb2.LeaseGrantRequest(TTL=seconds))
        self._call(rpc_pb2.LeaseRevokeRequest(ID=granted.ID))
        granted.ID = min(granted.ID, 1)
        return Answer([granted])

    def _expiring_lease(self, lease: int, keys: Iterable[bytes]) -> Answer:
        watches = _Watches(rpc_pb2_grpc.WatchStub(self._channel).Watch)
        try:
            granted = self._call(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=1))
            puts = [self._call(rpc_pb2.PutRequest(key=key, lease=lease)) for key in keys]
            watches.create(rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", filters=[0], prev_kv=True))
            return Answer([granted, *puts, watches.next_events()])
        finally:
            watches.close()

    # -- alarms -------------------------------------------------------------------------------------------------------

    def _alarmed(self, alarm: int, requests: Iterable[Message]) -> Answer:
        """Sends the requests while the alarm is active. An error is recorded as its code and text."""
        raised = self._call(rpc_pb2.AlarmRequest(action=1, alarm=alarm, memberID=self._member_id))
        answers = [self._response_or_error(request) for request in requests]
        return Answer([raised, *answers, self._disarm(alarm)])

    def _response_or_error(self, request: Message, metadata: Metadata = ()) -> Any:
        """Returns the response, or the code and text of the error."""
        answer = self._answer(lambda: Answer([self._call(request, metadata)]))
        return answer.messages[0] if answer.messages else (answer.code, answer.text)

    def _disarm(self, alarm: int) -> Any:
        return self._call(rpc_pb2.AlarmRequest(action=2, alarm=alarm, memberID=self._member_id))

    # -- users --------------------------------------------------------------------------------------------------------

    def _logged_in(self, operation: LoggedIn) -> Answer:
        """Sends the requests with auth enabled.

        The users are re-created, because they may exist without a password. Open streams are closed first, because
        RaftKV terminates them when auth is enabled.
        """
        self._close_streams()
        for name in ("root", "ann", "bob"):
            self._response_or_error(rpc_pb2.AuthUserDeleteRequest(name=name))
            self._call(rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD))
        for name, role in (("root", "root"), ("ann", "reader")):
            self._response_or_error(rpc_pb2.AuthRoleAddRequest(name=role))
            self._call(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role))
        for permission in operation.permissions:
            self._response_or_error(rpc_pb2.AuthRoleGrantPermissionRequest(name="reader", perm=permission))
        enabled = self._call(rpc_pb2.AuthEnableRequest())
        try:
            tokens = {name: self._token(name) for name in ("root", "ann", "bob")} | {"": ()}
            answers = [
                self._response_or_error(request, tokens[user])
                for user, request in zip(operation.users, operation.requests, strict=True)
            ]
        finally:
            self._call(rpc_pb2.AuthDisableRequest(), self._token("root"))
        return Answer([enabled, *answers])

    def _token(self, name: str) -> Metadata:
        answer = self._call(rpc_pb2.AuthenticateRequest(name=name, password=PASSWORD))
        return (("token", answer.token),)

    # -- members ------------------------------------------------------------------------------------------------------

    def _transient_learner(self, urls: Iterable[str]) -> Answer:
        added = self._call(rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=True))
        removed = self._call(rpc_pb2.MemberRemoveRequest(ID=added.member.ID))
        return Answer([added, removed])

    # -- watches ------------------------------------------------------------------------------------------------------

    def _watching(self) -> _Watches:
        if self._watches is None:
            self._watches = _Watches(rpc_pb2_grpc.WatchStub(self._channel).Watch)
            self._watches.create(rpc_pb2.WatchCreateRequest(key=SENTINEL, watch_id=SENTINEL_WATCH))
        return self._watches

    def _delivered_events(self) -> Answer:
        if self._watches is None:
            return Answer()
        put = self._call(rpc_pb2.PutRequest(key=SENTINEL))
        self._watches.read_until(put.header.revision)
        return Answer([put, *self._watches.take_events()])

    def _unwatch(self, watch_id: int) -> Answer:
        """Reads all pending events before it cancels the watch, because cancellation may drop them."""
        watches = self._watching()
        told = self._delivered_events().messages
        return Answer([*told, *watches.cancel(watch_id)])

    def _history(self, creates: Iterable[Any]) -> Answer:
        watches = _Watches(rpc_pb2_grpc.WatchStub(self._channel).Watch)
        try:
            created = [watches.create(create) for create in creates]
            others = [] if all(one.canceled for one in created) else watches.read_all()
            return Answer([*created, *watches.take_events(), *others])
        finally:
            watches.close()

    def _compacted_watch(self, create: Any) -> Answer:
        watches = _Watches(rpc_pb2_grpc.WatchStub(self._channel).Watch)
        try:
            return Answer([watches.create(create), watches.next()])
        finally:
            watches.close()

    @property
    def is_published(self) -> bool:
        """Whether the member has published its client URLs, which happens shortly after it starts serving."""
        return bool(self._call(rpc_pb2.MemberListRequest()).members[0].clientURLs)

    # -- a fresh start ------------------------------------------------------------------------------------------------

    def _call(self, request: Message, metadata: Metadata = ()) -> Any:
        return self._calls[type(request)](request, timeout=SECONDS, metadata=metadata)

    def clear(self) -> int:
        """Removes all alarms, keys, leases, users, roles and streams. Returns the revision."""
        self._close_streams()
        for raised in self._call(rpc_pb2.AlarmRequest()).alarms:
            self._disarm(raised.alarm)
        for lease in self._call(rpc_pb2.LeaseLeasesRequest()).leases:
            self._call(rpc_pb2.LeaseRevokeRequest(ID=lease.ID))
        for name in self._call(rpc_pb2.AuthUserListRequest()).users:
            self._call(rpc_pb2.AuthUserDeleteRequest(name=name))
        for role in self._call(rpc_pb2.AuthRoleListRequest()).roles:
            self._call(rpc_pb2.AuthRoleDeleteRequest(role=role))
        return int(self._call(rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")).header.revision)

    def advance(self, revision: int) -> None:
        """Advances to `revision` without leaving a key. It must be at least two above the current revision."""
        while self._call(rpc_pb2.PutRequest(key=SENTINEL)).header.revision < revision - 1:
            pass
        self._call(rpc_pb2.DeleteRangeRequest(key=SENTINEL))

    def compact(self, revision: int) -> None:
        """Compacts to `revision`. Does nothing if that revision is already compacted."""
        self.perform(rpc_pb2.CompactionRequest(revision=revision))

    def _close_streams(self) -> None:
        for stream in (self._keep_alives, self._watches):
            if stream is not None:
                stream.close()
        self._keep_alives = self._watches = None

    def close(self) -> None:
        self._close_streams()
        self._channel.close()
