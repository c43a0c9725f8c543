"""The corruption check at startup, on a database that takes the members many minutes to hash."""

from __future__ import annotations

import io
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.adr import Refused
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.peers.pending_requests import PendingRequests
from raftkv_node.server.runtime.conditions import Conditions
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.services.corruption import PAUSE_RATIO, STARTUP_WAIT_SECONDS, CorruptionChecks

DATABASE_BYTES = 30 * 10**9
PEER_HASH_SECONDS = (1 + PAUSE_RATIO) * DATABASE_BYTES / 100e6
OWN_ID = 1
RIGHT, WRONG = 7, 8


class StartingMember:
    """Runs the check of member 1 on a clock that starts at 0. The test decides when each member's hash is ready."""

    def __init__(self, members: int = 3, connected: bool = True) -> None:
        ids = range(1, members + 1)
        self.pauses: list[float] = []
        self.log = io.StringIO()
        self._request_ids: dict[int, int] = {}
        self._peers: Any = SimpleNamespace(
            connected=set(ids[1:] if connected else ()), forward=self._forward, responses=[]
        )
        self._requests = PendingRequests(self._peers)
        member: Any = SimpleNamespace(
            identity=SimpleNamespace(member_id=OWN_ID),
            configuration=SimpleNamespace(ids=ids),
            raft=SimpleNamespace(is_leader=False),
            store=SimpleNamespace(revision=2, db_size_in_use_bytes=DATABASE_BYTES, start_hash=self._start_hash),
            history_purge=SimpleNamespace(is_urgent=False),
            peers=self._peers,
            conditions=Conditions(),
            pending_requests=self._requests,
        )
        self.member = member
        self._jobs: list[Callable[[], None]] = []
        self._workers: Any = SimpleNamespace(run_dedicated=self._jobs.append, pause=self.pauses.append, done=[])
        config: Any = SimpleNamespace(checks_at_start=True, election_timeout=5000)
        self.checks = CorruptionChecks(config, member, self._workers, Logger(stream=self.log))
        self.tick(0.0)

    def _forward(self, member: int, request_id: int, *_request: object) -> bool:
        self._request_ids[member] = request_id
        return True

    def _start_hash(self, _revision: int, after_slice: Callable[[float], None]) -> SimpleNamespace:
        self.after_slice = after_slice
        return SimpleNamespace(run=lambda: self._own_hash)

    def tick(self, now: float) -> None:
        self._requests.tick(now)
        self.checks.tick(now)

    def finish_hashes(self, hashes: dict[int, int]) -> None:
        for member, value in hashes.items():
            message = rpc_pb2.HashKVResponse(hash=value).SerializeToString()
            if member == OWN_ID:
                self._own_hash = message
                self._jobs.pop()()
                self._workers.done.pop()()
            else:
                response = SimpleNamespace(request_id=self._request_ids[member], status=0, message=message)
                self._peers.responses.append(response)
                self._requests.deliver_responses()


def test_a_member_exits_on_a_hash_mismatch_even_if_peer_hashes_arrive_after_the_startup_wait() -> None:
    member = StartingMember()
    member.finish_hashes({OWN_ID: WRONG})
    member.tick(PEER_HASH_SECONDS)
    with pytest.raises(Refused, match="differs from the majority"):
        member.finish_hashes({2: RIGHT, 3: RIGHT})


def test_a_member_serves_clients_after_a_bounded_wait_while_a_slow_corruption_check_continues() -> None:
    member = StartingMember()
    member.tick(STARTUP_WAIT_SECONDS - 1)
    member.after_slice(1.0)
    assert not member.checks.may_serve
    member.tick(STARTUP_WAIT_SECONDS)
    member.after_slice(1.0)
    assert (member.checks.may_serve, member.pauses) == (True, [0.0, PAUSE_RATIO])
    member.tick(PEER_HASH_SECONDS)
    member.finish_hashes({OWN_ID: RIGHT, 2: RIGHT, 3: RIGHT})
    assert "finished the initial corruption check members=3" in member.log.getvalue()
    assert "incomplete" not in member.log.getvalue()


def test_the_hash_does_not_pause_while_it_delays_a_compaction_that_writes_depend_on() -> None:
    starting = StartingMember()
    starting.tick(STARTUP_WAIT_SECONDS)
    starting.member.history_purge.is_urgent = True
    for starting.member.store.compacting in (False, True):
        starting.after_slice(1.0)
    assert starting.pauses == [PAUSE_RATIO, 0.0]


def test_a_member_that_has_all_peer_hashes_serves_no_clients_until_its_own_hash_is_computed() -> None:
    member = StartingMember()
    member.finish_hashes({2: RIGHT, 3: RIGHT})
    member.tick(STARTUP_WAIT_SECONDS)
    assert not member.checks.may_serve


def test_a_member_with_a_mismatched_hash_refuses_to_start_even_if_one_peer_is_unresponsive() -> None:
    member = StartingMember(5)
    member.finish_hashes({OWN_ID: WRONG, 2: RIGHT, 3: RIGHT, 4: RIGHT})
    with pytest.raises(Refused, match="differs from the majority"):
        member.tick(STARTUP_WAIT_SECONDS)


def test_the_corruption_check_skips_unreachable_peers_with_a_warning_after_two_election_timeouts() -> None:
    member = StartingMember(connected=False)
    member.tick(9.9)
    assert not member._jobs
    member.tick(10.0)
    member.finish_hashes({OWN_ID: RIGHT})
    assert member.checks.may_serve
    (line,) = [line for line in member.log.getvalue().splitlines() if "WARN" in line]
    assert "the corruption check is incomplete" in line and "2: etcdserver: request timed out" in line
