"""The order in which `FairQueue` serves its clients."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from raftkv_node.server.fairness.queue import Client, FairQueue, has_space


def serve(queue: FairQueue[int], items: int) -> list[tuple[Client, int]]:
    """Takes items and charges each with its value."""
    served = []
    for _ in range(items):
        found = queue.pop()
        assert found is not None
        queue.charge(*found)
        served.append(found)
    return served


def test_a_single_client_is_served_in_its_order_of_arrival() -> None:
    queue: FairQueue[int] = FairQueue({})
    for item in (2, 3):
        queue.push("a", item)
    queue.push_front("a", 1)
    assert serve(queue, 3) == [("a", 1), ("a", 2), ("a", 3)]
    assert (queue.pop(), queue.length) == (None, 0)


@pytest.mark.parametrize("seed", range(20))
def test_waiting_clients_get_cost_in_proportion_to_their_weights(seed: int) -> None:
    rng = random.Random(seed)
    weights = {name: rng.randint(1, 5) for name in "abc"}
    queue: FairQueue[int] = FairQueue(weights)
    largest: dict[Client, int] = {"a": 1, "b": 10, "c": 50, 7: 20}
    for client, cost in largest.items():
        for _ in range(1000):
            queue.push(client, rng.randint(1, cost))
    used: Counter[Client] = Counter()
    for client, cost in serve(queue, 1000):
        used[client] += cost
        shares = [used[other] / weights.get(str(other), 1) for other in largest]
        assert max(shares) - min(shares) <= max(largest.values())


def test_a_new_client_waits_for_at_most_one_item_of_a_flood() -> None:
    queue: FairQueue[int] = FairQueue({})
    for _ in range(1000):
        queue.push("flood", 100)
    serve(queue, 500)
    queue.push("new", 1)
    assert serve(queue, 1) == [("new", 1)]


def test_a_client_earns_no_credit_while_it_is_idle() -> None:
    queue: FairQueue[int] = FairQueue({})
    queue.push("idle", 1)
    for _ in range(200):
        queue.push("busy", 1)
    serve(queue, 100)
    for _ in range(100):
        queue.push("idle", 1)
    assert Counter(client for client, _ in serve(queue, 20))["busy"] in (9, 10)


def test_a_client_owes_an_expensive_item_even_after_its_queue_was_empty() -> None:
    queue: FairQueue[int] = FairQueue({})
    queue.push("lists", 50)
    for _ in range(100):
        queue.push("gets", 1)
    serve(queue, 2)
    queue.forget_idle()
    queue.push("lists", 50)
    assert {client for client, _ in serve(queue, 49)} == {"gets"}
    assert ("lists", 50) in serve(queue, 2)


def test_excluded_clients_keep_their_place() -> None:
    queue: FairQueue[int] = FairQueue({})
    queue.push("a", 1)
    queue.push("b", 2)
    assert queue.pop(["a", "b"]) is None
    assert [queue.pop(["a"]), queue.pop()] == [("b", 2), ("a", 1)]


def test_removed_items_are_not_served() -> None:
    queue: FairQueue[int] = FairQueue({})
    for item in range(6):
        queue.push(item % 2, item)
    assert sorted(queue.remove(lambda item: item in (0, 3))) == [0, 3]
    assert (queue.pop_newest(0), queue.length_of(0), queue.length) == (4, 1, 3)
    assert sorted(item for _, item in serve(queue, 3)) == [1, 2, 5]


def test_a_full_queue_still_accepts_clients_with_few_items() -> None:
    assert has_space(1000, 1000, 1000) and not has_space(1001, 1001, 1000)
    assert has_space(2000, 10, 1000) and not has_space(2001, 1, 1000)
