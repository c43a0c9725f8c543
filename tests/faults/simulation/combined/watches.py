"""Compares the responses of a watch with the model's events. A live watch and a replay must therefore agree."""

from __future__ import annotations

from collections import deque

from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import Event
from raftkv_node.store.errors import PERMISSION

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.combined.calls import Call, brief
from tests.faults.simulation.combined.configuration import GUEST
from tests.support.store.model import Model

FILTERS = {"put": rpc_pb2.WatchCreateRequest.NOPUT, "delete": rpc_pb2.WatchCreateRequest.NODELETE}


class WatchCheck:
    """Follows the only watch of one stream."""

    def __init__(self, call: Call, model: Model) -> None:
        self._call = call
        self._request = call.request.create_request
        self._model = model
        self._next_revision = self._request.start_revision
        """The first revision whose events are neither delivered nor in `_expected`."""
        self._expected: deque[Event] = deque()
        self.reported_revision = 0
        self.is_active = False
        self.has_response = False

    def receive(self, response: rpc_pb2.WatchResponse) -> None:
        """Raises `Violation` unless `response` continues the watch correctly."""
        self.has_response = self.has_response or response.created
        if response.canceled:
            self.is_active = False
            is_compacted = self._next_revision <= response.compact_revision <= self._model.compacted
            is_denied = self._call.user == GUEST and response.cancel_reason.endswith(PERMISSION.message)
            self._require(response.created or is_compacted or is_denied, "was cancelled", response)
        elif response.created:
            self.is_active = True
            self._next_revision = self._next_revision or response.header.revision + 1
        elif response.events:
            for event in response.events:
                self._receive_event(event)
            if not response.fragment:
                self.require_delivered(self.reported_revision)
        elif self.is_active:
            self._require(response.header.revision >= self.reported_revision, "reported old progress", response)
            self.reported_revision = response.header.revision
            self.require_delivered(self.reported_revision)

    def require_delivered(self, revision: int) -> None:
        """Raises `Violation` if an event up to `revision` is missing."""
        self._expect_through(revision)
        self._skip_compacted_put(None)
        is_complete = not self._expected or self._expected[0].kv.mod_revision > revision
        self._require(is_complete, f"lacks events up to revision {revision}:", self._expected)

    def _receive_event(self, event: Event) -> None:
        self.reported_revision = revision = event.kv.mod_revision
        self._expect_through(revision)
        self._skip_compacted_put(event)
        self._require(bool(self._expected), "received the unexpected event", event)
        expected = self._expected.popleft()
        if revision <= self._model.compacted and not event.HasField("prev_kv"):
            expected.ClearField("prev_kv")  # As in etcd, a compaction removes the previous value.
        self._require(event == expected, "received the first event instead of the second:", (event, expected))

    def _skip_compacted_put(self, received: Event | None) -> None:
        """As in etcd, a compaction keeps only the last change of each key in the compact revision."""
        while self._expected and self._expected[0].type == Event.PUT:
            kv = self._expected[0].kv
            is_removed = kv.mod_revision <= self._model.compacted and kv.key not in self._model.history[kv.mod_revision]
            if not is_removed or (received is not None and received.kv == kv):
                return
            self._expected.popleft()

    def _expect_through(self, revision: int) -> None:
        request = self._request
        for changes in self._model.changes[self._next_revision : revision + 1]:
            for kind, kv, previous in changes:
                if FILTERS[kind] not in request.filters and self._model.keys(
                    {kv.key: kv}, request.key, request.range_end
                ):
                    self._expected.append(
                        Event(type=kind.upper(), kv=kv, prev_kv=previous if request.prev_kv else None)
                    )
        self._next_revision = max(self._next_revision, revision + 1)

    def _require(self, holds: bool, problem: str, message: object) -> None:
        if not holds:
            raise Violation("WATCH_EVENTS", f"{self._call} {problem} {brief(message)}")
