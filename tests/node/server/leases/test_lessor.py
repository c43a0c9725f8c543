"""Lease expiry in the lessor, with a fake clock, quorum and log."""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.api.errors import TIMEOUT
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.types import Entry, EntryType
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.consensus.writes import WriteLimits, Writes
from raftkv_node.server.leases import lessor as lessor_module
from raftkv_node.server.leases.lessor import CHECKPOINT_SECONDS, EXPIRIES_PER_SECOND, Lessor
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.store import commands
from raftkv_node.store.commands import Batch
from raftkv_node.store.lease.apply import CHECKPOINT, LEADER_STAMP, SIGNED_LEASE_ID
from raftkv_node.store.store import Store

pytestmark = pytest.mark.interpreted("stands in for the consensus core")

TICK, ELECTION = 0.1, 1.0
MAX_DELAY = ELECTION + 2 * lessor_module.SLOT_SECONDS + 3 * TICK
"""Maximum time by which a lease may outlive its TTL if the only disruption is an election."""


class Leader:
    """A lessor with its dependencies."""

    def __init__(self, folder: Path) -> None:
        self.store = Store.open(folder, cluster_id=1, member_id=2, start_thread=False)
        self.core = SimpleNamespace(is_leader=False, term=0, leader_id=2)
        self.reads = Reads(7.0)
        self.writes = Writes(1, WriteLimits(), 7.0)
        self.answers = Responses(SimpleNamespace(reply=None, reply_errors=None))  # type: ignore[arg-type]
        core: Any = self.core
        self.lessor = Lessor(
            self.store, core, self.reads, self.writes, self.answers, tick_seconds=TICK, election_seconds=ELECTION
        )
        self.now = 1000.0
        self.has_quorum = True
        self.has_log = True
        self.answered: dict[int, Any] = {}
        self.ended: dict[int, float] = {}
        self.elect()

    def elect(self, terms: int = 1) -> None:
        """Makes the member the leader of a later term, with all entries applied."""
        self.core.is_leader, self.core.term = True, self.core.term + terms
        self.store.apply_empty(self.store.applied_index + 1, self.core.term)

    def apply(self, *requests: tuple[int, Any]) -> None:
        """Applies an entry that another member proposed."""
        kinds = bytes(kind for kind, _ in requests)
        payloads = [request.SerializeToString() for _, request in requests]
        self._apply(Batch(9, 1, kinds, payloads))

    def _apply(self, batch: Batch) -> list[Any]:
        before = set(self.store.leases.ttls)
        result = self.store.apply(self.store.applied_index + 1, self.core.term, batch)
        for lease in before - set(self.store.leases.ttls):
            self.ended[lease] = self.now
        return result.results or []

    def grant(self, *leases: int, ttl: int = 10) -> None:
        self.apply(*((commands.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=one, TTL=ttl)) for one in leases))

    def turn(self) -> None:
        """Runs one iteration of the event loop."""
        more = True
        while more:
            more = self.lessor.advance()
            if self.has_quorum:
                while (context := self.reads.next_attempt(self.now, True)) is not None:
                    self.reads.confirmed(context, self.store.applied_index, self.now)
                self.reads.serve(self.store.applied_index)
            if self.has_log:
                while self.writes.may_propose():
                    proposal = self.writes.take(self.now)
                    results = self._apply(Batch(2, proposal.first_seq, proposal.kinds, proposal.payloads))
                    self.writes.settle(proposal.first_seq)
                    for call_id, result in zip(proposal.call_ids, results, strict=True):
                        if isinstance(result, bytes):
                            self.answers.ok((call_id,), (result,))
                        else:
                            self.answers.error(call_id, result)
            more = self.answers.flush() or more

    def live(self, seconds: float) -> None:
        """Advances the clock while the member runs."""
        until = self.now + seconds
        while self.now < until:
            self.now += TICK
            self.lessor.tick(self.now)
            self.answers.errors(self.writes.expire(self.now, True))
            self.reads.expire(self.now)
            self.turn()

    def pause(self, seconds: float) -> None:
        """Advances the clock while the process is suspended."""
        self.now += seconds

    def keep_alive(self, *leases: int) -> None:
        """Sends keep-alives. The results appear in `answered`."""
        self.lessor.renew(leases, self.now, partial(self._answer, leases))

    def _answer(self, leases: tuple[int, ...], seconds: list[int] | None) -> None:
        self.answered.update(dict.fromkeys(leases) if seconds is None else zip(leases, seconds, strict=True))


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    made = Leader(tmp_path)
    made.live(TICK)
    yield made
    made.store.close(commit=False)


@pytest.mark.parametrize("first_grant_ticks", range(5))
def test_a_lease_expires_less_than_a_second_after_its_ttl(leader: Leader, first_grant_ticks: int) -> None:
    """Clients wait one second longer than the TTL, which suffices for etcd."""
    leader.live(first_grant_ticks * TICK)
    granted = {}
    for lease in range(1, 12):
        leader.grant(lease, ttl=3)
        granted[lease] = leader.now
        leader.live(TICK / 2)
    leader.live(5)
    delays = [round(leader.ended[lease] - at - 3, 3) for lease, at in granted.items()]
    assert 0 <= min(delays) <= max(delays) <= lessor_module.SLOT_SECONDS + 3 * TICK


def test_a_lease_expires_after_its_ttl_and_its_keys_are_deleted(leader: Leader) -> None:
    leader.grant(7, ttl=10)
    leader.grant(8, ttl=5)
    leader.apply((commands.PUT, rpc_pb2.PutRequest(key=b"k", value=b"v", lease=7)))
    granted = leader.now
    leader.live(20)
    assert 5 <= leader.ended[8] - granted <= 5 + MAX_DELAY - ELECTION
    assert 10 <= leader.ended[7] - granted <= 10 + MAX_DELAY - ELECTION
    assert leader.store.keys_total == 0
    assert leader.lessor.expired_total == 2


def test_keep_alives_prevent_expiry(leader: Leader) -> None:
    leader.grant(7, ttl=3)
    for _ in range(10):
        leader.live(2)
        leader.keep_alive(7)
        leader.turn()
        assert leader.answered.pop(7) == 3
    kept = leader.now
    leader.live(10)
    assert leader.ended[7] - kept >= 3
    leader.keep_alive(7)
    leader.turn()
    assert leader.answered[7] == 0


def test_e5_a_keep_alive_is_answered_when_the_quorum_has_confirmed_the_leader(leader: Leader) -> None:
    leader.grant(7)
    leader.has_quorum = False
    leader.keep_alive(7)
    leader.turn()
    assert leader.answered == {}
    leader.elect(2)  # Another member led the term in between.
    leader.has_quorum = True
    leader.turn()
    assert leader.answered == {7: None}


def test_e4_a_new_leader_gives_each_lease_its_ttl_plus_an_election_timeout(leader: Leader) -> None:
    leader.grant(*range(1, 2001), ttl=10)
    leader.live(9.5)
    leader.core.is_leader = False
    leader.live(5)
    leader.elect()
    elected = leader.now
    leader.live(10 + ELECTION - TICK)
    assert not leader.ended
    leader.live(2 + MAX_DELAY)
    assert len(leader.ended) == 2000
    assert max(leader.ended.values()) - elected <= 10 + MAX_DELAY + 2000 / EXPIRIES_PER_SECOND


def test_e4_no_lease_expires_because_of_a_process_pause_or_lost_quorum(leader: Leader) -> None:
    leader.grant(7, ttl=10)
    leader.live(9)
    leader.pause(3600)
    leader.live(ELECTION)
    assert not leader.ended
    leader.keep_alive(7)
    leader.has_quorum = False
    leader.live(60)
    assert not leader.ended
    leader.has_quorum = True
    leader.live(ELECTION)
    assert not leader.ended
    leader.live(20)
    assert 7 in leader.ended


def test_e4_an_overdue_lease_can_still_be_renewed_after_a_process_pause(leader: Leader) -> None:
    leader.grant(*range(1, 5001), ttl=5)
    while not leader.ended:
        leader.live(TICK)
    ended = len(leader.ended)
    leader.pause(3600)
    leader.live(2 * TICK)
    assert len(leader.ended) == ended
    leader.keep_alive(1)
    leader.live(4)
    assert leader.answered == {1: 5}
    assert len(leader.ended) > ended
    assert 1 not in leader.ended


def test_e4_a_lease_granted_after_a_process_pause_expires_on_time(leader: Leader) -> None:
    leader.live(5)
    leader.pause(100)
    leader.grant(7, ttl=3)
    granted = leader.now
    leader.live(10)
    assert 3 <= leader.ended[7] - granted <= 3 + 2 * MAX_DELAY


def test_e4_a_process_pause_does_not_extend_leases_granted_or_renewed_after_it(leader: Leader) -> None:
    leader.grant(7, ttl=5)
    leader.live(2)
    leader.pause(3600)
    leader.keep_alive(7)
    leader.grant(8, ttl=5)
    granted = leader.now
    leader.live(5 + 2 * MAX_DELAY)
    assert 5 <= leader.ended[7] - granted <= 5 + 2 * MAX_DELAY
    assert 5 <= leader.ended[8] - granted <= 5 + 2 * MAX_DELAY


@pytest.mark.parametrize("gap_seconds", [4, 60])
def test_e4_a_lease_renewed_just_before_quorum_returns_is_not_extended_by_the_whole_time_without_quorum(
    leader: Leader, gap_seconds: int
) -> None:
    leader.grant(6, 7, ttl=5)
    leader.live(2)
    leader.has_quorum = False
    leader.live(gap_seconds)
    leader.keep_alive(7)
    leader.grant(8, ttl=5)
    leader.live(2 * TICK)
    leader.has_quorum, gap_end = True, leader.now
    leader.live(gap_seconds + 10)
    for lease, remaining_seconds in ((6, 3), (7, 5), (8, 5)):
        assert ELECTION <= leader.ended[lease] - gap_end - remaining_seconds <= MAX_DELAY + lessor_module.SLOT_SECONDS


def test_e2_a_keep_alive_for_an_expiring_lease_waits_until_the_expiry_is_applied(leader: Leader) -> None:
    leader.grant(7, ttl=2)
    leader.has_log = False
    leader.live(5)
    for _ in range(10):  # The proposals time out and are retried.
        leader.keep_alive(7)
        leader.turn()
        assert leader.answered == {}
        leader.live(1)
        assert leader.answered.pop(7) is None, "the caller must retry"
    assert not leader.ended
    leader.keep_alive(7)
    leader.has_log = True
    leader.live(2 * TICK)
    assert leader.answered == {7: 0}


def test_e7_mass_expiry_is_rate_limited_and_a_lease_with_a_later_deadline_still_expires_on_time(leader: Leader) -> None:
    leader.grant(*range(1, 5001), ttl=5)
    leader.grant(10_000, ttl=7)
    granted = leader.now
    leader.live(5 + 2 + MAX_DELAY)
    assert leader.ended[10_000] - granted <= 7 + MAX_DELAY
    assert len(leader.ended) < 5001
    leader.keep_alive(1)
    leader.turn()
    assert leader.answered == {1: 5}, "a lease can be renewed until its expiry is proposed"
    leader.live(4)
    assert len(leader.ended) == 5000
    first, last = min(leader.ended.values()), max(leader.ended.values())
    assert last - first >= 5000 / EXPIRIES_PER_SECOND - 1


@pytest.mark.slow
def test_e6_the_remaining_ttl_of_a_long_lease_survives_a_leader_change(leader: Leader) -> None:
    leader.grant(7, 8, ttl=3600)
    leader.live(2000)
    assert leader.store.leases.remaining[7] <= 3600 - 2000 + max(CHECKPOINT_SECONDS, 3600 // 8) + 10
    leader.keep_alive(8)
    assert leader.answered == {}, "until the checkpoint is cleared, a new leader would expire the lease early"
    leader.live(TICK)
    assert leader.answered == {8: 3600}
    assert 8 not in leader.store.leases.remaining
    kept = leader.now - TICK
    leader.elect()
    elected = leader.now
    leader.live(3600 - 2000 + max(CHECKPOINT_SECONDS, 3600 // 8) + 10 + MAX_DELAY)
    assert leader.ended[7] - 1000 >= 3600
    assert 8 not in leader.ended
    leader.live(4000)
    assert leader.ended[8] - kept >= 3600
    assert leader.ended[8] - elected <= 3600 + MAX_DELAY


@pytest.mark.slow
def test_e6_a_new_leader_uses_the_last_ttl_checkpoint_in_the_log(leader: Leader) -> None:
    """The member is elected before it has applied the previous leader's last checkpoint."""
    leader.grant(7, ttl=3600)
    leader.live(3000)
    assert leader.store.leases.remaining[7] < 1200
    leader.core.term += 2
    elected = leader.now
    leader.live(1)
    store, kept_alive = leader.store, LEADER_STAMP.pack(2, leader.store.applied_index) + CHECKPOINT.pack(7, 0)
    store.apply(store.applied_index + 1, 2, Batch(9, 1, bytes((commands.LEASE_CHECKPOINT,)), [kept_alive]))
    leader.elect(0)
    leader.live(4000)
    assert leader.ended[7] - elected >= 3600


def test_leases_are_listed_in_order_of_expiry(leader: Leader) -> None:
    for lease, ttl in ((1, 30), (2, 10), (3, 20), (4, 20)):
        leader.grant(lease, ttl=ttl)
    assert leader.lessor.by_expiry(leader.now) == [2, 3, 4, 1]
    leader.live(1)
    assert leader.lessor.by_expiry(leader.now) == [2, 3, 4, 1]
    assert leader.lessor.remaining_ttl(2, leader.now) in (8, 9)
    leader.keep_alive(2)
    leader.apply((commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=4)))
    assert leader.lessor.by_expiry(leader.now) == [2, 3, 1]


def test_a_reused_lease_id_expires_after_its_new_ttl(leader: Leader) -> None:
    for ttl in (3600, 3):
        grant = rpc_pb2.LeaseGrantRequest(ID=7, TTL=ttl)
        leader.apply((commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=7)), (commands.LEASE_GRANT_WITH_ID, grant))
        leader.live(1)
    leader.ended.clear()
    leader.live(5)
    assert 7 in leader.ended


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_e1_no_lease_expires_early_under_random_faults(tmp_path: Path, seed: int) -> None:
    """The faults are process pauses, quorum loss, leader changes and log stalls."""
    leader, rng = Leader(tmp_path), random.Random(seed)
    ttls = {lease: rng.choice((2, 3, 5, 20)) for lease in range(1, 30)}
    sent: dict[int, float] = {}
    for lease, ttl in ttls.items():
        leader.grant(lease, ttl=ttl)
        sent[lease] = leader.now
    asked: dict[int, float] = {}
    for _ in range(150):
        happens = rng.random()
        leader.has_quorum = rng.random() < 0.9
        leader.has_log = rng.random() < 0.9
        if happens < 0.1:
            leader.pause(rng.choice((0.5, 2.0, 30.0)))
        elif happens < 0.2 or (happens < 0.6 and not leader.core.is_leader):
            leader.elect(rng.choice((1, 2)))
        elif happens < 0.25:
            leader.core.is_leader = False
        for lease in rng.sample(sorted(ttls), 5):
            if lease not in asked:
                asked[lease] = leader.now
                leader.keep_alive(lease)
        leader.live(rng.choice((0.1, 0.5, 1.0)))
        for lease, seconds in leader.answered.items():
            if seconds:
                assert lease not in leader.ended
                sent[lease] = asked[lease]
            elif seconds == 0:
                assert lease in leader.ended
            asked.pop(lease, None)
        leader.answered.clear()
    for lease, ended in leader.ended.items():
        assert ended - sent[lease] >= ttls[lease], (lease, ttls[lease])
    leader.store.close(commit=False)


def test_no_read_index_is_requested_without_leases(leader: Leader) -> None:
    leader.has_quorum = False
    leader.live(5)
    assert not leader.reads.waiting
    assert TIMEOUT.grpc_code == 14


def test_a_reused_lease_id_reports_its_new_ttl_immediately(leader: Leader) -> None:
    leader.grant(1, ttl=50)
    leader.live(1)
    leader.apply((commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1)))
    leader.grant(1, ttl=5000)
    assert leader.lessor.remaining_ttl(1, leader.now) in (4999, 5000)


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=7).SerializeToString()),
        (commands.LEASE_GRANT_WITH_ID, rpc_pb2.LeaseGrantRequest(ID=7, TTL=5).SerializeToString()),
        (commands.LEASE_EXPIRE, LEADER_STAMP.pack(1, 1) + SIGNED_LEASE_ID.pack(7)),
        (commands.LEASE_CHECKPOINT, LEADER_STAMP.pack(1, 1) + CHECKPOINT.pack(9, 1) + CHECKPOINT.pack(7, 1)),
    ],
    ids=["revoke", "grant", "expire", "checkpoint"],
)
def test_e5_a_keep_alive_waits_only_for_the_read_index_and_unapplied_entries_that_affect_its_lease(
    leader: Leader, kind: int, payload: bytes
) -> None:
    leader.grant(7, 8)
    index = leader.store.applied_index + 1
    unapplied = [(Entry(1, index, EntryType.NORMAL, commands.encode_batch(9, 1, [kind], [payload])), 0.0)]
    other_reads: list[Any] = []

    def confirm(read_index: int) -> None:
        context = leader.reads.next_attempt(leader.now, True)
        assert context is not None
        leader.reads.confirmed(context, read_index, leader.now)
        leader.lessor.renew_ahead_of(unapplied)

    leader.keep_alive(7)
    leader.keep_alive(8)
    leader.reads.add(other_reads.append, leader.now)
    leader.lessor.renew_ahead_of(unapplied)
    assert not leader.answered, "the quorum has not confirmed the leader"
    confirm(index)
    assert (leader.answered, other_reads, leader.reads.waiting) == ({8: 10}, [], 2)
    leader.answered.clear()
    leader.keep_alive(8)
    confirm(index + 1)
    assert not leader.answered, "a committed entry is unknown"
    leader.reads.serve(index + 1)
    assert (leader.answered.keys(), other_reads, leader.reads.waiting) == ({7, 8}, [None], 0)


def confirm_without_applying(leader: Leader, read_index: int) -> None:
    context = leader.reads.next_attempt(leader.now, True)
    assert context is not None
    leader.reads.confirmed(context, read_index, leader.now)


def unapplied_revocations(leader: Leader, *leases: int) -> list[tuple[Entry, float]]:
    """Returns one committed entry for each lease."""
    payloads = [rpc_pb2.LeaseRevokeRequest(ID=lease).SerializeToString() for lease in leases]
    return [
        (Entry(1, index, EntryType.NORMAL, commands.encode_batch(9, index, [commands.LEASE_REVOKE], [payload])), 0.0)
        for index, payload in enumerate(payloads, start=leader.store.applied_index + 1)
    ]


def test_a_keep_alive_does_not_wait_for_other_leases_in_its_batch(leader: Leader) -> None:
    leader.grant(7, 8)
    leader.grant(9, ttl=10 * CHECKPOINT_SECONDS)
    leader.store.leases.remaining[9] = CHECKPOINT_SECONDS
    unapplied = unapplied_revocations(leader, 7)
    leader.keep_alive(7, 8, 9, 404)
    confirm_without_applying(leader, unapplied[-1][0].index)
    leader.lessor.renew_ahead_of(unapplied)
    assert leader.answered == {7: lessor_module.UNDECIDED, 8: 10, 9: lessor_module.UNDECIDED, 404: 0}
    leader.turn()
    assert not leader.store.leases.remaining, "the checkpoint is cleared for the retry"


def test_a_keep_alive_does_not_wait_for_many_unapplied_revocations_of_other_leases(leader: Leader) -> None:
    leader.grant(7, 8)
    unapplied = unapplied_revocations(leader, *range(100, 100 + lessor_module.SEARCHED_ITEMS_PER_TICK), 7)
    leader.keep_alive(7)
    leader.keep_alive(8)
    confirm_without_applying(leader, unapplied[-1][0].index)
    leader.lessor.renew_ahead_of(unapplied)
    assert not leader.answered, "some entries are not searched yet"
    for _ in range(3):
        leader.lessor.renew_ahead_of(unapplied)
    assert leader.answered == {8: 10}
