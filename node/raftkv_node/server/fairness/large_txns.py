"""Spreads the validation of large transactions over several turns.

Validation runs on the event loop. Many large requests in one turn would delay heartbeats beyond the election timeout.
They therefore wait here, before their callers are authorized, and clients are charged with the time that their requests
take. An idle member dispatches them in the turn in which they arrive.

One request with nested transactions can hold over 200,000 operations, and its validation alone takes half a second. A
worker thread validates such a request, which then returns to the queue.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container
from functools import partial
from queue import Full
from typing import Final, NamedTuple

from raftkv_node import _engine
from raftkv_node.api.checked_txn import checked, is_slow_to_check
from raftkv_node.api.errors import TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.config import NodeConfig
from raftkv_node.server.fairness.clients import FAIR_SHARE
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queue import Client, FairQueue, has_space
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

LARGE_TXN_BYTES: Final = 4 << 10
"""Size above which a transaction is large, unless it is a compare-and-put, which is not parsed."""
LARGE_BATCH_BYTES: Final = 64 << 10
"""If all transactions that arrive in a turn are within this size together, none of them waits."""
TURN_SECONDS: Final = 0.01
"""Time budget for large transactions in one turn. The last one may exceed it."""
MAX_BACKOFF_SECONDS: Final = 0.5
"""Maximum pause after a long turn. The turn may have been long only because the process was suspended."""


class LargeTxn(NamedTuple):
    """A Txn call that is not validated yet."""

    call_id: int
    message: bytes
    metadata: _engine.Metadata
    client: Client
    received_at: float
    is_within_rate: bool = False
    """Whether the call has already waited for its user's rate limit."""
    lacks_credentials: bool = False
    """Whether auth is enabled and the call has no valid user. It is then rejected before it is validated."""


class LargeTxns:
    """The large transactions that wait to be dispatched. Runs on the event loop thread."""

    def __init__(
        self,
        config: NodeConfig,
        jobs: ClientJobs,
        on_event_loop: Callable[[Callable[[], None]], None],
        dispatch: Callable[[LargeTxn], None],
        reject: Callable[[int, EtcdError], None],
        max_waiting_bytes: int,
        clock: Callable[[], float],
    ) -> None:
        self._config = config
        self._jobs = jobs
        self._on_event_loop = on_event_loop
        self._dispatch = dispatch
        self._reject = reject
        self._max_waiting_bytes = max_waiting_bytes
        self._clock = clock
        self._queue: FairQueue[LargeTxn] = FairQueue(jobs.clients.weights)
        self._checking: dict[int, LargeTxn] = {}
        """The transactions that a worker validates, by call ID. They still count as waiting."""
        self.due_at: float | None = None
        """Time at which `serve` must be called, or None if the queue is empty."""
        self._waiting_bytes = 0
        self._bytes_by_client: Counter[Client] = Counter()
        self._resume_at = 0.0
        """Time before which no transaction is dispatched. After a turn has exceeded its budget, other work gets as much
        time as the excess. Applying one large transaction takes many turns, and each would otherwise be a long one."""

    @property
    def waiting(self) -> int:
        """Number of waiting transactions."""
        return self._queue.length + len(self._checking)

    def add(self, txn: LargeTxn) -> None:
        """Queues a transaction, or rejects it if the queue is full and its client has a large part of it."""
        size_bytes = len(txn.message)
        # The new request is not counted for its client, because it may exceed the reserve for one client by itself.
        if has_space(self._waiting_bytes + size_bytes, self._bytes_by_client[txn.client], self._max_waiting_bytes):
            self._queue.push(txn.client, txn)
            self._count(txn.client, size_bytes)
            self.due_at = self._resume_at
        else:
            self._jobs.clients.count_rejected(txn.client, FAIR_SHARE)
            self._reject(txn.call_id, TOO_MANY_REQUESTS)

    def cancel(self, call_ids: Container[int]) -> None:
        """Drops the transactions that their clients have cancelled."""
        self._remove(lambda txn: txn.call_id in call_ids)

    def tick(self) -> None:
        """Fails the transactions that have exceeded the request timeout."""
        oldest = self._clock() - self._config.request_timeout_seconds
        for txn in self._remove(lambda waiting: waiting.received_at <= oldest):
            self._reject(txn.call_id, TIMEOUT)
        self._queue.forget_idle()

    def abandon(self, error: EtcdError) -> None:
        """Fails all waiting transactions with `error`."""
        for txn in self._remove(lambda _txn: True):
            self._reject(txn.call_id, error)

    def serve(self) -> None:
        """Dispatches transactions within the turn's budget."""
        now = self._clock()
        deadline = now + TURN_SECONDS
        if now >= self._resume_at:
            while (found := self._queue.pop()) is not None:
                client, txn = found
                if not txn.lacks_credentials and is_slow_to_check(txn.message, self._config.max_request_bytes):
                    self._start_check(txn)
                else:
                    self._count(client, -len(txn.message))
                    self._dispatch(txn)
                started, now = now, self._clock()
                self._queue.charge(client, now - started)
                if now >= deadline:
                    self._resume_at = now + min(now - deadline, MAX_BACKOFF_SECONDS)
                    break
        self.due_at = self._resume_at if self._queue.length else None

    def _start_check(self, txn: LargeTxn) -> None:
        self._checking[txn.call_id] = txn
        try:
            # The job holds only the ID, so that a cancelled or expired request frees its memory at once.
            self._jobs.submit(txn.client, partial(self._check, txn.call_id))
        except Full:
            self._fail(txn, TOO_MANY_REQUESTS)

    def _check(self, call_id: int) -> None:
        """Validates a transaction on a worker thread, unless it has been removed."""
        if (txn := self._checking.get(call_id)) is not None:
            with fault_guard(Method.TXN, lambda error: self._on_event_loop(partial(self._fail, txn, error))):
                self._on_event_loop(partial(self._requeue, call_id, checked(txn.message, self._config.max_txn_ops)))

    def _fail(self, txn: LargeTxn, error: EtcdError) -> None:
        if self._remove(lambda waiting: waiting is txn):
            self._reject(txn.call_id, error)

    def _requeue(self, call_id: int, message: bytes) -> None:
        if (txn := self._checking.pop(call_id, None)) is not None:
            self._queue.push(txn.client, txn._replace(message=message))
            self.due_at = self._resume_at

    def _remove(self, matches: Callable[[LargeTxn], bool]) -> list[LargeTxn]:
        removed = self._queue.remove(matches)
        removed += [self._checking.pop(call_id) for call_id, txn in list(self._checking.items()) if matches(txn)]
        for txn in removed:
            self._count(txn.client, -len(txn.message))
        return removed

    def _count(self, client: Client, size_bytes: int) -> None:
        self._waiting_bytes += size_bytes
        self._bytes_by_client[client] += size_bytes
        if not self._bytes_by_client[client]:
            del self._bytes_by_client[client]
