"""How `ClientJobs` shares the worker threads."""

from __future__ import annotations

from collections import Counter
from queue import Full

import pytest
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.jobs import CLIENT_THREADS, MAX_WAITING_BYTES, THREADS_PER_CLIENT, ClientJobs
from raftkv_node.server.fairness.queues import CALL_BYTES, Queues
from raftkv_node.store.errors import REQUEST_CANCELED

from tests.support.server.workers import Workers


class Pool:
    """Client jobs that take a given time on a fake clock."""

    def __init__(self, clients: Clients) -> None:
        self.workers, self.now = Workers(), 0.0
        self.jobs = ClientJobs(self.workers.submit, Queues(clients), lambda: self.now)
        self.seconds: Counter[str] = Counter()

    def submit(self, user: str, number: int, seconds: int = 1) -> None:
        def job() -> None:
            self.now += seconds
            self.seconds[user] += seconds

        for _ in range(number):
            self.jobs.submit(user, job)


def test_a_busy_client_cannot_occupy_all_worker_threads(clients: Clients) -> None:
    pool = Pool(clients)
    pool.submit("flood", 100)
    assert len(pool.workers.jobs) == THREADS_PER_CLIENT
    pool.submit("other", 5)
    assert len(pool.workers.jobs) == CLIENT_THREADS
    pool.workers.work()
    assert pool.seconds == {"flood": 100, "other": 5}
    assert [pool.jobs.tick(), pool.jobs.tick()] == [True, False]


def test_clients_get_equal_worker_thread_time_regardless_of_job_duration(clients: Clients) -> None:
    pool = Pool(clients)
    lengths = {"a": 1, "b": 2, "c": 5, "d": 10}
    for user, seconds in lengths.items():
        pool.submit(user, 1000, seconds)
    for _ in range(1000):
        pool.workers.jobs.popleft()()
    assert max(pool.seconds.values()) - min(pool.seconds.values()) <= (THREADS_PER_CLIENT + 1) * max(lengths.values())


def test_a_full_queue_rejects_only_the_client_that_filled_it(clients: Clients) -> None:
    pool = Pool(clients)
    pool.submit("flood", MAX_WAITING_BYTES // CALL_BYTES + THREADS_PER_CLIENT)
    with pytest.raises(Full):
        pool.submit("flood", 1)
    pool.submit("other", 10)


def test_a_job_that_fails_frees_its_thread(clients: Clients) -> None:
    pool = Pool(clients)

    def fail() -> None:
        raise ValueError

    for _ in range(THREADS_PER_CLIENT):
        pool.jobs.submit("a", fail)
    pool.submit("a", 1)
    for _ in range(THREADS_PER_CLIENT):
        with pytest.raises(ValueError):
            pool.workers.jobs.popleft()()
    pool.workers.work()
    assert pool.seconds == {"a": 1}


def test_the_job_of_a_cancelled_call_does_not_run(clients: Clients) -> None:
    pool, outcomes = Pool(clients), list[object]()
    pool.submit("a", THREADS_PER_CLIENT)
    pool.jobs.submit("a", lambda: outcomes.append("ran"), [7], fail=outcomes.append)
    pool.jobs.queues.cancel({7})
    pool.workers.work()
    assert outcomes == [REQUEST_CANCELED]
