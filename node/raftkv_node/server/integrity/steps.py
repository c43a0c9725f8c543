"""Runs procedures that alternate between requests to peers, worker jobs and pauses, on the event loop thread.

A procedure is a generator. It yields a condition, and is resumed once the condition holds.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import Full
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from raftkv_node.server.peers.links import Peers
from raftkv_node.server.peers.pending_requests import PendingRequests
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store.errors import EtcdError
from raftkv_node.util.threads import FIRST_RESTART_SECONDS, MAX_RESTART_SECONDS

T = TypeVar("T")
M = TypeVar("M", bound=Message)
Steps = Generator[Callable[[], bool], None, T]

RECORDS: Final = 1000
SNAPSHOT: Final = 1001
DIGEST: Final = 1002
STORE_CHECKSUMS: Final = 1003
DISPUTE: Final = 1010
PEER_METHODS: Final = frozenset((RECORDS, SNAPSHOT, DIGEST, STORE_CHECKSUMS, DISPUTE))
"""The numbers of the requests that only members send. They share their number space with `Method`."""
CHECKSUMS_LEVEL: Final = 3
"""The feature level at which checksums are stored. A release that supports it answers `PEER_METHODS` at any level."""
REQUEST_SECONDS: Final = 10.0


class Runner:
    """Resumes procedures, and provides the steps that they consist of."""

    def __init__(self, peers: Peers, requests: PendingRequests, workers: Workers) -> None:
        self._peers = peers
        self._requests = requests
        self.workers = workers
        self._waiting: dict[Steps[None], Callable[[], bool]] = {}
        self.now = 0.0
        """The time of the latest tick."""

    def start(self, procedure: Steps[None]) -> None:
        """Runs a procedure until it has to wait. Its exceptions propagate to the event loop."""
        for is_ready in procedure:
            if not is_ready():
                self._waiting[procedure] = is_ready
                return

    def keep_running(self, name: str, procedure: Callable[[], Steps[None]]) -> None:
        """Runs a periodic check, and starts it again with backoff after an exception that is not fatal."""

        def attempts() -> Steps[None]:
            delay_seconds = FIRST_RESTART_SECONDS
            while True:
                try:
                    return (yield from procedure())
                except Exception as error:
                    contain(self.workers, name, error)
                yield from self.sleep(delay_seconds)
                delay_seconds = min(2 * delay_seconds, MAX_RESTART_SECONDS)

        self.start(attempts())

    def tick(self, now: float) -> None:
        self.now = now
        self._resume()

    def _resume(self) -> None:
        for procedure, is_ready in list(self._waiting.items()):
            if is_ready():
                del self._waiting[procedure]
                self.start(procedure)

    def sleep(self, seconds: float, unless: Callable[[], bool] = lambda: False) -> Steps[None]:
        deadline = self.now + seconds
        yield lambda: self.now >= deadline or unless()

    def work(self, job: Callable[[], T]) -> Steps[T]:
        """Runs `job` on a worker, and returns its result or raises its exception."""
        result: Future[T] = Future()

        def run() -> None:
            try:
                result.set_result(job())
            except Exception as error:
                result.set_exception(error)
            self.workers.done.append(self._resume)

        def is_submitted() -> bool:
            try:
                self.workers.submit(run)
            except Full:
                return False
            return True

        yield is_submitted
        yield result.done
        return result.result()

    def ask(self, peers: Iterable[int], method: int, request: Message, response: type[M]) -> Steps[dict[int, M]]:
        """Sends a request to `peers`. Returns the responses by member, without those that fail or time out."""
        responses: dict[int, M] = {}
        message, deadline = request.SerializeToString(), self.now + REQUEST_SECONDS

        def receive(peer: int, result: bytes | EtcdError) -> None:
            awaited.discard(peer)
            if isinstance(result, bytes):
                with suppress(DecodeError):
                    responses[peer] = response.FromString(result)
            self._resume()

        awaited = {
            peer for peer in peers if self._requests.ask(peer, method, message, deadline, partial(receive, peer))
        }
        yield lambda: awaited.isdisjoint(self._peers.connected)
        return dict(responses)

    def notify(self, peer: int, method: int) -> None:
        """Sends an empty request, and ignores the response."""
        self._requests.ask(peer, method, b"", self.now + REQUEST_SECONDS, lambda _result: None)
