"""A member keeps its leadership and serves keep-alives and serializable reads during requests over very many keys."""

from __future__ import annotations

import io
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from raftkv_node.api.errors import TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.member import member as member_module
from raftkv_node.server.services.leases import LeaseService
from raftkv_node.server.space.meter import Meter
from raftkv_node.store.budget import SLICE_KEYS

from tests.support.adr.faults import FaultyDisk
from tests.support.polling import wait_until
from tests.support.server.containers import ContainerMember, limited_cluster
from tests.support.server.processes import channel
from tests.support.server.single_member import SingleMember

Op, Put, Range, Txn = rpc_pb2.RequestOp, rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.TxnRequest
KEYS = [b"d%05d" % number for number in range(12 * SLICE_KEYS)]
ALL: dict[str, Any] = {"key": b"d", "range_end": b"e"}
LARGE_LEASE, OTHER_LEASE = 7, 8
SORTED_RANGES = Txn(
    success=[
        Op(request_put=Put(key=b"x")),
        *[Op(request_range=Range(**ALL, sort_target=Range.MOD, sort_order=Range.DESCEND, limit=1))] * 30,
    ]
)


class Server:
    """A single member that holds `KEYS`. Each turn applies one slice, and worker jobs run only when the test says."""

    def __init__(self, lone: SingleMember, monkeypatch: pytest.MonkeyPatch) -> None:
        self.lone, self.member, self.answers = lone, lone.member, lone.engine.answers
        self.jobs: list[Callable[[], None]] = []
        monkeypatch.setattr(Meter, "tick", lambda *_: None)  # Its job would be counted with the requests' jobs.
        monkeypatch.setattr(lone.workers, "submit", self.jobs.append)
        monkeypatch.setattr(lone.frontend.scheduler.jobs, "_submit", self.jobs.append)
        lone.engine.answers_queued_bytes = lambda: 0
        for lease in (LARGE_LEASE, OTHER_LEASE):
            self.wait_for(self.call(Method.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600)))
        self.wait_for([self.call(Method.PUT, Put(key=key, lease=LARGE_LEASE)) for key in KEYS][-1])
        monkeypatch.setattr(member_module, "APPLY_BUDGET_SECONDS", 0.0)

    def call(self, method: int, request: Any) -> int:
        self.lone.calls += 1
        self.lone.keys.handle(Calls(method, [self.lone.calls], [request.SerializeToString()], self.lone.now))
        return self.lone.calls

    def turn(self) -> None:
        self.lone.frontend.advance(self.lone.now)
        self.lone.answers.flush()

    def tick(self, seconds: float = 0.1) -> None:
        self.lone.now += seconds
        self.lone.frontend.tick(self.lone.now)

    def work(self) -> None:
        while self.jobs:
            self.jobs.pop(0)()
        while self.lone.workers.done:
            self.lone.workers.done.popleft()()

    def wait_for(self, call_id: int) -> bytes:
        for _ in range(1000):
            if call_id in self.answers:
                return bytes(self.answers[call_id])
            self.turn()
        raise AssertionError(f"call {call_id} was not answered: {self.lone.engine.errors}")


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    lone = SingleMember(tmp_path, FaultyDisk(), io.StringIO())
    yield Server(lone, monkeypatch)
    lone.close()


@pytest.mark.slow
@pytest.mark.interpreted("replaces the time budget")
def test_keep_alives_and_serializable_reads_continue_while_a_lease_with_many_keys_is_revoked(server: Server) -> None:
    revoked = server.call(Method.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=LARGE_LEASE))
    while not server.member.store.paused:
        server.turn()
    later_put = server.call(Method.PUT, Put(key=b"later"))
    later_read = server.call(Method.RANGE, Range(**ALL, count_only=True))
    large: list[Any] = []
    other: list[Any] = []
    server.member.lessor.renew([LARGE_LEASE], server.lone.now, large.append)
    for turns in range(1, len(KEYS) // SLICE_KEYS - 1):
        server.member.lessor.renew([OTHER_LEASE], server.lone.now, other.append)
        count = server.call(Method.RANGE, Range(**ALL, count_only=True, serializable=True))
        server.turn()
        server.work()
        server.tick()
        assert rpc_pb2.RangeResponse.FromString(server.answers[count]).count == len(KEYS)
        assert (other, large) == ([[600]] * turns, [])
        assert server.answers.keys().isdisjoint((revoked, later_put, later_read))
    assert rpc_pb2.RangeResponse.FromString(server.wait_for(later_read)).count == 0
    server.wait_for(later_put)
    assert revoked in server.answers and large == [[0]]


@pytest.mark.slow
@pytest.mark.interpreted("replaces the time budget")
def test_later_writes_do_not_wait_for_the_range_reads_of_an_earlier_transaction(server: Server) -> None:
    txn = server.call(Method.TXN, SORTED_RANGES)
    server.wait_for(server.call(Method.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(**ALL)))
    assert txn not in server.answers and len(server.jobs) == 1
    server.work()
    responses = rpc_pb2.TxnResponse.FromString(server.answers[txn]).responses[1:]
    assert [(op.response_range.kvs[0].key, op.response_range.count) for op in responses] == [(KEYS[-1], len(KEYS))] * 30
    assert not server.member.store._pins


@pytest.mark.interpreted("replaces the time budget")
def test_an_applied_write_returns_a_timeout_if_no_worker_can_build_its_response(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server.lone.frontend.scheduler.clients, "admits", lambda *_: False)
    txn = server.call(Method.TXN, SORTED_RANGES)
    server.wait_for(server.call(Method.PUT, Put(key=b"later")))
    assert server.lone.engine.errors == {txn: TIMEOUT.message}
    assert not server.member.store._pins


@pytest.mark.interpreted("replaces the time budget")
def test_a_partly_applied_range_deletion_completes_despite_a_timeout_and_a_full_backend_commit_queue(
    server: Server,
) -> None:
    store = server.member.store
    deleted = server.call(Method.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(**ALL, prev_kv=True))
    while not store.paused:
        server.turn()
    store.buffer_limit_bytes = 0
    server.tick(2 * server.lone.config.request_timeout_seconds)
    for _ in range(len(KEYS) // SLICE_KEYS + 1):
        server.turn()
    assert (store.paused, store.keys_total, server.jobs) == (False, 0, [])
    assert server.lone.engine.errors == {deleted: TIMEOUT.message} and deleted not in server.answers


@pytest.mark.interpreted("replaces the time budget")
def test_lease_time_to_live_calls_that_list_many_keys_run_one_at_a_time_on_a_worker_thread(server: Server) -> None:
    service = LeaseService(server.lone.config, server.member, server.lone.workers)
    responses: list[bytes] = []
    call: Any = SimpleNamespace(ok=responses.append, error=pytest.fail, forwarded=False, user="")
    for _ in range(3):
        service._lease_time_to_live(call, rpc_pb2.LeaseTimeToLiveRequest(ID=LARGE_LEASE, keys=True), server.lone.now)
    for answered in range(3):
        server.turn()
        assert (len(responses), len(server.jobs)) == (answered, 1)
        server.work()
    parsed = map(rpc_pb2.LeaseTimeToLiveResponse.FromString, responses)
    assert [(response.grantedTTL, list(response.keys)) for response in parsed] == [(600, KEYS)] * 3


class LongRequests:
    """Sends each kind of long request to one member."""

    KEYS = tuple(b"d%06d" % number for number in range(100_000))
    TIMEOUT_SECONDS = 600

    def __init__(self, connection: grpc.Channel) -> None:
        self.kv, self.leases = rpc_pb2_grpc.KVStub(connection), rpc_pb2_grpc.LeaseStub(connection)

    def call(self, method: Any, request: Any) -> Any:
        """Returns the response, or None if the member's request timeout has expired. A write is then still applied."""
        try:
            return method(request, timeout=self.TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            if not error.details().startswith(TIMEOUT.message):
                raise
        return None

    def count(self, **fields: Any) -> int:
        """Returns the number of keys in a range once all earlier writes are applied."""
        responses: list[Any] = []

        def is_answered() -> bool:
            responses[:] = [self.call(self.kv.Range, Range(**fields, count_only=True))]
            return responses[0] is not None

        wait_until("a linearizable read", is_answered, self.TIMEOUT_SECONDS)
        return int(responses[0].count)

    def fill(self) -> None:
        for first in range(0, len(self.KEYS), 125):
            puts = [
                Op(request_put=Put(key=key, value=key, lease=LARGE_LEASE)) for key in self.KEYS[first : first + 125]
            ]
            self.call(self.kv.Txn, Txn(success=puts))
        assert self.count(**ALL) == len(self.KEYS)

    def read(self) -> None:
        assert self.call(self.kv.Txn, SORTED_RANGES).responses[-1].response_range.kvs[0].key in self.KEYS[-125:]
        with_keys = rpc_pb2.LeaseTimeToLiveRequest(ID=LARGE_LEASE, keys=True)
        assert tuple(self.call(self.leases.LeaseTimeToLive, with_keys).keys) == self.KEYS
        streams = [self.kv.RangeStream(Range(**ALL, limit=2000), timeout=self.TIMEOUT_SECONDS) for _ in range(200)]
        assert [sum(len(piece.range_response.kvs) for piece in stream) for stream in streams] == [2000] * 200

    def write(self) -> None:
        compare = rpc_pb2.Compare(**ALL, target=rpc_pb2.Compare.VALUE, result=rpc_pb2.Compare.NOT_EQUAL)
        self.call(self.kv.Txn, Txn(compare=[compare] * 3, success=[Op(request_put=Put(key=b"compared"))]))
        assert self.count(key=b"compared") == 1
        self.call(self.kv.Txn, Txn(success=[Op(request_delete_range=rpc_pb2.DeleteRangeRequest(**ALL, prev_kv=True))]))
        assert self.count(**ALL) == 0
        self.fill()
        self.call(self.leases.LeaseRevoke, rpc_pb2.LeaseRevokeRequest(ID=LARGE_LEASE))
        assert self.count(**ALL) == 0
        revision = self.call(self.kv.Put, Put(key=b"x")).header.revision
        self.call(self.kv.Compact, rpc_pb2.CompactionRequest(revision=revision, physical=True))


@pytest.mark.long
def test_requests_spanning_100_000_keys_cause_no_election_or_lease_expiry_on_half_a_cpu(tmp_path: Path) -> None:
    done = threading.Event()
    ttls: list[int] = []

    def keep_alives() -> Iterator[rpc_pb2.LeaseKeepAliveRequest]:
        while not done.wait(0.2):
            yield rpc_pb2.LeaseKeepAliveRequest(ID=OTHER_LEASE)

    with limited_cluster(tmp_path, 3, "--cpus=0.5") as running, ExitStack() as stack:
        leader = running.leader()
        follower = next(member for member in running.members if member is not leader)
        client = LongRequests(stack.enter_context(channel(leader.endpoint, ("grpc.max_receive_message_length", -1))))
        other = LongRequests(stack.enter_context(channel(follower.endpoint)))
        client.call(client.leases.LeaseGrant, rpc_pb2.LeaseGrantRequest(ID=LARGE_LEASE, TTL=3600))
        client.fill()
        term = other.call(other.leases.LeaseGrant, rpc_pb2.LeaseGrantRequest(ID=OTHER_LEASE, TTL=3)).header.raft_term
        stream = other.leases.LeaseKeepAlive(keep_alives())
        reader = threading.Thread(target=lambda: ttls.extend(response.TTL for response in stream))
        reader.start()
        try:
            client.read()
            client.write()
            assert stream.is_active(), "the keep-alive stream has timed out"
        finally:
            done.set()
            reader.join()
        assert set(ttls) == {3}
        assert other.count(**ALL) == 0
        assert other.call(other.kv.Range, Range(key=b"x")).header.raft_term == term
        assert isinstance(leader, ContainerMember) and leader.throttled_periods()
