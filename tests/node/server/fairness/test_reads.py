"""How the event loop shares its time for reads, and keeps their responses within the memory budget."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from time import monotonic
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.config import parse_arguments
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.server.consensus.writes import WriteLimits, Writes
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.fairness.scheduler import Scheduler
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services import kv as kv_module
from raftkv_node.server.services.kv import KVService
from raftkv_node.server.services.large_reads import EXCEEDS_MEMORY, MAX_WAIT_SECONDS, LargeReads
from raftkv_node.server.streams.chunked_ranges import MAX_CHUNKED_RESPONSES, ChunkedRanges
from raftkv_node.store import Store, commands
from raftkv_node.store.apply.replica_cluster import FOLLOWING, LOADING
from raftkv_node.store.errors import REPLICA_LOADING, TOO_MANY_REQUESTS

from tests.support.server.connections import CALLS_PER_CONNECTION, Connections
from tests.support.server.workers import Workers

pytestmark = pytest.mark.interpreted("passes a fake member to compiled code")

KEYS = 1000
VALUE_BYTES = 1000
LARGE_VALUE = bytes(100_000)
FLOOD, OTHER = CALLS_PER_CONNECTION, 2 * CALLS_PER_CONNECTION
"""The first call IDs of two connections."""
MEMORY = MemoryBudget(limit_bytes=10 << 20, read_bytes=1 << 20, unread_response_bytes=1 << 20)
"""A shared read may take 114 KiB, and a read that runs alone 3 MiB."""


def range_of(**options: Any) -> rpc_pb2.RangeRequest:
    return rpc_pb2.RangeRequest(**{"key": b"k", "range_end": b"l", "serializable": True, **options})


SORTED = range_of(sort_order=rpc_pb2.RangeRequest.DESCEND)
GET_LARGE = range_of(key=b"large", range_end=b"")


class Engine(Connections):
    """Records responses in the order in which they are completed."""

    def __init__(self) -> None:
        self.responses: dict[int, bytes] = {}
        self.errors: dict[int, str] = {}
        self.parts: dict[int, list[bytes]] = {}
        self.unread_bytes = 0

    def reply(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        self.responses.update(zip(call_ids, messages, strict=True))

    def reply_errors(self, errors: Sequence[tuple[int, int, str]]) -> None:
        self.errors.update({call_id: text for call_id, _, text in errors})

    def answers_queued_bytes(self) -> int:
        return self.unread_bytes

    def reply_in_parts(self, call_id: int) -> None:
        self.parts[call_id] = []

    def stream_send_part(self, call_id: int, _message_bytes: int, part: bytes) -> int:
        self.parts[call_id].append(part)
        return 0

    def stream_close(self, call_id: int, code: int, _message: str) -> None:
        assert code == 0
        self.responses[call_id] = b"".join(self.parts[call_id])


class Server:
    """The read path of a member, with workers that run when the test lets them."""

    def __init__(self, directory: Path, cache_bytes: int) -> None:
        self.store = Store.open(directory, cluster_id=1, member_id=2, start_thread=False, value_cache_bytes=cache_bytes)
        self.store.set_term(1)
        for number in range(KEYS):
            self.put(b"k%04d" % number, bytes(VALUE_BYTES))
        self.put(b"large", LARGE_VALUE)
        self.now = 0.0
        engine: Any = Engine()
        workers: Any = Workers()
        self.engine, self.workers, self.answers, self.metrics = engine, workers, Responses(engine), Metrics()
        config, limits = parse_arguments([], {}), WriteLimits()
        queues = Queues(Clients(engine, self.metrics, {}, ()))
        scheduler = Scheduler(config, Writes(1, limits, 1), queues, MEMORY, self.answers.fail, workers, monotonic)
        chunked = ChunkedRanges(self.store, engine, workers, 100_000, jobs=scheduler.jobs, memory=MEMORY)
        member: Any = SimpleNamespace(store=self.store, memory=MEMORY, config=config, metrics=self.metrics)
        member.overloaded, member.applier, member.random = False, SimpleNamespace(), random.Random(0)
        self.kv = KVService(member, scheduler, chunked, self.answers, workers)
        self.kv.large_reads = LargeReads(
            MEMORY, scheduler.jobs, workers, self.answers, chunked, used_bytes=lambda: 0, clock=lambda: self.now
        )

    def put(self, key: bytes, value: bytes) -> None:
        payload = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
        batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((commands.PUT,)), [payload]))
        self.store.apply(self.store.applied_index + 1, 1, batch, None, True)

    def send(self, first_id: int, request: rpc_pb2.RangeRequest | rpc_pb2.TxnRequest, calls: int = 1) -> None:
        method = Method.RANGE if isinstance(request, rpc_pb2.RangeRequest) else Method.TXN
        self.kv.handle(
            Calls(method, list(range(first_id, first_id + calls)), [request.SerializeToString()] * calls, 0.0)
        )

    def short_turn(self) -> None:
        """Runs a turn whose time for reads is already used up."""
        self.kv.serve(0.0)
        self.answers.flush()

    def finish(self) -> None:
        self.kv.serve(float("inf"))
        self.kv.tick()
        while self.workers.work():
            pass
        self.answers.flush()

    def keys_of(self, call_id: int) -> list[bytes]:
        return [kv.key for kv in rpc_pb2.RangeResponse.FromString(self.engine.responses[call_id]).kvs]


@pytest.fixture
def server(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Server]:
    server = Server(tmp_path / "store", getattr(request, "param", 8 << 20))
    yield server
    assert not server.store.metrics()["open_reads"]
    server.store.close(commit=False)


cached_or_not = pytest.mark.parametrize("server", [8 << 20, 0], ids=["cached", "uncached"], indirect=True)


def test_a_get_does_not_wait_for_the_ranges_of_another_client(server: Server) -> None:
    server.send(FLOOD, range_of(limit=10), calls=200)
    for _ in range(5):
        server.short_turn()
    assert (len(server.engine.responses), server.kv.reads_waiting) == (5, 195), "a turn ends after one range"
    server.send(OTHER, range_of(key=b"k0001", range_end=b""))
    server.short_turn()
    assert server.keys_of(OTHER) == [b"k0001"]
    server.finish()
    assert (len(server.engine.responses), server.kv.reads_left) == (201, False)


def test_cancelled_reads_do_not_delay_their_retries(server: Server) -> None:
    server.send(FLOOD, range_of(limit=10), calls=100)
    server.send(FLOOD + 100, range_of(limit=10), calls=100)
    server.send(OTHER, range_of(limit=10), calls=50)
    server.short_turn()
    server.kv.cancel({*range(FLOOD, FLOOD + 200), *range(OTHER, OTHER + 50)} - {FLOOD + 7, FLOOD + 150})
    server.kv.tick()
    assert server.kv.reads_waiting == 2
    server.send(FLOOD + 200, range_of(limit=10))
    server.finish()
    assert list(server.engine.responses) == [FLOOD, FLOOD + 7, FLOOD + 150, FLOOD + 200]
    assert not server.kv.reads_left and not server.engine.errors


def test_a_full_read_queue_rejects_only_the_client_that_filled_it(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv_module, "MAX_DEFERRED_READS", 200)
    for first_id in range(FLOOD, FLOOD + 300, 100):
        server.send(first_id, range_of(limit=10), calls=100)
    server.send(OTHER, range_of(limit=10), calls=2)
    server.short_turn()
    server.finish()
    assert server.engine.errors == dict.fromkeys(range(FLOOD + 200, FLOOD + 300), TOO_MANY_REQUESTS.message)
    assert set(server.engine.responses) == {*range(FLOOD, FLOOD + 200), OTHER, OTHER + 1}


@cached_or_not
def test_a_range_above_the_allowance_is_sent_in_parts(server: Server) -> None:
    server.send(FLOOD, range_of())
    server.send(OTHER, range_of(limit=50, revision=900))
    server.finish()
    assert server.keys_of(FLOOD) == [b"k%04d" % number for number in range(KEYS)]
    assert len(server.keys_of(OTHER)) == 50
    assert set(server.engine.parts) == {FLOOD}


def test_clients_take_turns_at_the_slots_for_responses_in_parts(server: Server) -> None:
    server.engine.unread_bytes = MEMORY.unread_response_bytes
    server.send(FLOOD, GET_LARGE, calls=3 * MAX_CHUNKED_RESPONSES)
    server.send(OTHER, GET_LARGE)
    server.finish()
    assert list(server.engine.parts).index(OTHER) <= MAX_CHUNKED_RESPONSES + 1


@cached_or_not
def test_sorted_ranges_above_the_allowance_run_one_at_a_time_at_their_revision(server: Server) -> None:
    server.send(FLOOD, SORTED, calls=4)
    server.kv.serve(float("inf"))
    server.workers.work()
    assert (len(server.workers.jobs), server.kv.large_reads.waiting) == (1, 3)
    server.put(b"k9999", b"later")
    server.finish()
    for call_id in range(FLOOD, FLOOD + 4):
        assert server.keys_of(call_id) == [b"k%04d" % number for number in reversed(range(KEYS))]
    assert server.metrics.delayed_requests["", "memory"] == 4


@cached_or_not
def test_a_transaction_that_can_never_fit_is_refused(server: Server) -> None:
    server.send(FLOOD, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=range_of())] * 4))
    server.send(OTHER, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=range_of())] * 2))
    server.finish()
    assert server.engine.errors == {FLOOD: EXCEEDS_MEMORY.message}
    responses = rpc_pb2.TxnResponse.FromString(server.engine.responses[OTHER]).responses
    assert [len(response.response_range.kvs) for response in responses] == [KEYS, KEYS]
    assert server.metrics.rejected_requests == {("", "memory"): 1}


@cached_or_not
def test_only_small_responses_are_built_while_too_much_is_unread(server: Server) -> None:
    server.engine.unread_bytes = MEMORY.unread_response_bytes
    server.send(FLOOD, SORTED)
    server.send(FLOOD + 1, GET_LARGE)
    server.finish()
    server.send(OTHER, range_of(limit=5))
    server.finish()
    assert (set(server.engine.responses), set(server.engine.parts)) == ({FLOOD + 1, OTHER}, {FLOOD + 1})
    assert rpc_pb2.RangeResponse.FromString(server.engine.responses[FLOOD + 1]).kvs[0].value == LARGE_VALUE
    server.engine.unread_bytes = 0
    server.finish()
    assert len(server.keys_of(FLOOD)) == KEYS


def test_a_read_does_not_wait_for_memory_indefinitely(server: Server) -> None:
    server.engine.unread_bytes = MEMORY.unread_response_bytes
    server.send(FLOOD, SORTED)
    server.finish()
    server.now = MAX_WAIT_SECONDS
    server.finish()
    assert server.engine.errors == {FLOOD: TOO_MANY_REQUESTS.message}


def reload_replica(store: Store, gone: list[bytes]) -> None:
    """Turns the store into a replica cluster's, and applies the first step of loading another snapshot."""
    store.following.phase, store.following.source, store.follows = FOLLOWING, 9, True
    step = admin_pb2.FollowStep(source_cluster_id=9, phase=LOADING, after=store.following.position, gone=gone)
    batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((commands.FOLLOW,)), [step.SerializeToString()]))
    store.apply(store.applied_index + 1, 1, batch, None, True)
    assert store.following.loading


def test_queued_reads_do_not_see_a_partly_loaded_snapshot(server: Server) -> None:
    server.send(FLOOD, range_of(limit=10), calls=3)
    server.short_turn()
    reload_replica(server.store, [])
    server.finish()
    assert server.engine.errors == dict.fromkeys((FLOOD + 1, FLOOD + 2), REPLICA_LOADING.message)


def test_a_read_on_a_worker_fails_if_a_reload_drops_keys_of_its_revision(server: Server) -> None:
    server.send(FLOOD, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=range_of(limit=10))]))
    server.kv.serve(float("inf"))
    reload_replica(server.store, [b"k0001"])
    server.finish()
    assert server.engine.errors == {FLOOD: REPLICA_LOADING.message}
