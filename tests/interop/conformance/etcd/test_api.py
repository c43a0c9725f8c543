"""etcd's API through grpcio: exact error texts and codes, response fields, watches, and rejected requests."""

from __future__ import annotations

import queue
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import health_pb2, health_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster, free_ports

pytestmark = pytest.mark.slow

Code = grpc.StatusCode
Put, Range, Delete, Txn = rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest
Op = rpc_pb2.RequestOp


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    flags = ("--max-request-bytes=100000", "--watch-progress-notify-interval=200ms", "--snapshot-count=10000")
    with cluster(tmp_path_factory.mktemp("api"), 1, "adr", flags) as made:
        yield made


@pytest.fixture
def connection(alone: Cluster) -> Iterator[grpc.Channel]:
    with channel(alone.members[0].endpoint) as made:
        yield made


@pytest.fixture
def kv(connection: grpc.Channel) -> Any:
    return rpc_pb2_grpc.KVStub(connection)


def refused(call: Callable[[], Any]) -> tuple[grpc.StatusCode, str]:
    """Returns the status code and message of a call that must fail."""
    with pytest.raises(grpc.RpcError) as raised:
        call()
    return raised.value.code(), raised.value.details()


def put(key: bytes, value: bytes = b"v") -> Any:
    return Op(request_put=Put(key=key, value=value))


REFUSALS: list[tuple[str, Any, grpc.StatusCode, str]] = [
    ("Put", Put(value=b"v"), Code.INVALID_ARGUMENT, "etcdserver: key is not provided"),
    ("Range", Range(), Code.INVALID_ARGUMENT, "etcdserver: key is not provided"),
    ("DeleteRange", Delete(), Code.INVALID_ARGUMENT, "etcdserver: key is not provided"),
    ("Put", Put(key=b"k", value=b"v", ignore_value=True), Code.INVALID_ARGUMENT, "etcdserver: value is provided"),
    ("Put", Put(key=b"k", lease=1, ignore_lease=True), Code.INVALID_ARGUMENT, "etcdserver: lease is provided"),
    ("Put", Put(key=b"no such", ignore_value=True), Code.INVALID_ARGUMENT, "etcdserver: key not found"),
    ("Put", Put(key=b"k", value=b"v", lease=7), Code.NOT_FOUND, "etcdserver: requested lease not found"),
    ("Put", Put(key=b"k", value=bytes(100_001)), Code.INVALID_ARGUMENT, "etcdserver: request is too large"),
    ("Range", Range(key=b"k", sort_order=9), Code.INVALID_ARGUMENT, "etcdserver: invalid sort option"),
    (
        "Range",
        Range(key=b"k", revision=1 << 40),
        Code.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision is a future revision",
    ),
    (
        "Txn",
        Txn(success=[put(b"a"), put(b"a")]),
        Code.INVALID_ARGUMENT,
        "etcdserver: duplicate key given in txn request",
    ),
    (
        "Txn",
        Txn(success=[put(b"%d" % number) for number in range(129)]),
        Code.INVALID_ARGUMENT,
        "etcdserver: too many operations in txn request",
    ),
    ("Txn", Txn(success=[Op()]), Code.INVALID_ARGUMENT, "etcdserver: key not found"),
    (
        "Compact",
        rpc_pb2.CompactionRequest(revision=1 << 40),
        Code.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision is a future revision",
    ),
]


@pytest.mark.parametrize(("method", "request_", "code", "text"), REFUSALS)
def test_errors_have_etcds_codes_and_texts(kv: Any, method: str, request_: Any, code: Any, text: str) -> None:
    assert refused(lambda: getattr(kv, method)(request_, timeout=10)) == (code, text)


def test_a_malformed_request_is_rejected(connection: grpc.Channel) -> None:
    call = connection.unary_unary("/etcdserverpb.KV/Put")
    assert refused(lambda: call(b"\xff\xff\xff", timeout=10)) == (Code.INTERNAL, "grpc: error unmarshalling request")


def _not_served() -> list[str]:
    """Paths of etcd's API that this version does not serve."""
    served = {method.path for method in Method}
    services = rpc_pb2.DESCRIPTOR.services_by_name.values()
    paths = {f"/{service.full_name}/{method.name}" for service in services for method in service.methods}
    assert served & paths
    return sorted(paths - served)


@pytest.mark.parametrize("path", _not_served())
def test_unsupported_methods_return_unimplemented(connection: grpc.Channel, path: str) -> None:
    """One empty message, or a stream with one, gets the same answer."""
    assert refused(lambda: connection.unary_unary(path)(b"", timeout=10))[0] == Code.UNIMPLEMENTED
    stream = connection.stream_stream(path)
    assert refused(lambda: list(stream(iter([b""]), timeout=10)))[0] == Code.UNIMPLEMENTED


def test_the_hash_rpc_result_is_constant_between_writes_and_changes_with_each_write(
    kv: Any, connection: grpc.Channel
) -> None:
    maintenance = rpc_pb2_grpc.MaintenanceStub(connection)
    hashes = set()
    for number in range(3):
        kv.Put(Put(key=b"hashed", value=b"%d" % number), timeout=10)
        first, again = (maintenance.Hash(rpc_pb2.HashRequest(), timeout=10) for _ in range(2))
        assert first.hash == again.hash and first.header.revision
        hashes.add(first.hash)
    assert len(hashes) == 3


def test_response_headers_contain_the_cluster_id_member_id_revision_and_term(kv: Any, connection: grpc.Channel) -> None:
    before = kv.Range(Range(key=b"header"), timeout=10).header
    after = kv.Put(Put(key=b"header", value=b"v"), timeout=10).header
    assert after.revision == before.revision + 1
    assert (after.cluster_id, after.member_id) == (before.cluster_id, before.member_id)
    assert after.raft_term >= 1
    status = rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=10)
    assert status.header.member_id == after.member_id == status.leader
    major, minor, _ = (int(part) for part in status.version.split("."))
    assert (major, minor) >= (3, 6)


def test_concurrent_writes_each_get_their_own_revision(kv: Any) -> None:
    """Batching must be invisible. Each write is stored and creates one revision."""
    number = 500
    calls = [kv.Put.future(Put(key=b"many/%04d" % one, value=b"%d" % one), timeout=30) for one in range(number)]
    revisions = [call.result().header.revision for call in calls]
    assert len(set(revisions)) == number
    assert max(revisions) - min(revisions) == number - 1
    found = kv.Range(Range(key=b"many/", range_end=b"many0"), timeout=10)
    assert [int(one.value) for one in found.kvs] == list(range(number))
    assert {one.mod_revision for one in found.kvs} == set(revisions)


def test_a_large_range_of_large_values_is_returned_completely(kv: Any) -> None:
    value = bytes(range(256)) * 300
    for number in range(40):
        kv.Put(Put(key=b"large/%02d" % number, value=value), timeout=10)
    found = kv.Range(Range(key=b"large/", range_end=b"large0"), timeout=30)
    assert found.count == 40
    assert all(one.value == value for one in found.kvs)


def test_a_read_only_transaction_does_not_advance_the_revision(kv: Any) -> None:
    revision = kv.Put(Put(key=b"read", value=b"1"), timeout=10).header.revision
    for serializable in (False, True):
        op = Op(request_range=Range(key=b"read", serializable=serializable))
        answer = kv.Txn(Txn(success=[op]), timeout=10)
        assert answer.succeeded
        assert answer.responses[0].response_range.kvs[0].value == b"1"
        assert answer.header.revision == revision


def test_a_require_leader_request_succeeds_while_there_is_a_leader(kv: Any) -> None:
    kv.Range(Range(key=b"k"), timeout=10, metadata=(("hasleader", "true"),))


def test_invalid_member_and_move_leader_requests_return_etcds_errors(connection: grpc.Channel) -> None:
    members = rpc_pb2_grpc.ClusterStub(connection)
    maintenance = rpc_pb2_grpc.MaintenanceStub(connection)
    own = members.MemberList(rpc_pb2.MemberListRequest(linearizable=True), timeout=10).members[0].ID
    not_found = (Code.NOT_FOUND, "etcdserver: member not found")
    assert refused(lambda: members.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=1), timeout=10)) == not_found
    assert refused(lambda: members.MemberPromote(rpc_pb2.MemberPromoteRequest(ID=1), timeout=10)) == not_found
    assert refused(lambda: members.MemberPromote(rpc_pb2.MemberPromoteRequest(ID=own), timeout=10)) == (
        Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member",
    )  # fmt: skip
    assert refused(lambda: members.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=own), timeout=10)) == (
        Code.FAILED_PRECONDITION, "etcdserver: re-configuration failed due to not enough started members",
    )  # fmt: skip
    for urls in ([], ["no url"], ["http://a:1", "http://a:1"], [f"http://{'h' * 254}:1"]):
        request = rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=True)
        assert refused(lambda request=request: members.MemberAdd(request, timeout=10)) == (  # type: ignore[misc]
            Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid",
        )  # fmt: skip
    assert refused(lambda: maintenance.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=1), timeout=10)) == (
        Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee",
    )  # fmt: skip
    assert not maintenance.Alarm(rpc_pb2.AlarmRequest(), timeout=10).alarms


def test_the_grpc_health_service_reports_serving(connection: grpc.Channel) -> None:
    health = health_pb2_grpc.HealthStub(connection)
    serving = health_pb2.HealthCheckResponse.SERVING
    assert health.Check(health_pb2.HealthCheckRequest(), timeout=10).status == serving
    stream = health.Watch(health_pb2.HealthCheckRequest(), timeout=20)
    assert next(stream).status == serving
    stream.cancel()


def test_a_health_check_of_a_named_service_reports_it_as_unknown(connection: grpc.Channel) -> None:
    """As in etcd, only the server as a whole has a health status."""
    health = health_pb2_grpc.HealthStub(connection)
    named = health_pb2.HealthCheckRequest(service="etcdserverpb.KV")
    assert refused(lambda: health.Check(named, timeout=10)) == (Code.NOT_FOUND, "unknown service")
    stream = health.Watch(named, timeout=20)
    assert next(stream).status == health_pb2.HealthCheckResponse.SERVICE_UNKNOWN
    stream.cancel()


@pytest.mark.parametrize("target", ["//[", "//[::1", "http://[", "/%zz", "//\u2100/", "/health?%", "*"])
def test_an_unusual_http_request_target_does_not_crash_the_member(alone: Cluster, target: str) -> None:
    member = alone.members[0]
    with socket.create_connection(("127.0.0.1", member.client_port), timeout=20) as sock:
        sock.sendall(f"GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        sock.recv(1000)
    assert member.healthy()


class Watching:
    """A watch stream with requests and responses as queues."""

    def __init__(self, connection: grpc.Channel, metadata: Any = ()) -> None:
        self._requests: queue.Queue[Any] = queue.Queue()
        self.responses: queue.Queue[Any] = queue.Queue()
        self._stream = rpc_pb2_grpc.WatchStub(connection).Watch(iter(self._requests.get, None), metadata=metadata)
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            for response in self._stream:
                self.responses.put(response)
        except grpc.RpcError as error:
            self.responses.put(error)

    def create(self, **fields: Any) -> Any:
        self._requests.put(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(**fields)))
        return self.next()

    def cancel(self, watch_id: int) -> Any:
        self._requests.put(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id)))
        return self.next()

    def progress(self) -> Any:
        self._requests.put(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
        return self.next()

    def next(self) -> Any:
        return self.responses.get(timeout=20)

    def events(self, number: int) -> list[Any]:
        found: list[Any] = []
        while len(found) < number:
            found += self.next().events
        return found

    def close(self) -> None:
        self._requests.put(None)
        self._stream.cancel()


@pytest.fixture
def watching(connection: grpc.Channel) -> Iterator[Watching]:
    made = Watching(connection, (("hasleader", "true"),))
    yield made
    made.close()


def test_a_watch_is_created_receives_events_and_is_cancelled(kv: Any, watching: Watching) -> None:
    created = watching.create(key=b"w/", range_end=b"w0", prev_kv=True)
    assert created.created
    assert not created.canceled
    kv.Put(Put(key=b"w/1", value=b"a"), timeout=10)
    kv.Put(Put(key=b"elsewhere", value=b"a"), timeout=10)
    kv.Put(Put(key=b"w/1", value=b"b"), timeout=10)
    kv.DeleteRange(Delete(key=b"w/1"), timeout=10)
    first, second, third = watching.events(3)
    assert (first.type, first.kv.value, first.kv.version) == (0, b"a", 1)
    assert (second.kv.value, second.prev_kv.value) == (b"b", b"a")
    assert (third.type, third.kv.key, third.prev_kv.value) == (1, b"w/1", b"b")
    canceled = watching.cancel(created.watch_id)
    assert canceled.canceled
    assert canceled.watch_id == created.watch_id


def test_a_watch_from_an_old_revision_receives_each_event_once_in_order(kv: Any, watching: Watching) -> None:
    start = kv.Put(Put(key=b"past/0", value=b"0"), timeout=10).header.revision
    for number in range(1, 50):
        kv.Put(Put(key=b"past/%d" % (number % 7), value=b"%d" % number), timeout=10)
    watching.create(key=b"past/", range_end=b"past0", start_revision=start)
    for number in range(50, 60):
        kv.Put(Put(key=b"past/0", value=b"%d" % number), timeout=10)
    events = watching.events(60)
    assert [int(event.kv.value) for event in events] == list(range(60))
    revisions = [event.kv.mod_revision for event in events]
    assert revisions == sorted(set(revisions))


def test_the_events_of_a_transaction_come_in_one_response(kv: Any, watching: Watching) -> None:
    watching.create(key=b"t/", range_end=b"t0")
    kv.Txn(Txn(success=[put(b"t/1"), put(b"t/2"), put(b"t/3")]), timeout=10)
    response = watching.next()
    assert [event.kv.key for event in response.events] == [b"t/1", b"t/2", b"t/3"]
    assert len({event.kv.mod_revision for event in response.events}) == 1


def test_a_watch_progress_request_returns_the_current_revision(kv: Any, watching: Watching) -> None:
    watching.create(key=b"p")
    revision = kv.Put(Put(key=b"unrelated", value=b"x"), timeout=10).header.revision
    answer = watching.progress()
    assert answer.watch_id == -1
    assert answer.header.revision >= revision
    assert not answer.events


def test_defragment_responds_without_a_header_and_logs_its_result(alone: Cluster, connection: grpc.Channel) -> None:
    maintenance = rpc_pb2_grpc.MaintenanceStub(connection)
    assert not maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=60).HasField("header")  # as etcd
    wait_until("log line", lambda: "defragmented the database file_bytes=" in alone.members[0].log_text())


def test_a_new_cluster_rejects_downgrade_requests(connection: grpc.Channel) -> None:
    downgrade = rpc_pb2_grpc.MaintenanceStub(connection).Downgrade
    request = rpc_pb2.DowngradeRequest

    def answer(action: Any, version: str = "") -> tuple[grpc.StatusCode, str]:
        return refused(lambda: downgrade(request(action=action, version=version), timeout=10))

    for action in (request.VALIDATE, request.ENABLE):
        assert answer(action, "new") == (Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format")
        for version in ("0.1", "0.1.0", "3.5.0"):
            assert answer(action, version) == (Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")
    assert answer(request.CANCEL) == (Code.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job")


def test_an_idle_watch_receives_periodic_progress_notifications(kv: Any, watching: Watching) -> None:
    watching.create(key=b"quiet", progress_notify=True)
    watching.next()
    revision = kv.Put(Put(key=b"unrelated", value=b"y"), timeout=10).header.revision
    answers = [watching.next() for _ in range(3)]
    assert answers[-1].header.revision >= revision
    assert not any(answer.events or answer.watch_id < 0 for answer in answers)


def test_an_etcd_flag_that_has_no_effect_is_logged(alone: Cluster) -> None:
    assert "a setting has no effect setting=--snapshot-count" in alone.members[0].log_text()


def test_watches_on_an_empty_range_or_a_compacted_revision_are_cancelled(kv: Any, watching: Watching) -> None:
    backwards = watching.create(key=b"b", range_end=b"a")
    assert (backwards.created, backwards.canceled, backwards.watch_id) == (True, True, -1)
    assert backwards.cancel_reason == "mvcc: watcher range is empty"
    negative = watching.create(key=b"b", range_end=b"a", start_revision=-1)
    assert negative.cancel_reason == "etcdserver: mvcc: required revision has been compacted"
    revision = 0
    for value in (b"1", b"2", b"3"):
        revision = kv.Put(Put(key=b"compacted", value=value), timeout=10).header.revision
    kv.Compact(rpc_pb2.CompactionRequest(revision=revision), timeout=10)
    assert watching.create(key=b"compacted", start_revision=1).created
    canceled = watching.next()
    assert (canceled.canceled, canceled.compact_revision) == (True, revision)
    assert refused(lambda: kv.Range(Range(key=b"compacted", revision=1), timeout=10)) == (
        Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted",
    )  # fmt: skip


def test_a_learner_serves_serializable_reads_and_rejects_malformed_ones(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk") as made:
        first = made.members[0]
        learner = NodeProcess("n2", tmp_path / "n2", *free_ports(2))
        with channel(first.endpoint) as connection:
            rpc_pb2_grpc.KVStub(connection).Put(Put(key=b"k", value=b"v"), timeout=10)
            request = rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
            rpc_pb2_grpc.ClusterStub(connection).MemberAdd(request, timeout=10)
        learner.arguments = [
            *("--initial-cluster", f"n1={first.peer_url},n2={learner.peer_url}"),
            *("--initial-cluster-state", "existing"),
        ]
        made.members.append(learner)
        learner.start()
        with channel(learner.endpoint) as connection:
            kv = rpc_pb2_grpc.KVStub(connection)

            def has_it() -> bool:
                try:
                    return bool(kv.Range(Range(key=b"k", serializable=True), timeout=5).kvs)
                except grpc.RpcError:
                    return False

            wait_until("learner with the key", has_it)
            refusal = (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
            assert refused(lambda: kv.Range(Range(key=b"k"), timeout=10)) == refusal
            call = connection.unary_unary("/etcdserverpb.KV/Range")
            assert refused(lambda: call(b"\xff\xff\xff", timeout=10)) == refusal
            assert has_it()


def test_only_serializable_reads_succeed_without_a_quorum(tmp_path: Path) -> None:
    """With two of three members down, all other requests fail with etcd's errors."""
    with cluster(tmp_path, 3, "adr", ("--election-timeout", "500")) as made:
        left, *gone = made.members
        with channel(left.endpoint) as connection:
            kv = rpc_pb2_grpc.KVStub(connection)
            kv.Put(Put(key=b"k", value=b"v"), timeout=10)
            watching = Watching(connection, (("hasleader", "true"),))
            assert watching.create(key=b"k").created
            for one in gone:
                one.kill()
            ended = watching.next()
            assert isinstance(ended, grpc.RpcError)
            assert (ended.code(), ended.details()) == (Code.UNAVAILABLE, "etcdserver: no leader")  # type: ignore[attr-defined]
            asking = (("hasleader", "true"),)
            assert refused(lambda: kv.Range(Range(key=b"k"), timeout=10, metadata=asking)) == (
                Code.UNAVAILABLE, "etcdserver: no leader",
            )  # fmt: skip
            assert kv.Range(Range(key=b"k", serializable=True), timeout=10).kvs[0].value == b"v"
            code, text = refused(lambda: kv.Put(Put(key=b"k", value=b"w"), timeout=30))
            assert code == Code.UNAVAILABLE
            assert "timed out" in text
            assert refused(lambda: kv.Range(Range(key=b"k"), timeout=30)) == (
                Code.UNAVAILABLE, "etcdserver: request timed out",
            )  # fmt: skip
            assert left.get("/health") == (503, '{"health":"false","reason":"RAFT NO LEADER"}')
            assert left.get("/livez")[0] == 200
            assert left.get("/readyz")[0] == 503
