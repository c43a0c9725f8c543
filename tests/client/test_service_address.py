"""A client with default settings and one address, behind which a Service still lists a dead member."""

import signal
import time
from contextlib import ExitStack, closing, contextmanager

import grpc
import pytest
from raftkv_client import Client, DeadlineExceeded, Put

from tests.support.client.clusters import endpoints
from tests.support.client.fake_member import FakeMember
from tests.support.client.service import Service
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow
TTL = 10
WRONG_ROUTES = 5
"""New connections in a row that reach the dead member."""


@contextmanager
def lost(member, services, fault):
    """Freezes a member. With the fault `silent`, its host does not even deliver data."""
    for service in services if fault == "silent" else ():
        service.silent.add(member.endpoint)
    member.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        member.signal(signal.SIGCONT)


@pytest.mark.parametrize(("role", "fault"), [("leader", "silent"), ("follower", "frozen")])
def test_leases_and_locks_survive_the_loss_of_the_connected_member(three, aio_client, role, fault):
    three.wait_healthy()
    leader = three.leader()
    victim = leader if role == "leader" else next(member for member in three.members if member is not leader)
    survivor = next(endpoint for endpoint in endpoints(three) if endpoint != victim.endpoint)
    with ExitStack() as stack:
        services = [stack.enter_context(closing(Service(victim.endpoint))) for _ in range(2)]
        holders = []
        for kind, service in zip((Client, aio_client), services, strict=True):
            client = stack.enter_context(kind(service.endpoint))
            lease, lock = stack.enter_context(client.lease()), stack.enter_context(client.lock(service.endpoint))
            holders.append((client, lease, lock))
            assert lease.ttl == TTL and service.accepted == 1
            service.default = survivor
            service.routes.extend([victim.endpoint] * WRONG_ROUTES)
        with lost(victim, services, fault):
            time.sleep(TTL + 1)
            for (client, lease, lock), service in zip(holders, services, strict=True):
                assert not lease.lost.is_set() and not lock.lost.is_set()
                assert client.txn([lock.held], [Put("k", "v", lease.id)]).succeeded
                assert not service.routes and list(service.connections.values()) == [survivor]


@pytest.fixture
def service(fake):
    with closing(Service(fake.endpoint)) as made:
        yield made


@pytest.fixture
def other():
    member = FakeMember()
    member.start()
    yield member
    member.stop()


def test_a_write_with_an_unknown_outcome_fails_and_the_next_write_reaches_another_member(connect, fake, other, service):
    with connect(service.endpoint) as client:
        client.get("k")
        service.silent.add(fake.endpoint)
        service.default = other.endpoint
        with pytest.raises(DeadlineExceeded) as raised:
            client.create("k", "v", timeout=1)
        assert raised.value.may_have_happened and not other.calls
        client.create("k", "v")
        assert other.calls == {"Txn": 1}


def test_a_read_leaves_a_member_without_a_leader(connect, fake, other, service):
    with connect(service.endpoint) as client:
        client.get("k")
        fake.failing["Range"] = grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader"
        service.default = other.endpoint
        client.get("k")
        wait_until("one connection", lambda: list(service.connections.values()) == [other.endpoint])


def test_a_slow_member_keeps_its_connection(connect, fake, service):
    with connect(service.endpoint) as client:
        client.get("k")
        (connection,) = service.connections
        fake.hanging = {"Range"}
        with pytest.raises(DeadlineExceeded):
            client.get("k", timeout=1)
        fake.hanging = set()
        client.get("k")
        wait_until("the first connection alone", lambda: list(service.connections) == [connection])


def test_a_client_whose_members_are_all_silent_holds_one_connection_and_recovers(connect, fake, service):
    with connect(service.endpoint) as client:
        client.get("k")
        service.silent.add(fake.endpoint)
        with pytest.raises(DeadlineExceeded):
            client.get("k", timeout=1)
        with pytest.raises(DeadlineExceeded, match="no member responded") as raised:
            client.create("k", "v", timeout=1)
        assert not raised.value.may_have_happened
        wait_until("one connection", lambda: len(service.connections) <= 1)
        service.silent.clear()
        client.get("k")


def test_a_slow_revocation_has_its_whole_timeout(connect, fake):
    """A retry would report that the lease does not exist, although the first attempt has revoked it."""
    fake.hanging = {"LeaseRevoke"}
    with connect(fake.endpoint) as client, pytest.raises(DeadlineExceeded):
        client.revoke(1, timeout=2)
    assert fake.calls["LeaseRevoke"] == 1
