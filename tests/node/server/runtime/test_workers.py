"""The worker threads that run jobs outside the event loop."""

from __future__ import annotations

import os
import sys
import threading
from queue import Full, SimpleQueue
from unittest.mock import Mock

import pytest
from raftkv_node.server.runtime.workers import MAX_QUEUED_LONG_JOBS, ShuttingDown, Workers

from tests.support.polling import wait_until

SECONDS = 30.0


def test_long_jobs_do_not_block_short_jobs_and_their_queue_is_bounded() -> None:
    woken = threading.Event()
    workers = Workers(1, woken.set)
    began, may_end, done = threading.Event(), threading.Event(), threading.Event()

    def long_job() -> None:
        began.set()
        may_end.wait(SECONDS)

    try:
        workers.submit_long(long_job)
        assert began.wait(SECONDS)
        workers.submit(done.set)
        assert done.wait(SECONDS), "a short job waits for a long one"
        for _ in range(MAX_QUEUED_LONG_JOBS):
            workers.submit_long(lambda: None)
        with pytest.raises(Full):
            workers.submit_long(lambda: None)
    finally:
        may_end.set()
        workers.close()


def test_a_failed_long_job_is_reported_and_the_next_job_runs() -> None:
    woken = threading.Event()
    workers = Workers(0, woken.set)

    def fail() -> None:
        raise ValueError("no")

    workers.submit_long(fail)
    done = threading.Event()
    workers.submit_long(done.set)
    assert done.wait(SECONDS)
    assert [repr(error) for error in workers.failures] == ["ValueError('no')"]
    assert woken.wait(SECONDS)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux's threads have nice values of their own")
def test_long_jobs_run_at_most_3_nice_levels_above_the_main_thread() -> None:
    workers = Workers(0, lambda: None)
    found: SimpleQueue[int] = SimpleQueue()
    workers.submit_long(lambda: found.put(os.getpriority(os.PRIO_PROCESS, threading.get_native_id())))
    assert (
        found.get(timeout=SECONDS) <= os.getpriority(os.PRIO_PROCESS, os.getpid()) + 3
    )  # a client waits for its login


def test_shutdown_interrupts_a_sleeping_job_on_a_dedicated_thread() -> None:
    """The job may be reading a database that is about to be closed."""
    workers, rests = Workers(1, lambda: None), threading.Event()

    def job() -> None:
        while True:
            rests.set()
            workers.pause(3600)

    workers.run_dedicated(job)
    assert rests.wait(SECONDS)
    workers.close(SECONDS)
    assert [type(one) for one in workers.failures] == [ShuttingDown]


def test_consecutive_jobs_reuse_one_thread_and_concurrent_jobs_use_all_threads() -> None:
    workers, barrier = Workers(3, lambda: None), threading.Barrier(3, timeout=SECONDS)
    results: SimpleQueue[int] = SimpleQueue()
    try:
        threads = set()
        for _ in range(6):
            wait_until("idle workers", lambda: len(workers._queue._idle) == 3)
            workers.submit(lambda: results.put(threading.get_ident()))
            threads.add(results.get(timeout=SECONDS))
        assert len(threads) == 1
        for _ in range(6):
            workers.submit(lambda: results.put(barrier.wait()))
        assert sorted(results.get(timeout=SECONDS) for _ in range(6)) == [0, 0, 1, 1, 2, 2]
    finally:
        workers.close()


def test_workers_close_cleanly_after_a_dedicated_thread_failed_to_start(monkeypatch: pytest.MonkeyPatch) -> None:
    workers, job = Workers(1, lambda: None), Mock()
    with monkeypatch.context() as patched, pytest.raises(RuntimeError, match="can't start"):
        patched.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        workers.run_dedicated(job)
    workers.close()
    job.assert_not_called()


def test_a_long_job_is_rejected_only_while_no_thread_can_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    workers, has_run = Workers(1, lambda: None), threading.Event()
    with monkeypatch.context() as patched, pytest.raises(Full):
        patched.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        workers.submit_long(Mock())
    workers.submit_long(has_run.set)
    assert has_run.wait(30)
    workers.close()
