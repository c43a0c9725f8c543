"""The clients and watchers of a cluster, and the checks that run once all faults are healed.

- A write is acknowledged within a timeout.
- Every member serves linearizable reads.
- All leases expire once the clients have stopped.
- All members have the same contents at one revision.
- Each counter is between its last acknowledged value and its last sent value.
- Every watch has delivered all events up to that revision.

`tests/support/histories/checker.py` checks the clients' history as a whole.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from types import TracebackType

from raftkv_node.pb import rpc_pb2

from tests.faults.chaos.api_clients import Administrator, ApiClient, wait_for_expiry
from tests.faults.chaos.load import ALL, FENCE, KEYS, LARGE, Client, Range, Record, Session, Watcher
from tests.faults.chaos.members import ChaosCluster, retry_until
from tests.support.histories.checker import Contradiction
from tests.support.histories.records import Outcome

CLIENTS = (Client,) * 6
FENCE_SECONDS = 60.0
"""Maximum time until a write is acknowledged once all faults are healed."""
STOP_SECONDS = 30.0


class Observers:
    """Context manager that runs the clients and watchers. `name` seeds their random choices."""

    def __init__(
        self,
        name: str,
        cluster: ChaosCluster,
        record: Record,
        clients: Sequence[type[Client]] = CLIENTS,
        session: Callable[[str, Record], Session] = Session,
        watcher: type[Watcher] = Watcher,
    ) -> None:
        self.name, self._cluster, self._record, self._session = name, cluster, record, session
        self._clients = [
            kind(f"client-{number}", record, cluster, f"{name}/{number}", session)
            for number, kind in enumerate(clients)
        ]
        ranges = ((ALL, ALL), (ALL, LARGE), (KEYS[0], b""))
        self._watchers = [
            watcher(f"watcher-{number}", record, cluster, f"{name}/w{number}", *keys)
            for number, keys in enumerate(ranges)
        ]

    def __enter__(self) -> Observers:
        for one in [*self._clients, *self._watchers]:
            one.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        everyone = [*self._clients, *self._watchers]
        for one in everyone:
            one.stop()
        for one in everyone:
            one.join(STOP_SECONDS)
        assert not any(one.is_alive() for one in everyone), "a client hangs"
        self._record.raise_problems()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Waits until no client has a call in flight, and pauses the clients for the duration of the block."""
        with ExitStack() as stack:
            for client in self._clients:
                stack.enter_context(client.stepping)
            yield

    def settle(self) -> None:
        """Runs the checks that must pass once all faults are healed."""
        session = self._session("driver", self._record)
        self._fence(session)
        self._cluster.wait_healthy()
        writers = [one for one in self._clients if not isinstance(one, Administrator)]
        for one in writers:
            one.stop()
        for one in writers:
            one.join(STOP_SECONDS)
        if any(isinstance(one, ApiClient) for one in writers):
            wait_for_expiry(self._cluster, self._record)
        revision = max(self._fence(session, FENCE), self._fence(session, KEYS[0]))
        for watcher in self._watchers:
            retry_until(f"{watcher.name} at revision {revision}", lambda w=watcher: w.reached >= revision)  # type: ignore[misc]
            watcher.mark_delivered(revision)
        self._compare(session, revision)
        session.close()

    def _fence(self, session: Session, key: bytes = FENCE) -> int:
        """Retries a write until it is acknowledged, and returns its revision."""
        found = 0

        def attempt() -> bool:
            nonlocal found
            for member in list(self._cluster.members):
                session.connect_to(member)
                value = f"{self.name}/{time.monotonic()}".encode()
                operation = session.call(rpc_pb2.PutRequest(key=key, value=value))
                if operation.outcome is Outcome.OK and operation.response is not None:
                    found = int(operation.response.header.revision)  # type: ignore[attr-defined]
                    return True
            return False

        retry_until("acknowledged write after all was healed", attempt, FENCE_SECONDS)
        return found

    def _compare(self, session: Session, revision: int) -> None:
        """Checks that all members have the same contents at `revision`, and that the counters are correct."""
        contents: dict[str, list[bytes]] = {}
        for member in self._cluster.members:
            session.connect_to(member)
            for request in (Range(key=ALL, range_end=ALL), self._range_at(revision)):
                answer = session.call_with_retries(request)
            contents[member.name] = [one.SerializeToString() for one in answer.kvs]
            self._count(answer)
        if len({tuple(one) for one in contents.values()}) != 1:
            raise Contradiction("MEMBERS_AGREE", f"members differ at revision {revision}: {sorted(contents)}")

    @staticmethod
    def _range_at(revision: int) -> rpc_pb2.RangeRequest:
        return Range(key=ALL, range_end=ALL, serializable=True, revision=revision)

    def _count(self, answer: rpc_pb2.RangeResponse) -> None:
        """Checks that no counter is below its last acknowledged value or above its last sent value."""
        values = {one.key: int(one.value) for one in answer.kvs if one.key.startswith(b"c/")}
        with self._record.lock:
            for key, number in self._record.counters.items():
                if values.get(key, 0) < number:
                    raise Contradiction("COUNTERS_ARE_KEPT", f"{key!r} was acknowledged as {number}: {values.get(key)}")
            for key, number in values.items():
                if number > self._record.sent[key]:
                    raise Contradiction("COUNTERS_ARE_TRUE", f"{key!r} is {number}, which nobody sent")
