"""Worker jobs for reads that cannot be served from memory. The worker reads the backend and responds directly."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Full

from raftkv_node.api.methods import Method
from raftkv_node.server.fairness.queue import Client, has_space
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import MAX_QUEUED_JOBS, Job, Workers
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.ranges import UNLIMITED
from raftkv_node.store.reads.cold import ColdKeys, ColdRead

SMALL_RESPONSE_BYTES = 64 << 10
"""A response up to this size is sent even if unread responses have used up their memory budget."""


def cold_job(
    cold: ColdRead,
    method: int,
    call_id: int,
    answers: Responses,
    allowance_bytes: int = UNLIMITED,
    on_exceeded: Callable[[], None] = lambda: None,
) -> Job:
    """Returns a worker job that runs one cold read and sends its response.

    If the records exceed `allowance_bytes`, the job calls `on_exceeded` instead, and leaves the read open.
    """

    def job() -> None:
        try:
            with fault_guard(method, partial(answers.error_now, call_id)):
                message = cold.run_within(allowance_bytes)
        except EtcdError as error:
            answers.error_now(call_id, error)
        else:
            if message is None:
                on_exceeded()
            else:
                answers.ok_now(call_id, message)

    return job


class ColdKeyReads:
    """Batches single-key Range calls into worker jobs. The queue limit counts each call as if it were a separate
    job."""

    def __init__(
        self,
        submit: Callable[[Client, Job], None],
        workers: Workers,
        answers: Responses,
        is_congested: Callable[[], bool],
    ) -> None:
        self._submit = submit
        self._is_congested = is_congested
        self._workers = workers
        self._answers = answers
        self._waiting = 0
        self._waiting_by_client: Counter[Client] = Counter()

    def start(self, client: Client, call_ids: list[int], cold: ColdKeys, divert: Callable[[list[int]], None]) -> bool:
        """Submits a batch from the event loop thread. Returns False if the queue is full, and the caller must respond.

        If large values are read while memory is short, `divert` receives the unanswered calls on the event loop thread.
        """
        count = len(call_ids)
        if has_space(self._waiting + count, self._waiting_by_client[client] + count, MAX_QUEUED_JOBS):
            with suppress(Full):
                self._submit(client, partial(self._respond, client, call_ids, cold, divert))
                self._waiting += count
                self._waiting_by_client[client] += count
                return True
        cold.close()
        return False

    def _respond(
        self, client: Client, call_ids: list[int], cold: ColdKeys, divert: Callable[[list[int]], None]
    ) -> None:
        remaining = list(call_ids)

        def fail_remaining(error: EtcdError) -> None:
            for call_id in remaining:
                self._answers.error_now(call_id, error)

        try:
            with fault_guard(Method.RANGE, fail_remaining):
                for messages in cold.responses():
                    if self._is_congested() and max(map(len, messages)) > SMALL_RESPONSE_BYTES:
                        self._workers.done.append(partial(divert, remaining))
                        break
                    self._answers.many_ok_now(remaining[: len(messages)], messages)
                    del remaining[: len(messages)]
        except EtcdError as error:
            fail_remaining(error)
        finally:
            cold.close()
            self._workers.done.append(partial(self._batch_done, client, len(call_ids)))

    def _batch_done(self, client: Client, calls: int) -> None:
        self._waiting -= calls
        self._waiting_by_client[client] -= calls
        if not self._waiting_by_client[client]:
            del self._waiting_by_client[client]
