"""Spreads the validation of large transactions over several turns.

Validation runs on the event loop. Many large requests in one turn would delay heartbeats beyond the election timeout.
They therefore wait here, and clients are charged with the time that their requests take.
An idle member dispatches them in the turn in which they arrive.

One request with nested transactions can hold over 200,000 operations, and its validation alone takes half a second. A
worker thread validates such a request, which then returns to the queue.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv_node.api.checked_txn import checked, is_slow_to_check
from raftkv_node.api.methods import Method
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.consensus.writes import bytes_of
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queues import FairQueue
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.responses import Fail
from raftkv_node.store.apply.compare_and_put import match_compare_and_put
from raftkv_node.store.errors import EtcdError

LARGE_TXN_BYTES: Final = 4 << 10
"""Size above which a transaction is large, unless it is a compare-and-put, which is not parsed."""
LARGE_BATCH_BYTES: Final = 64 << 10
"""If all transactions that arrive in a turn are within this size together, none of them waits."""
TURN_SECONDS: Final = 0.01
"""Time budget for large transactions in one turn. The last one may exceed it."""
MAX_BACKOFF_SECONDS: Final = 0.5
"""Maximum pause after a long turn. The turn may have been long only because the process was suspended."""
_TXN: Final[int] = int(Method.TXN)


class LargeTxns:
    """The large transactions that wait to be dispatched. Runs on the event loop thread."""

    def __init__(
        self,
        config: NodeConfig,
        jobs: ClientJobs,
        on_event_loop: Callable[[Callable[[], None]], None],
        fail: Fail,
        max_waiting_bytes: int,
        clock: Callable[[], float],
    ) -> None:
        self._config = config
        self._jobs = jobs
        self._on_event_loop = on_event_loop
        self._fail = fail
        self._clock = clock
        self.queue: FairQueue[Calls] = FairQueue(
            jobs.queues,
            "writes",
            max_waiting_bytes,
            lambda txn, error: fail(txn.call_ids, error),
            config.request_timeout_seconds,
        )
        self.resume_at = 0.0
        """Time before which no transaction is dispatched. After a turn has exceeded its budget, other work gets as much
        time as the excess. Applying one large transaction takes many turns, and each would otherwise be a long one."""
        self._turn = 0
        self._turn_bytes = 0
        """The size of the transactions that have arrived in the turn with the number `_turn`."""

    def admit(self, calls: Calls) -> bool:
        """Moves the large transactions among `calls` to the queue. Returns True if any call remains."""
        if calls.method != _TXN or calls.is_paced:
            return True
        if self._turn != self.queue.queues.turn:
            self._turn, self._turn_bytes = self.queue.queues.turn, 0
        self._turn_bytes += bytes_of(calls.messages)
        if self._turn_bytes <= LARGE_BATCH_BYTES:
            return True
        small: list[int] = []
        for at, message in enumerate(calls.messages):
            if len(message) > LARGE_TXN_BYTES and match_compare_and_put(message) is None:
                self.queue.push(self._jobs.clients.of(calls.call_ids[at], calls.user), calls.part([at]), len(message))
            else:
                small.append(at)
        if len(small) < len(calls.call_ids):
            calls.keep(small)
        return bool(small)

    def serve(self, dispatch: Callable[[Calls], None]) -> None:
        """Dispatches transactions within the turn's budget."""
        now = self._clock()
        deadline = now + TURN_SECONDS
        while now >= self.resume_at and (txn := self.queue.pop()) is not None:
            if is_slow_to_check(txn.messages[0], self._config.max_request_bytes):
                self.queue.hold(txn)
                call_id = txn.call_ids[0]  # The job has only the ID, so that a failed call frees its memory at once.
                self._jobs.submit(txn.client, partial(self._check, call_id), None, 0, partial(self._return, call_id))
            else:
                txn.is_paced = True
                dispatch(txn)
            started, now = now, self._clock()
            self.queue.charge(txn.client, now - started)
            if now >= deadline:
                self.resume_at = now + min(now - deadline, MAX_BACKOFF_SECONDS)
                break

    def _check(self, call_id: int) -> None:
        """Validates a transaction on a worker thread, unless it has expired or was cancelled."""
        if (txn := self.queue.held.get(call_id)) is not None:
            with fault_guard(Method.TXN, partial(self._return, call_id), txn.user):
                txn.messages = [checked(txn.messages[0], self._config.max_txn_ops)]
                self._return(call_id, None)

    def _return(self, call_id: int, error: EtcdError | None) -> None:
        """Hands a transaction back to the event loop, which queues it again or fails it."""

        def returned() -> None:
            if call_id not in self.queue.held:
                return
            if error is None:
                self.queue.push_front(self.queue.take_held(call_id))
            else:
                self._fail(self.queue.take_held(call_id).call_ids, error)

        self._on_event_loop(returned)
