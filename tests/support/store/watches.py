"""A watch hub with fake clients, and builders for watch requests."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import Event
from raftkv_node.store.apply.state_machine import ApplyResult
from raftkv_node.store.watch.hub import WatchHub
from raftkv_node.store.watch.watchers import WatchStream

from tests.support.store.driver import TERM, Driver, batch_of
from tests.support.store.model import Model

Create = rpc_pb2.WatchCreateRequest
Response = rpc_pb2.WatchResponse


class Watching:
    """A store with a watch hub that the test drives manually."""

    def __init__(self, driver: Driver, **options: Any) -> None:
        self.driver = driver
        self.hub = WatchHub(driver.store, **options)

    def apply(self, *requests: Any) -> None:
        driver = self.driver
        self.publish(driver.store.apply(driver.index + 1, TERM, batch_of(*requests)))

    def publish(self, result: ApplyResult) -> None:
        if result.skipped is not None:
            self.hub.skip(result.skipped)
        self.hub.publish(result.events)

    def put(self, key: bytes, value: bytes = b"x") -> None:
        self.apply(rpc_pb2.PutRequest(key=key, value=value))

    def delete(self, key: bytes) -> None:
        self.apply(rpc_pb2.DeleteRangeRequest(key=key))

    def compact(self, revision: int) -> None:
        self.apply(rpc_pb2.CompactionRequest(revision=revision))

    def catch_up(self) -> None:
        for _ in range(100):
            job = self.hub.start_resync()
            if job is None:
                return
            job.run()
            self.hub.finish_resync(job)
        raise AssertionError("never ends")

    def take(self, stream: WatchStream) -> list[Response]:
        """Returns the stream's pending responses, as a client that reads all of them immediately."""
        found: list[Response] = []
        for speaker, output in self.hub.take_output():
            if speaker is stream:
                found += map(Response.FromString, output)
            speaker.set_queued(0)
        return found


def create(stream: WatchStream, key: bytes, range_end: bytes = b"", **more: Any) -> None:
    stream.receive(rpc_pb2.WatchRequest(create_request=Create(key=key, range_end=range_end, **more)))


def cancel(stream: WatchStream, watch_id: int) -> None:
    stream.receive(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id)))


def ask_progress(stream: WatchStream) -> None:
    stream.receive(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))


def summary(responses: list[Response]) -> list[tuple[int, list[tuple[int, bytes, int]]]]:
    return [(r.watch_id, [(ev.type, ev.kv.key, ev.kv.mod_revision) for ev in r.events]) for r in responses]


class Client:
    """The client's view of a watch, checked against the model."""

    def __init__(self, request: Create, watch_id: int, revision: int) -> None:
        self.request = request
        self.id = watch_id
        self.start = request.start_revision or revision + 1
        self.delivered_revision = 0
        """All events up to this revision have been delivered."""
        self.received: list[tuple[int, Event]] = []
        self.cancelled_at: int | None = None
        self.fragments: list[Event] = []

    def receive(self, response: Response, model: Model) -> None:
        assert self.cancelled_at is None, "nothing after a cancellation"
        if response.canceled:
            assert response.compact_revision and self._next() < response.compact_revision <= model.compacted
            self.cancelled_at = response.compact_revision
            return
        if response.fragment:
            assert self.request.fragment
            self.fragments += response.events
            return
        events = [*self.fragments, *response.events]
        self.fragments = []
        for event in events:
            assert event.kv.mod_revision > self.delivered_revision, "told once, in order, all of a revision at once"
            self.received.append((event.kv.mod_revision, event))
        if not events:
            assert response.header.revision >= self.start or self.request.start_revision == 0
        assert response.header.revision >= self.delivered_revision
        self.delivered_revision = response.header.revision
        if self.delivered_revision >= self.start:
            self.check(model, self.delivered_revision)

    def check(self, model: Model, through: int) -> None:
        """Checks that exactly the expected events were delivered. A compacted `prev_kv` may be missing."""
        told, expected = [event for _, event in self.received], self.expected(model, through)
        assert len(told) == len(expected)
        for one, other in zip(told, expected, strict=True):
            if not one.HasField("prev_kv") and one.kv.mod_revision - 1 < model.compacted:
                other.ClearField("prev_kv")
            assert one == other

    def _next(self) -> int:
        return max(self.delivered_revision + 1, self.start)

    def expected(self, model: Model, through: int) -> list[Event]:
        wanted = []
        for revision in range(self.start, min(through, model.revision) + 1):
            for kind, kv, old in model.changes[revision]:
                key, end = self.request.key, self.request.range_end
                if not (kv.key == key if not end else kv.key >= key and (end == b"\0" or kv.key < end)):
                    continue
                if (Create.NOPUT if kind == "put" else Create.NODELETE) in self.request.filters:
                    continue
                event = Event(type=Event.PUT if kind == "put" else Event.DELETE, kv=kv)
                if self.request.prev_kv and old is not None:
                    event.prev_kv.CopyFrom(old)
                wanted.append(event)
        return wanted


watch_requests = st.builds(
    Create,
    key=st.sampled_from([b"a", b"ab", b"b", b"\0"]),
    range_end=st.sampled_from([b"", b"", b"\0", b"z"]),
    start_revision=st.sampled_from([0, 0, 1, 2, 3, 5, 9, 14]),
    prev_kv=st.booleans(),
    filters=st.sampled_from([[], [], [], [Create.NOPUT], [Create.NODELETE]]),
    fragment=st.booleans(),
    progress_notify=st.booleans(),
)
