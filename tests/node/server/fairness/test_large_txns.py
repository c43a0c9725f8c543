"""Large transactions are validated over several turns, and clients share that time."""

from __future__ import annotations

import io
from collections import defaultdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from raftkv_node.api import kv
from raftkv_node.api.checked_txn import MAX_INLINE_BYTES
from raftkv_node.api.errors import STOPPED, TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.datadir.identity import load_or_format
from raftkv_node.server.fairness import large_txns
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.large_txns import LARGE_BATCH_BYTES, TURN_SECONDS, LargeTxns
from raftkv_node.server.fairness.queues import CALL_BYTES, Queues
from raftkv_node.server.lifecycle.start import identity_of
from raftkv_node.server.node.node import Node
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, RequestFault
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.errors import DUPLICATE_KEY, REQUEST_CANCELED, TOO_MANY_REQUESTS, EtcdError

from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.server.single_member import Engine
from tests.support.server.users import READWRITE, SECONDS, Client, add_user, enable
from tests.support.storage import durability_variables

REQUEST_BYTES = LARGE_BATCH_BYTES + 1
MAX_WAITING = 20
TIMEOUT_SECONDS = 7.0


class Queue:
    """A queue whose clock advances only while a transaction is dispatched."""

    def __init__(self, clients: Clients, limit_bytes: int = MAX_WAITING * (REQUEST_BYTES + CALL_BYTES)) -> None:
        self.now = 100.0
        self.seconds_of = {"flood": 0.25, "other": TURN_SECONDS / 100}
        self.dispatched: list[int] = []
        self.errors: dict[int, EtcdError] = {}
        self.messages: list[bytes] = []
        self.jobs: list[Any] = []
        config = parse_arguments([], {})
        assert config.request_timeout_seconds == TIMEOUT_SECONDS
        self.queues = Queues(clients)
        jobs = ClientJobs(self.jobs.append, self.queues, lambda: self.now)
        self.txns = LargeTxns(config, jobs, lambda done: done(), self._fail, limit_bytes, lambda: self.now)

    def serve(self) -> float | None:
        self.txns.serve(self._dispatch)
        return self.txns.resume_at if self.txns.queue.length else None

    def _fail(self, call_ids: list[int], error: EtcdError) -> None:
        if error is not REQUEST_CANCELED:
            self.errors.update(dict.fromkeys(call_ids, error))

    def _dispatch(self, txn: Calls) -> None:
        self.messages += txn.messages
        self.dispatched += txn.call_ids
        self.now += self.seconds_of[str(txn.client)]

    def add(self, client: str, call_ids: range) -> None:
        for call_id in call_ids:
            self.txns.admit(Calls(Method.TXN, [call_id], [bytes(REQUEST_BYTES)], self.now, user=client))


@pytest.fixture
def queue(clients: Clients) -> Queue:
    return Queue(clients)


def test_cheap_transactions_are_dispatched_in_one_event_loop_iteration(queue: Queue) -> None:
    queue.add("other", range(10))
    assert (queue.serve(), queue.dispatched) == (None, list(range(10)))


def test_the_next_large_transaction_is_delayed_for_as_long_as_the_previous_one_blocked_the_event_loop(
    queue: Queue,
) -> None:
    queue.add("flood", range(3))
    due_at = queue.serve()
    assert due_at == pytest.approx(queue.now + 0.25 - TURN_SECONDS)
    assert (queue.serve(), queue.dispatched) == (due_at, [0])


def test_the_backoff_between_large_transactions_is_capped(queue: Queue) -> None:
    queue.seconds_of["flood"] = 10.0
    queue.add("flood", range(2))
    assert queue.serve() == queue.now + large_txns.MAX_BACKOFF_SECONDS


def test_waiting_transactions_fail_at_shutdown(queue: Queue) -> None:
    queue.add("flood", range(2))
    queue.queues.abandon(STOPPED)
    assert (queue.errors, queue.serve()) == ({0: STOPPED, 1: STOPPED}, None)


def test_a_client_does_not_wait_behind_the_backlog_of_a_busy_client(queue: Queue) -> None:
    queue.add("flood", range(10))
    queue.now = queue.serve() or 0.0
    queue.add("other", range(100, 103))
    queue.serve()
    assert queue.dispatched == [0, 100, 101, 102, 1]


def test_a_full_queue_rejects_only_the_client_that_filled_it(queue: Queue) -> None:
    queue.add("flood", range(MAX_WAITING + 1))
    queue.add("other", range(100, 101))
    assert queue.errors == {MAX_WAITING: TOO_MANY_REQUESTS}


def test_cancelled_and_timed_out_transactions_leave_the_queue_without_running(queue: Queue) -> None:
    queue.add("flood", range(MAX_WAITING))
    queue.queues.cancel(set(range(1, MAX_WAITING)))
    queue.queues.tick(queue.now)
    queue.now += TIMEOUT_SECONDS
    queue.add("flood", range(100, 100 + MAX_WAITING - 1))
    queue.queues.tick(queue.now)
    queue.serve()
    assert (queue.errors, queue.dispatched) == ({0: TIMEOUT}, [100])


def large_txn(*keys: bytes) -> rpc_pb2.TxnRequest:
    puts = [rpc_pb2.PutRequest(key=key, value=bytes(LARGE_BATCH_BYTES)) for key in keys]
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])


def nested_txn(*keys: bytes) -> rpc_pb2.TxnRequest:
    inner = large_txn(*keys)
    assert inner.ByteSize() > MAX_INLINE_BYTES
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_txn=inner)])


def test_a_large_nested_transaction_is_validated_on_a_worker_thread_without_blocking_other_transactions(
    clients: Clients,
) -> None:
    queue, message = Queue(clients, 1 << 20), nested_txn(b"a", b"a").SerializeToString()
    queue.txns.admit(Calls(Method.TXN, [1], [message], queue.now, user="other"))
    queue.txns.admit(Calls(Method.TXN, [2], [large_txn(b"a", b"b").SerializeToString()], queue.now, user="other"))
    assert (queue.serve(), queue.dispatched) == (None, [2])
    queue.jobs.pop()()
    assert queue.txns.queue.length == 1
    assert (queue.serve(), queue.dispatched, queue.messages[1]) == (None, [2, 1], message)
    # A limit of 0 operations would give a different error if the request were validated again.
    assert kv.admit_txns([1], queue.messages[1:], 1 << 20, 0).writes.errors == [(1, DUPLICATE_KEY)]


@pytest.mark.interpreted("replaces the validation")
def test_an_exception_during_transaction_validation_returns_an_internal_error_and_frees_queue_space(
    clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_txns, "checked", lambda *_: 1 / 0)
    queue = Queue(clients, 1 << 20)
    queue.txns.admit(Calls(Method.TXN, [1], [nested_txn(b"a", b"b").SerializeToString()], queue.now, user="other"))
    queue.serve()
    with pytest.raises(RequestFault):
        queue.jobs.pop()()
    assert (queue.errors, queue.txns.queue.shares.total_bytes) == ({1: INTERNAL_FAULT}, 0)


def test_a_transaction_being_validated_counts_toward_the_queue_limit_and_can_time_out(clients: Clients) -> None:
    message = nested_txn(b"a", b"b").SerializeToString()
    queue = Queue(clients, len(message))
    queue.txns.admit(Calls(Method.TXN, [1], [message], queue.now, user="flood"))
    queue.serve()
    queue.txns.admit(Calls(Method.TXN, [2], [message], queue.now, user="flood"))
    queue.now += TIMEOUT_SECONDS
    queue.queues.tick(queue.now)
    queue.jobs.pop()()
    assert (queue.serve(), queue.dispatched, queue.errors) == (None, [], {1: TIMEOUT, 2: TOO_MANY_REQUESTS})


@pytest.mark.parametrize("ticks", [0, 1])
def test_a_transaction_that_is_cancelled_during_its_validation_is_not_dispatched(queue: Queue, ticks: int) -> None:
    queue.txns.admit(Calls(Method.TXN, [1], [nested_txn(b"a", b"b").SerializeToString()], queue.now, user="other"))
    queue.serve()
    queue.queues.cancel({1})
    if ticks:
        queue.queues.tick(queue.now)
    queue.jobs.pop()()
    assert (queue.serve(), queue.dispatched, queue.txns.queue.shares.total_bytes) == (None, [], 0)


@pytest.mark.slow
def test_a_large_nested_transaction_is_applied_unless_it_has_duplicate_keys(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr") as running:
        client = Client(running.members[0])
        with pytest.raises(grpc.RpcError, match="duplicate key"):
            client.kv.Txn(nested_txn(b"a", b"a"))
        assert client.kv.Txn(nested_txn(b"b", b"c")).succeeded
        stored = client.kv.Range(rpc_pb2.RangeRequest(key=b"a", range_end=b"d")).kvs
        assert [(item.key, len(item.value)) for item in stored] == [(key, LARGE_BATCH_BYTES) for key in (b"b", b"c")]


@pytest.mark.interpreted("a fake engine")
def test_a_member_validates_large_transactions_in_separate_event_loop_iterations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = parse_arguments(["--data-dir", str(tmp_path)], durability_variables(tmp_path))
    identity, configuration = identity_of(config, load_or_format(tmp_path, config.number, config.name))
    batches: list[Any] = []
    engine: Any = Engine()
    engine.stats = lambda: defaultdict(int)
    engine.poll = lambda *_: batches.pop() if batches else None
    node = Node(config, identity, configuration, engine, Logger(stream=io.StringIO()))
    member = node.member
    assert member is not None
    validated_in_turns: list[int] = []
    turns = 0

    def turn() -> bool:
        nonlocal turns
        turns += 1
        node.turn()
        return True

    def check_txn(_request: rpc_pb2.TxnRequest, _max_ops: int, _summary: object) -> EtcdError:
        validated_in_turns.append(turns)
        return DUPLICATE_KEY

    monkeypatch.setattr(kv, "check_txn", check_txn)
    monkeypatch.setattr(large_txns, "TURN_SECONDS", 0.0)
    try:
        wait_until("an open member", lambda: turn() and node.refusal() is None)
        messages = [large_txn(b"a", b"a").SerializeToString()] * 3
        batches.append(SimpleNamespace(unary=[(Method.TXN, [1, 2, 3], messages, None)], events=[], peer=[]))
        wait_until("three responses", lambda: turn() and len(engine.errors) == 3)
    finally:
        node.workers.close()
        member.close(clean=False)
    assert len(set(validated_in_turns)) == len(validated_in_turns) == 3


@pytest.mark.slow
@pytest.mark.parametrize("limit", [(), ("--user-rate-limits=ann=10",)], ids=["unlimited", "rate-limited"])
def test_waiting_transactions_are_applied_with_the_permissions_of_their_users(
    tmp_path: Path, limit: tuple[str, ...]
) -> None:
    with cluster(tmp_path, 1, "adr", ("--bcrypt-cost=4", *limit)) as running:
        root = enable(running.members[0])
        add_user(root, "ann", (READWRITE, b"a", b"b"))
        ann = Client(running.members[0]).log_in("ann")
        txn = ann.channel.unary_unary("/etcdserverpb.KV/Txn", rpc_pb2.TxnRequest.SerializeToString)
        keys = [b"%c%d" % (first, number) for number in range(10) for first in b"ab"]
        calls = [txn.future(large_txn(key), timeout=SECONDS, metadata=ann.metadata) for key in keys]
        assert [call.code().name for call in calls] == ["OK", "PERMISSION_DENIED"] * 10
        stored = root.kv.Range(rpc_pb2.RangeRequest(key=b"a", range_end=b"c", keys_only=True)).kvs
        assert [item.key for item in stored] == keys[::2]
