"""Clients and watchers around a cluster, and what must be true once nothing is broken any more.

Then a write must be acknowledged within a bound, every member must answer linearizable reads, all members must have the
same contents at one revision, each counter must stand between what was acknowledged and what was sent, and every watch
must have told everything up to there. What the clients saw is judged as a whole by `histories/checker.py`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from types import TracebackType

from raftkv_node.pb import rpc_pb2

from tests.chaos.load import ALL, FENCE, KEYS, LARGE, Client, Range, Record, Session, Watcher
from tests.chaos.members import ChaosCluster, Patience
from tests.support.histories.checker import Contradiction
from tests.support.histories.records import Outcome

CLIENTS = 6
FENCE_SECONDS = 60.0
"""Once nothing is broken any more, a write must be acknowledged within so long."""
STOP_SECONDS = 30.0


class Witnesses:
    """They run inside a `with` block. `name` seeds what they do."""

    def __init__(
        self,
        name: str,
        cluster: ChaosCluster,
        record: Record,
        clients: int = CLIENTS,
        session: Callable[[str, Record], Session] = Session,
        watcher: type[Watcher] = Watcher,
    ) -> None:
        self.name, self._cluster, self._record, self._session = name, cluster, record, session
        self._clients = [
            Client(f"client-{number}", record, cluster, f"{name}/{number}", session) for number in range(clients)
        ]
        ranges = ((ALL, ALL), (ALL, LARGE), (KEYS[0], b""))
        self._watchers = [
            watcher(f"watcher-{number}", record, cluster, f"{name}/w{number}", *keys)
            for number, keys in enumerate(ranges)
        ]

    def __enter__(self) -> Witnesses:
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

    def settle(self) -> None:
        """All that must be true now."""
        session = self._session("driver", self._record)
        self._fence(session)
        self._cluster.wait_healthy()
        for one in self._clients:
            one.stop()
        for one in self._clients:
            one.join(STOP_SECONDS)
        revision = max(self._fence(session, FENCE), self._fence(session, KEYS[0]))
        for watcher in self._watchers:
            Patience(f"{watcher.name} at revision {revision}").until(lambda w=watcher: w.reached >= revision)  # type: ignore[misc]
            watcher.vouch(revision)
        self._compare(session, revision)
        session.close()

    def _fence(self, session: Session, key: bytes = FENCE) -> int:
        """A write that must be acknowledged; its revision."""
        found = 0

        def attempt() -> bool:
            nonlocal found
            for member in list(self._cluster.members):
                session.go_to(member)
                value = f"{self.name}/{time.monotonic()}".encode()
                operation = session.call(rpc_pb2.PutRequest(key=key, value=value))
                if operation.outcome is Outcome.OK and operation.response is not None:
                    found = int(operation.response.header.revision)  # type: ignore[attr-defined]
                    return True
            return False

        Patience("acknowledged write after all was healed", FENCE_SECONDS).until(attempt)
        return found

    def _compare(self, session: Session, revision: int) -> None:
        """All members have the same at one revision, and the counters are what was acknowledged."""
        contents: dict[str, list[bytes]] = {}
        for member in self._cluster.members:
            session.go_to(member)
            for request in (Range(key=ALL, range_end=ALL), self._past(revision)):
                answer = self._answer(session, request)
            contents[member.name] = [one.SerializeToString() for one in answer.kvs]
            self._count(answer)
        if len({tuple(one) for one in contents.values()}) != 1:
            raise Contradiction("MEMBERS_AGREE", f"members differ at revision {revision}: {sorted(contents)}")

    @staticmethod
    def _past(revision: int) -> rpc_pb2.RangeRequest:
        return Range(key=ALL, range_end=ALL, serializable=True, revision=revision)

    @staticmethod
    def _answer(session: Session, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        found: list[rpc_pb2.RangeResponse] = []

        def attempt() -> bool:
            operation = session.call(request)
            if isinstance(operation.response, rpc_pb2.RangeResponse):
                found.append(operation.response)
            return bool(found)

        Patience("answered read").until(attempt)
        return found[0]

    def _count(self, answer: rpc_pb2.RangeResponse) -> None:
        """Each client's counter: never below what was acknowledged, never above what was sent."""
        values = {one.key: int(one.value) for one in answer.kvs if one.key.startswith(b"c/")}
        with self._record.lock:
            for key, number in self._record.counters.items():
                if values.get(key, 0) < number:
                    raise Contradiction("COUNTERS_ARE_KEPT", f"{key!r} was acknowledged as {number}: {values.get(key)}")
            for key, number in values.items():
                if number > self._record.sent[key]:
                    raise Contradiction("COUNTERS_ARE_TRUE", f"{key!r} is {number}, which nobody sent")
