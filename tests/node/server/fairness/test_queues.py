"""The order, the limit, the expiry, the cancellation and the metrics of `FairQueue`."""

from __future__ import annotations

import random
from collections import Counter
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.api.errors import STOPPED, TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import Client, Clients
from raftkv_node.server.fairness.queues import CALL_BYTES, MAX_CANCELLED_CALLS, FairQueue, Queues, Waiting
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.conditions import Conditions
from raftkv_node.server.services.kv import KVService
from raftkv_node.store.errors import REQUEST_CANCELED, TOO_MANY_REQUESTS, EtcdError

from tests.support.server.connections import CALLS_PER_CONNECTION, Connections


def new_queue(weights: dict[str, int]) -> FairQueue[Waiting]:
    return FairQueue(Queues(Clients(Connections(), Metrics(), weights, ())), "reads", 1 << 30, lambda *_: None)


def serve(queue: FairQueue[Waiting], items: int) -> list[tuple[Client, int]]:
    """Takes items and charges each with its call ID."""
    served = []
    for _ in range(items):
        found = queue.pop()
        assert found is not None
        served.append((found.client, found.call_ids[0]))
        queue.charge(*served[-1])
    return served


def test_requests_of_a_single_client_are_served_in_arrival_order() -> None:
    queue = new_queue({})
    for item in (1, 2, 3):
        queue.push("a", Waiting([item]))
    first = queue.pop()
    assert first is not None
    queue.push_front(first)
    assert serve(queue, 3) == [("a", 1), ("a", 2), ("a", 3)]
    assert (queue.pop(), queue.length) == (None, 0)


@pytest.mark.parametrize("seed", range(20))
def test_waiting_clients_are_served_in_proportion_to_their_weights(seed: int) -> None:
    rng = random.Random(seed)
    weights = {name: rng.randint(1, 5) for name in "abc"}
    queue = new_queue(weights)
    largest: dict[Client, int] = {"a": 1, "b": 10, "c": 50, 7: 20}
    for client, cost in largest.items():
        for _ in range(1000):
            queue.push(client, Waiting([rng.randint(1, cost)]))
    used: Counter[Client] = Counter()
    for client, cost in serve(queue, 1000):
        used[client] += cost
        shares = [used[other] / weights.get(str(other), 1) for other in largest]
        assert max(shares) - min(shares) <= max(largest.values())


def test_a_new_client_is_served_before_the_backlog_of_a_busy_client() -> None:
    queue = new_queue({})
    for _ in range(1000):
        queue.push("flood", Waiting([100]))
    serve(queue, 500)
    queue.push("new", Waiting([1]))
    assert serve(queue, 1) == [("new", 1)]


def test_a_client_gets_no_larger_share_after_being_idle() -> None:
    queue = new_queue({})
    queue.push("idle", Waiting([1]))
    for _ in range(200):
        queue.push("busy", Waiting([1]))
    serve(queue, 100)
    for _ in range(100):
        queue.push("idle", Waiting([1]))
    assert Counter(client for client, _ in serve(queue, 20))["busy"] in (9, 10)


def test_a_client_waits_longer_after_an_expensive_request_even_if_its_queue_emptied_in_between() -> None:
    queue = new_queue({})
    queue.push("lists", Waiting([50]))
    for _ in range(100):
        queue.push("gets", Waiting([1]))
    serve(queue, 2)
    queue.tick(0.0)
    queue.push("lists", Waiting([50]))
    assert {client for client, _ in serve(queue, 49)} == {"gets"}
    assert ("lists", 50) in serve(queue, 2)


def test_a_dequeue_that_excludes_a_client_leaves_the_requests_of_that_client_queued() -> None:
    queue = new_queue({})
    queue.push("a", Waiting([1]))
    queue.push("b", Waiting([2]))
    assert queue.pop(["a", "b"]) is None
    assert [item.client for item in (queue.pop(["a"]), queue.pop()) if item] == ["b", "a"]


@pytest.mark.parametrize("seed", range(10))
def test_each_call_is_dequeued_once_and_the_queue_metrics_match_the_outcomes(
    clients: Clients, metrics: Metrics, seed: int
) -> None:
    rng, queues, max_bytes = random.Random(seed), Queues(clients), 40 * CALL_BYTES
    outcomes: dict[int, EtcdError | None] = {}
    sent, cancelled = set[int](), set[int]()

    def leave(item: Waiting, error: EtcdError | None) -> None:
        for call_id in item.call_ids:
            assert call_id not in outcomes and (call_id in cancelled) == (error is REQUEST_CANCELED)
            outcomes[call_id] = error

    queue = FairQueue(queues, "memory", max_bytes, leave, timeout_seconds=30.0)
    for turn in range(300):
        if rng.random() < 0.2 and (item := queue.pop()):
            leave(item, None)
        call_ids = list(range(len(sent), len(sent) + rng.randint(1, 3)))
        sent.update(call_ids)
        queue.push(rng.randrange(4), Waiting(call_ids, float(turn)), rng.randrange(1000))
        cancelled |= (gone := {len(sent) - rng.randint(1, 20)})
        queues.cancel(gone)
        queues.turn += 1
        assert queue.shares.total_bytes <= 2 * max_bytes
        if turn % 10 == 0:
            queues.tick(float(turn))
            assert metrics.waiting_requests["memory"] == len(sent - cancelled - outcomes.keys())
    queues.abandon(STOPPED)
    counts = Counter(outcomes.values())
    assert set(counts) == {None, REQUEST_CANCELED, TOO_MANY_REQUESTS, TIMEOUT, STOPPED}
    assert sent <= cancelled | outcomes.keys()
    assert (queue.length, queue.shares.total_bytes, queue.shares.by_client) == (0, 0, {})
    assert metrics.delayed_requests == {("", "memory"): counts[None]}
    assert metrics.rejected_requests == {("", "memory"): counts[TOO_MANY_REQUESTS] + counts[TIMEOUT] + counts[STOPPED]}


def test_a_cancelled_call_leaves_the_queue_even_if_more_calls_are_cancelled_than_can_be_tracked() -> None:
    queue = new_queue({})
    queue.push("a", Waiting([0]))
    for call_id in range(MAX_CANCELLED_CALLS + 1):
        queue.queues.cancel({call_id})
    queue.queues.tick(0.0)
    assert (queue.length, list(queue.queues.cancelled)) == (0, list(range(1, MAX_CANCELLED_CALLS + 1)))


def test_a_full_queue_still_accepts_requests_from_clients_with_few_queued_requests(clients: Clients) -> None:
    holdings = [(999, 999), (1000, 1000), (9, 1999), (0, 2000)]
    assert [clients.admits("a", 1, own, total, 1000) for own, total in holdings] == [True, False, True, False]


def test_the_linearizable_read_queue_at_its_byte_limit_rejects_large_requests_but_accepts_small_requests() -> None:
    reads, outcomes = Reads(7.0, max_waiting_bytes=1 << 20), list[EtcdError | None]()
    for _ in range(2):
        for size_bytes in (1 << 20, 1 << 20, 100):
            reads.add(outcomes.append, 0.0, size_bytes)
        reads.confirmed(reads.next_attempt(0.0, True) or b"", 1, 0.0)
        reads.serve(1)
    assert outcomes == [TOO_MANY_REQUESTS, None, None] * 2


@pytest.mark.interpreted("passes a fake member to compiled code")
def test_one_client_cannot_fill_the_linearizable_read_queue_for_other_clients(clients: Clients) -> None:
    reads, outcomes = Reads(7.0, max_waiting_bytes=1 << 20), dict[int, EtcdError | None]()
    fake: Any = SimpleNamespace(config=parse_arguments([], {}), random=random, reads=reads, clients=clients, errors=len)
    fake.conditions = Conditions()
    fake.add = lambda calls, _reads, error: outcomes.update(dict.fromkeys(calls.call_ids, error))
    service, flood, other = KVService(fake, fake, fake, fake), CALLS_PER_CONNECTION, 2 * CALLS_PER_CONNECTION
    request = rpc_pb2.RangeRequest(key=bytes(15_000)).SerializeToString()
    for _ in range(2):  # The second pass needs the reserve that the first has released.
        for call_ids in [*([flood + number] for number in range(1, 200)), [flood, other]]:
            service.handle(Calls(Method.RANGE, call_ids, [request] * len(call_ids), 0.0))
        reads.confirmed(reads.next_attempt(0.0, True) or b"", 1, 0.0)
        reads.serve(1)
        assert (outcomes.pop(flood), outcomes.pop(other)) == (TOO_MANY_REQUESTS, None)
