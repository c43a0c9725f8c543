"""Worker jobs for reads that cannot be served from memory. The worker reads the backend and responds directly."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Full

from raftkv_node.api.methods import Method
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import MAX_QUEUED_JOBS, Workers
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.reads.cold_keys import ColdKeys
from raftkv_node.store.reads.views import ColdRead


def cold_job(cold: ColdRead, method: int, call_id: int, answers: Responses) -> Callable[[], None]:
    """Returns a worker job that runs one cold read and sends its response."""

    def job() -> None:
        try:
            with fault_guard(method, partial(answers.error_now, call_id)):
                message = cold.run()
        except EtcdError as error:
            answers.error_now(call_id, error)
        else:
            answers.ok_now(call_id, message)

    return job


class ColdKeyReads:
    """Batches single-key Range calls into worker jobs. The queue limit counts each call as if it were a separate
    job."""

    def __init__(self, workers: Workers, answers: Responses) -> None:
        self._workers = workers
        self._answers = answers
        self._waiting = 0

    def start(self, call_ids: list[int], cold: ColdKeys) -> bool:
        """Submits a batch from the event loop thread. Returns False if the queue is full, and the caller must
        respond."""
        if self._waiting + len(call_ids) <= MAX_QUEUED_JOBS:
            with suppress(Full):
                self._workers.submit(partial(self._respond, call_ids, cold))
                self._waiting += len(call_ids)
                return True
        cold.close()
        return False

    def _respond(self, call_ids: list[int], cold: ColdKeys) -> None:
        remaining = list(call_ids)

        def fail_remaining(error: EtcdError) -> None:
            for call_id in remaining:
                self._answers.error_now(call_id, error)

        try:
            with fault_guard(Method.RANGE, fail_remaining):
                for messages in cold.responses():
                    self._answers.many_ok_now(remaining[: len(messages)], messages)
                    del remaining[: len(messages)]
        finally:
            cold.close()
            self._workers.done.append(partial(self._batch_done, len(call_ids)))

    def _batch_done(self, calls: int) -> None:
        self._waiting -= calls
