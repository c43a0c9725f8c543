"""The Lock and Election APIs on real members, called through the leader and through a follower."""

from __future__ import annotations

import itertools
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import (
    election_pb2,
    election_pb2_grpc,
    kv_pb2,
    lock_pb2,
    lock_pb2_grpc,
    rpc_pb2,
    rpc_pb2_grpc,
)

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster

pytestmark = pytest.mark.slow

TIMEOUT_SECONDS = 60
UNKNOWN, CANCELLED, UNAVAILABLE = grpc.StatusCode.UNKNOWN, grpc.StatusCode.CANCELLED, grpc.StatusCode.UNAVAILABLE
SESSION_EXPIRED = UNKNOWN, "mutex: session is expired"
NOT_LEADER = UNKNOWN, "election: not leader"
_names = (b"name-%d" % number for number in itertools.count())


class Client:
    """A client of one member. Calls that may block return futures."""

    def __init__(self, member: NodeProcess) -> None:
        self.channel = channel(member.endpoint)
        self.kv = rpc_pb2_grpc.KVStub(self.channel)
        self.leases = rpc_pb2_grpc.LeaseStub(self.channel)
        self.locks = lock_pb2_grpc.LockStub(self.channel)
        self.elections = election_pb2_grpc.ElectionStub(self.channel)

    def grant(self, ttl: int = 600) -> int:
        return int(self.leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=ttl), timeout=20).ID)

    def revoke(self, lease: int) -> None:
        self.leases.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease), timeout=20)

    def lock(self, name: bytes, lease: int = 0) -> Any:
        return self.locks.Lock.future(lock_pb2.LockRequest(name=name, lease=lease), timeout=TIMEOUT_SECONDS)

    def unlock(self, key: bytes) -> Any:
        return self.locks.Unlock(lock_pb2.UnlockRequest(key=key), timeout=20)

    def campaign(self, name: bytes, lease: int, value: bytes) -> Any:
        request = election_pb2.CampaignRequest(name=name, lease=lease, value=value)
        return self.elections.Campaign.future(request, timeout=TIMEOUT_SECONDS)

    def proclaim(self, leader: Any, value: bytes) -> Any:
        return self.elections.Proclaim(election_pb2.ProclaimRequest(leader=leader, value=value), timeout=20)

    def resign(self, leader: Any) -> Any:
        return self.elections.Resign(election_pb2.ResignRequest(leader=leader), timeout=20)

    def leader(self, name: bytes) -> Any:
        return self.elections.Leader(election_pb2.LeaderRequest(name=name), timeout=20)

    def observe(self, name: bytes) -> Any:
        return self.elections.Observe(election_pb2.LeaderRequest(name=name), timeout=TIMEOUT_SECONDS)

    def line(self, name: bytes) -> list[bytes]:
        """Returns the keys of the holder and the waiters in queue order."""
        sort = {"sort_target": rpc_pb2.RangeRequest.CREATE, "sort_order": rpc_pb2.RangeRequest.ASCEND}
        request = rpc_pb2.RangeRequest(key=name + b"/", range_end=name + b"0", **sort)
        return [one.key for one in self.kv.Range(request, timeout=20).kvs]

    def wait_for_line(self, name: bytes, *keys: bytes) -> None:
        wait_until(f"line of {keys!r}", lambda: self.line(name) == list(keys))


def key_of(name: bytes, lease: int) -> bytes:
    return b"%s/%x" % (name, lease)


def refusal(call: Any) -> tuple[grpc.StatusCode, str]:
    """Asserts that a call fails, and returns its code and message."""
    with pytest.raises((grpc.RpcError, grpc.FutureCancelledError)) as caught:
        call.result() if hasattr(call, "result") else call()
    error: Any = caught.value
    return error.code(), error.details()


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("locks"), 3, "adr") as made:
        yield made


@pytest.fixture(params=["leader", "follower"])
def client(three: Cluster, request: pytest.FixtureRequest) -> Iterator[Client]:
    leader = three.leader()
    made = Client(leader if request.param == "leader" else next(one for one in three.members if one is not leader))
    yield made
    made.channel.close()


@pytest.fixture
def name() -> bytes:
    return next(_names)


# -- locks -------------------------------------------------------------------------------------------------------------


def test_a_lock_is_granted_in_order_of_arrival(client: Client, name: bytes) -> None:
    leases = [client.grant() for _ in range(4)]
    keys = [key_of(name, lease) for lease in leases]
    first = client.lock(name, leases[0]).result()
    assert first.key == keys[0]
    there = client.kv.Range(rpc_pb2.RangeRequest(key=first.key)).kvs[0]
    assert (there.create_revision, there.lease, there.value) == (first.header.revision, leases[0], b"")
    calls = []
    for at, lease in enumerate(leases[1:], 1):
        calls.append(client.lock(name, lease))
        client.wait_for_line(name, *keys[: at + 1])
    for at, call in enumerate(calls):
        assert not any(one.done() for one in calls[at:])
        unlocked = client.unlock(keys[at])
        got = call.result()
        assert got.key == keys[at + 1] and got.header.revision >= unlocked.header.revision
    assert client.unlock(b"no such key").header.revision == client.unlock(keys[-1]).header.revision - 1


def test_locking_again_with_the_same_lease_succeeds_immediately(client: Client, name: bytes) -> None:
    lease = client.grant()
    first = client.lock(name, lease).result()
    assert client.lock(name, lease).result() == first
    assert client.line(name) == [first.key]


def test_a_lock_without_a_lease_gets_a_60_second_lease(client: Client, name: bytes) -> None:
    key = client.lock(name).result().key
    lease = int(key.removeprefix(name + b"/"), 16)
    left = client.leases.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
    assert (left.grantedTTL, list(left.keys)) == (60, [key])
    client.revoke(lease)


def test_a_cancelled_waiter_leaves_the_lock_queue(client: Client, name: bytes) -> None:
    leases = [client.grant() for _ in range(3)]
    keys = [key_of(name, lease) for lease in leases]
    client.lock(name, leases[0]).result()
    cancelled = client.lock(name, leases[1])
    client.wait_for_line(name, *keys[:2])
    last = client.lock(name, leases[2])
    client.wait_for_line(name, *keys)
    cancelled.cancel()
    client.wait_for_line(name, keys[0], keys[2])
    assert not last.done()
    client.unlock(keys[0])
    assert last.result().key == keys[2]


def test_a_cancelled_waiter_can_retry_with_the_same_lease(client: Client, name: bytes) -> None:
    holder, waiter = client.grant(), client.grant()
    held = client.lock(name, holder).result()
    call = client.lock(name, waiter)
    for _ in range(40):
        client.wait_for_line(name, held.key, key_of(name, waiter))
        call.cancel()
        call = client.lock(name, waiter)
    client.wait_for_line(name, held.key, key_of(name, waiter))
    client.unlock(held.key)
    assert call.result().key == key_of(name, waiter)
    candidate = client.campaign(name, holder, b"x")
    for _ in range(40):
        client.wait_for_line(name, key_of(name, waiter), key_of(name, holder))
        candidate.cancel()
        candidate = client.campaign(name, holder, b"x")
    client.unlock(key_of(name, waiter))
    assert candidate.result().leader.key == key_of(name, holder)


def test_revoking_a_lease_fails_its_pending_lock_call_or_releases_its_lock(client: Client, name: bytes) -> None:
    holder, waiter, last = (client.grant() for _ in range(3))
    client.lock(name, holder).result()
    ended = client.lock(name, waiter)
    client.wait_for_line(name, key_of(name, holder), key_of(name, waiter))
    next_ = client.lock(name, last)
    client.wait_for_line(name, *(key_of(name, lease) for lease in (holder, waiter, last)))
    client.revoke(waiter)
    assert refusal(ended) == SESSION_EXPIRED
    assert not next_.done(), "the first client still holds the lock"
    client.revoke(holder)
    assert next_.result().key == key_of(name, last)


def test_lock_errors_match_etcd(client: Client, name: bytes) -> None:
    assert refusal(client.lock(name, 99)) == (UNKNOWN, "etcdserver: requested lease not found")
    assert refusal(lambda: client.unlock(b"")) == (UNKNOWN, "etcdserver: key is not provided")
    assert client.line(name) == []


# -- elections ---------------------------------------------------------------------------------------------------------


def test_an_election_leader_can_proclaim_and_its_resignation_elects_the_next_candidate(
    client: Client, name: bytes
) -> None:
    ann, bob = client.grant(), client.grant()
    assert refusal(lambda: client.leader(name)) == (UNKNOWN, "election: no leader")
    won = client.campaign(name, ann, b"ann").result()
    leader = won.leader
    assert leader == election_pb2.LeaderKey(name=name, key=key_of(name, ann), rev=won.header.revision, lease=ann)
    waits = client.campaign(name, bob, b"bob")
    client.wait_for_line(name, leader.key, key_of(name, bob))
    said = client.proclaim(leader, b"ann again").header.revision
    assert client.leader(name).kv == kv_pb2.KeyValue(
        key=leader.key, value=b"ann again", create_revision=leader.rev, mod_revision=said, version=2, lease=ann
    )
    assert client.campaign(name, ann, b"ann, too").result().leader == leader, "a second campaign updates the value"
    assert client.leader(name).kv.value == b"ann, too"
    assert not waits.done()
    client.resign(leader)
    assert waits.result().leader.key == client.leader(name).kv.key == key_of(name, bob)
    assert client.leader(name).kv.value == b"bob"
    assert refusal(lambda: client.proclaim(leader, b"too late")) == NOT_LEADER
    client.resign(leader)
    assert client.leader(name).kv.value == b"bob", "the resignation of a former leader changes nothing"


def test_a_campaign_fails_if_its_lease_is_revoked(client: Client, name: bytes) -> None:
    ann, bob = client.grant(), client.grant()
    client.campaign(name, ann, b"ann").result()
    waits = client.campaign(name, bob, b"bob")
    client.wait_for_line(name, key_of(name, ann), key_of(name, bob))
    client.revoke(bob)
    assert refusal(waits) == NOT_LEADER


def test_election_errors_match_etcd(client: Client, name: bytes) -> None:
    no_field = UNKNOWN, '"leader" field must be provided'
    assert refusal(lambda: client.proclaim(None, b"x")) == refusal(lambda: client.resign(None)) == no_field
    unheld = election_pb2.LeaderKey(name=name, key=name, rev=5, lease=client.grant())
    assert refusal(lambda: client.proclaim(unheld, b"x")) == NOT_LEADER
    missing = UNKNOWN, "etcdserver: requested lease not found"
    assert refusal(client.campaign(name, 99, b"x")) == missing


def test_observers_receive_every_leader_and_proclamation(client: Client, name: bytes) -> None:
    ann, bob = client.grant(), client.grant()
    early = client.observe(name)
    won = client.campaign(name, ann, b"0").result()
    first = next(early)
    assert (first.kv.value, first.kv.create_revision, first.header.revision) == (b"0", won.leader.rev, won.leader.rev)
    waits = client.campaign(name, bob, b"bob")
    client.wait_for_line(name, won.leader.key, key_of(name, bob))
    for number in range(1, 50):
        client.proclaim(won.leader, b"%d" % number)
    assert [next(early).kv.value for _ in range(1, 50)] == [b"%d" % number for number in range(1, 50)]
    late = client.observe(name)
    assert next(late).kv.value == b"49", "the first response names the current leader"
    client.resign(won.leader)
    assert next(early).kv.value == next(late).kv.value == b"bob"
    client.resign(waits.result().leader)
    client.campaign(name, ann, b"back").result()
    assert next(early).kv.value == next(late).kv.value == b"back"
    early.cancel()
    late.cancel()


def test_a_slow_observer_misses_no_proclamation(client: Client, name: bytes) -> None:
    leader = client.campaign(name, client.grant(), b"").result().leader
    slow = client.observe(name)
    assert next(slow).kv.value == b""
    for number in range(20):
        client.proclaim(leader, b"%d" % number * 500_000)
    assert [next(slow).kv.value[:2] for _ in range(20)] == [(b"%d" % number * 2)[:2] for number in range(20)]
    slow.cancel()
    client.resign(leader)


@pytest.mark.parametrize("messages", [[], [b"\xff"]])
def test_a_missing_or_malformed_observe_request_is_rejected(client: Client, messages: list[bytes]) -> None:
    observe = client.channel.stream_stream("/v3electionpb.Election/Observe", lambda raw: raw, lambda raw: raw)
    refused = refusal(lambda: list(observe(iter(messages), timeout=20)))
    assert refused == (grpc.StatusCode.INTERNAL, "grpc: error unmarshalling request")


# -- member failures ---------------------------------------------------------------------------------------------------


def test_a_lock_waiter_survives_a_leader_failure_and_a_lost_quorum(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "adr") as made:
        leader = made.leader()
        ours, other = (one for one in made.members if one is not leader)
        client, name = Client(ours), b"job"
        leases = [client.grant() for _ in range(3)]
        keys = [key_of(name, lease) for lease in leases]
        client.lock(name, leases[0]).result()
        waits = client.lock(name, leases[1])
        client.wait_for_line(name, *keys[:2])
        cancelled = client.lock(name, leases[2])
        client.wait_for_line(name, *keys)
        observer = client.observe(name)
        assert next(observer).kv.key == keys[0]
        leader.kill()
        cancelled.cancel()
        client.wait_for_line(name, *keys[:2])
        assert not waits.done()
        other.signal(signal.SIGSTOP)
        time.sleep(9)  # longer than any request may take
        assert not waits.done()
        other.signal(signal.SIGCONT)

        def unlocked() -> bool:
            try:
                return bool(client.unlock(keys[0]).header.revision)
            except grpc.RpcError:
                return False

        wait_until("leader", unlocked)
        assert waits.result().key == next(observer).kv.key == keys[1]


def test_a_waiter_keeps_its_queue_position_when_its_member_shuts_down(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "adr") as made:
        stopping, staying = (Client(one) for one in made.members[:2])
        leases = [staying.grant() for _ in range(3)]
        keys = [key_of(b"job", lease) for lease in leases]
        staying.lock(b"job", leases[0]).result()
        cut_off = stopping.lock(b"job", leases[1])
        staying.wait_for_line(b"job", *keys[:2])
        last = staying.lock(b"job", leases[2])
        staying.wait_for_line(b"job", *keys)
        assert made.members[0].stop() == 0
        assert refusal(cut_off) == (UNAVAILABLE, "etcdserver: server stopped")
        again = staying.lock(b"job", leases[1])
        staying.unlock(keys[0])
        assert again.result().key == keys[1]
        assert not last.done()


@pytest.mark.parametrize("kind", ["lock", "campaign"])
def test_a_delayed_cancellation_of_a_lock_call_does_not_release_the_lock_acquired_by_a_retry(
    three: Cluster, name: bytes, kind: str
) -> None:
    leader = three.leader()
    stalled = next(one for one in three.members if one is not leader)
    here, there = Client(leader), Client(stalled)
    holder, waiter, rival = (here.grant() for _ in range(3))

    def acquire(client: Client, lease: int) -> Any:
        return client.lock(name, lease) if kind == "lock" else client.campaign(name, lease, b"v")

    acquire(here, holder).result()
    first = acquire(there, waiter)
    there.wait_for_line(name, key_of(name, holder), key_of(name, waiter))
    last = acquire(here, rival)
    there.wait_for_line(name, key_of(name, holder), key_of(name, waiter), key_of(name, rival))
    assert stalled.process is not None
    stalled.process.send_signal(signal.SIGSTOP)
    try:
        first.cancel()
        repeated = acquire(here, waiter)
        here.revoke(holder)
        repeated.result()
    finally:
        stalled.process.send_signal(signal.SIGCONT)
    for _ in range(3):  # The member proposes in order, so its clean-up is applied before these writes.
        there.kv.Put(rpc_pb2.PutRequest(key=b"barrier"), timeout=20)
    assert here.line(name) == [key_of(name, waiter), key_of(name, rival)]
    assert not last.done()
    here.revoke(rival)
