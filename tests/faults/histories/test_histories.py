"""The history checker accepts valid histories, detects anomalies, and agrees with a brute-force search."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.validate import check_txn

from tests.support.combined.requests import STATE_ERRORS, Requests
from tests.support.histories.anomalies import PLANTS, Anomaly
from tests.support.histories.brute_force import explains
from tests.support.histories.checker import COMPACTED, Contradiction, check
from tests.support.histories.generator import Generator
from tests.support.histories.records import History, Operation, Outcome, Watch
from tests.support.store.model import Model

SEEDS = st.integers(0, 1 << 40)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(SEEDS)
def test_legal_histories_are_accepted(seed: int) -> None:
    checked = check(Generator(seed).make())
    assert checked.operations == 60


@settings(max_examples=20, deadline=None)
@given(SEEDS)
def test_legal_histories_without_watches_and_with_many_indeterminate_writes_are_accepted(seed: int) -> None:
    check(Generator(seed, unknown=0.4, watches=0).make())


@pytest.mark.slow
@pytest.mark.parametrize("plant", PLANTS, ids=lambda one: one.__name__)
def test_each_injected_anomaly_is_detected(plant: Anomaly) -> None:
    planted = 0
    for seed in range(40):
        history = Generator(seed, failed=0.15, compactions=0).make()
        if plant(history, random.Random(seed)):
            with pytest.raises(Contradiction) as found:
                check(history)
            assert ": " in str(found.value), "the explanation names the rule, then what contradicts"
            planted += 1
        if planted == 8:
            return
    assert planted, "no history had a place for it: this test would check nothing"


def _small(seed: int, **shape: object) -> History:
    options = {"operations": 6, "clients": 3, "keys": 2, "watches": 0, "unknown": 0.25, "compactions": 0}
    return Generator(seed, **{**options, **shape}).make()


@settings(max_examples=60, deadline=None)
@given(SEEDS)
def test_the_exhaustive_search_finds_a_valid_order_for_small_legal_histories(seed: int) -> None:
    history = _small(seed)
    check(history)
    assert explains(history)


def _disturb(history: History, rng: random.Random) -> None:
    """Changes times, revisions or outcomes at random. The result may or may not be valid."""
    for _ in range(rng.randrange(1, 3)):
        operation = rng.choice(history.operations)
        kind = rng.randrange(4)
        if kind == 0 and operation.response is not None:
            operation.response.header.revision = max(1, operation.response.header.revision + rng.choice([-1, 1]))
        elif kind == 1 and operation.outcome is Outcome.OK:
            length = operation.returned - operation.invoked
            operation.invoked = rng.choice(history.operations).invoked + 0.0005
            operation.returned = operation.invoked + length
        elif kind == 2 and operation.outcome is Outcome.UNKNOWN:
            operation.outcome, operation.returned = Outcome.FAILED, operation.invoked + 0.001
        elif kind == 3 and isinstance(operation.response, rpc_pb2.RangeResponse) and operation.response.kvs:
            operation.response.kvs[0].mod_revision += 1


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(SEEDS)
def test_the_checker_agrees_with_a_search_over_all_orders(seed: int) -> None:
    history = _small(seed, past_reads=0)
    _disturb(history, random.Random(seed))
    try:
        check(history)
        accepted = True
    except Contradiction:
        accepted = False
    assert accepted == explains(history), "\n".join(one.describe() for one in history.operations)


# -- stories -----------------------------------------------------------------------------------------------------------


def _put(key: bytes, value: bytes, invoked: float, returned: float, revision: int) -> Operation:
    response = rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(revision=revision))
    return Operation("c", rpc_pb2.PutRequest(key=key, value=value), invoked, returned, Outcome.OK, response)


def _get(key: bytes, invoked: float, returned: float, revision: int, serializable: bool = False) -> Operation:
    response = rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=revision))
    request = rpc_pb2.RangeRequest(key=key, serializable=serializable)
    return Operation("r", request, invoked, returned, Outcome.OK, response)


def test_a_stale_read_violation_lists_the_read_and_the_write_that_it_missed() -> None:
    history = History([_put(b"a", b"1", 1, 2, 2), _get(b"a", 3, 4, 1)])
    with pytest.raises(Contradiction, match="NO_STALE_READ: revision 2 had been seen before") as found:
        check(history)
    assert found.value.operations == tuple(history.operations)


def test_serializable_reads_may_be_stale_but_are_monotonic_per_session() -> None:
    read = _get(b"b", 3, 4, 1, serializable=True)
    again = _get(b"b", 5, 6, 2, serializable=True)
    back = _get(b"b", 7, 8, 1, serializable=True)
    check(History([_put(b"a", b"1", 1, 2, 2), read, again, back]))
    read.session = again.session = back.session = "c1 n1 life 1"
    with pytest.raises(Contradiction, match="A_SESSION_NEVER_GOES_BACK"):
        check(History([_put(b"a", b"1", 1, 2, 2), read, again, back]))


def test_a_linearizable_read_cannot_be_older_than_an_earlier_serializable_read() -> None:
    unknown = Operation("c", rpc_pb2.PutRequest(key=b"a", value=b"1"), 1)
    seen = _get(b"b", 2, 3, 2, serializable=True)
    check(History([unknown, seen]))
    with pytest.raises(Contradiction, match="NO_STALE_READ"):
        check(History([unknown, seen, _get(b"b", 4, 5, 1)]))


def test_an_indeterminate_write_may_take_effect_late_but_at_most_once() -> None:
    unknown = Operation("c", rpc_pb2.PutRequest(key=b"a", value=b"1"), 1)
    late = _get(b"a", 5, 6, 3)
    kv = {"key": b"a", "value": b"1", "create_revision": 3, "mod_revision": 3, "version": 1}
    late.response = rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=3), count=1, kvs=[kv])
    check(History([unknown, _put(b"b", b"2", 2, 3, 2), late]))
    with pytest.raises(Contradiction, match="EVERY_REVISION_WAS_WRITTEN"):
        check(History([unknown, _put(b"b", b"2", 2, 3, 2), late, _get(b"c", 7, 8, 4)]))


def test_the_checker_backtracks_if_a_later_read_shows_which_indeterminate_write_took_effect() -> None:
    first = Operation("c", rpc_pb2.PutRequest(key=b"a", value=b"1"), 1)
    second = Operation("d", rpc_pb2.PutRequest(key=b"b", value=b"2"), 1)
    # Either write could have created revision 2. Only the version that is read at revision 3 decides it.
    third = _put(b"b", b"3", 2, 3, 3)
    kv = {"key": b"b", "value": b"3", "create_revision": 2, "mod_revision": 3, "version": 2}
    read = _get(b"b", 4, 5, 3)
    read.response = rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=3), count=1, kvs=[kv])
    assert check(History([first, second, third, read])).unknown_took_effect == 1


def test_watch_events_determine_which_indeterminate_write_took_effect() -> None:
    """The transaction also deletes the key, but the watch did not see its put, so it did not create the revision."""
    transaction = rpc_pb2.TxnRequest()
    transaction.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=b"a", value=b"2"))
    transaction.success.add().request_delete_range.CopyFrom(rpc_pb2.DeleteRangeRequest(key=b"b"))
    put = _put(b"b", b"1", 0.0, 1.0, 2)
    unknown = [
        Operation("c2", transaction, 2.0),
        Operation("c3", rpc_pb2.DeleteRangeRequest(key=b"b"), 3.0),
    ]
    watch = Watch("w", rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=3))
    created, told = rpc_pb2.WatchResponse(created=True), rpc_pb2.WatchResponse()
    created.header.revision, told.header.revision = 2, 3
    event = told.events.add(type=1)
    event.kv.key, event.kv.mod_revision = b"b", 3
    watch.responses += [(1.5, created), (4.0, told)]
    assert check(History([put, *unknown], [watch])).unknown_took_effect == 1


def test_the_checker_rejects_premature_compacted_errors_and_successful_reads_of_compacted_revisions() -> None:
    writes = [_put(b"a", b"%d" % n, n, n + 0.5, n + 1) for n in range(1, 5)]
    response = rpc_pb2.CompactionResponse(header=rpc_pb2.ResponseHeader(revision=5))
    compaction = Operation("c", rpc_pb2.CompactionRequest(revision=4), 10, 11, Outcome.OK, response)

    def refused(invoked: float, returned: float, revision: int) -> Operation:
        request = rpc_pb2.RangeRequest(key=b"a", revision=revision)
        return Operation("r", request, invoked, returned, Outcome.FAILED, error=COMPACTED)

    check(History([*writes, compaction, refused(10.5, 12, 3), refused(12, 13, 3)]))
    for wrong in (refused(8, 9, 3), refused(12, 13, 4)):
        with pytest.raises(Contradiction, match="COMPACTION_IS_TRUE"):
            check(History([*writes, compaction, wrong]))
    late = _get(b"z", 12, 13, 5)
    late.request.revision = 3  # type: ignore[attr-defined]
    with pytest.raises(Contradiction, match="a compacted revision was read"):
        check(History([*writes, compaction, late]))


def test_a_watch_may_be_cancelled_as_compacted_only_below_the_compact_revision() -> None:
    writes = [_put(b"a", b"%d" % n, n, n + 0.5, n + 1) for n in range(1, 5)]
    response = rpc_pb2.CompactionResponse(header=rpc_pb2.ResponseHeader(revision=5))
    compaction = Operation("c", rpc_pb2.CompactionRequest(revision=4), 10, 11, Outcome.OK, response)
    for start, right in ((3, True), (4, False)):
        watch = Watch("w", rpc_pb2.WatchCreateRequest(key=b"a", start_revision=start))
        header = rpc_pb2.ResponseHeader(revision=5)
        watch.responses.append((12, rpc_pb2.WatchResponse(header=header, created=True)))
        watch.responses.append((12, rpc_pb2.WatchResponse(header=header, canceled=True, compact_revision=4)))
        if right:
            check(History([*writes, compaction], [watch]))
        else:
            with pytest.raises(Contradiction, match="WATCH_COMPACTED"):
                check(History([*writes, compaction], [watch]))


# -- progress, event order and leases ----------------------------------------------------------------------------------


class Recorder:
    """Records the history of a correct store, with one call per second and a watch on all keys."""

    def __init__(self) -> None:
        self.model, self.now = Model(), 0.0
        self.watch = Watch("w", rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0"))
        self.history = History([], [self.watch])
        self.deliver(1, created=True)

    def deliver(self, revision: int, **fields: object) -> None:
        self.watch.responses.append((self.now + 0.5, rpc_pb2.WatchResponse(header={"revision": revision}, **fields)))

    def apply(self, request: object) -> object:
        """Applies a request that no client sent."""
        before, response = self.model.revision, self.model.apply(request)
        if self.model.revision > before:
            events = [{"type": kind.upper(), "kv": kv} for kind, kv, _ in self.model.changes[-1]]
            self.deliver(self.model.revision, events=events)
        return response

    def call(self, request: object, response: object = None) -> Operation:
        self.now += 1
        response = response or self.apply(request)
        operation = Operation("c", request, self.now, self.now + 0.5, Outcome.OK, response)
        if isinstance(response, EtcdError):
            operation.outcome, operation.response, operation.error = Outcome.FAILED, None, response.message
        self.history.operations.append(operation)
        return operation

    def violated_rule(self) -> str | None:
        try:
            check(self.history)
        except Contradiction as contradiction:
            return contradiction.rule
        return None


@pytest.mark.parametrize("seed", range(10))
def test_the_checker_accepts_a_history_of_random_valid_requests(seed: int) -> None:
    rng, recorder = random.Random(seed), Recorder()
    requests = Requests(rng, "c", [b"k%d" % number for number in range(12)])
    for lease in range(1, 8):
        recorder.call(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=20))
        requests.leases = [lease]
        for _ in range(30):
            requests.revision = recorder.model.revision
            operation = recorder.call(request := requests.any())
            assert not isinstance(request, rpc_pb2.TxnRequest) or check_txn(request) is None
            assert operation.outcome is Outcome.OK or operation.error in STATE_ERRORS
            if rng.random() < 0.2:
                operation.outcome, operation.response, operation.error = Outcome.UNKNOWN, None, ""
        rng.choice((recorder.call, recorder.apply))(rpc_pb2.LeaseRevokeRequest(ID=lease))
    assert check(recorder.history).timeline.newest == recorder.model.history[-1]


@pytest.mark.parametrize(
    ("progress", "rule"), [((2, 3, 3), None), ((3, 2), "WATCH_PROGRESS"), ((1,), "WATCH_PROGRESS")]
)
def test_the_checker_rejects_a_watch_progress_revision_below_an_already_delivered_revision(
    progress: tuple[int, ...], rule: str | None
) -> None:
    recorder = Recorder()
    recorder.watch.request.range_end = b"b"
    recorder.call(rpc_pb2.PutRequest(key=b"a"))
    recorder.call(rpc_pb2.PutRequest(key=b"unwatched"))
    recorder.watch.responses.pop()
    for revision in progress:
        recorder.deliver(revision)
    assert recorder.violated_rule() == rule


def test_the_checker_rejects_reordered_watch_events_within_a_transaction() -> None:
    recorder = Recorder()
    recorder.call(rpc_pb2.TxnRequest(success=[{"request_put": {"key": key}} for key in (b"b", b"a")]))
    assert recorder.violated_rule() is None
    recorder.watch.responses[-1][1].events.reverse()
    assert recorder.violated_rule() == "WATCH_ORDERED"


REVOKE, KEEP_ALIVE = rpc_pb2.LeaseRevokeRequest(ID=7), rpc_pb2.LeaseKeepAliveRequest(ID=7)


@pytest.fixture
def leased() -> Recorder:
    """A lease with two keys, which a keep-alive has renewed until time 14."""
    recorder = Recorder()
    recorder.call(rpc_pb2.LeaseGrantRequest(ID=7, TTL=10))
    for key in (b"a", b"b"):
        recorder.call(rpc_pb2.PutRequest(key=key, lease=7))
    recorder.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveResponse(ID=7, TTL=10))
    return recorder


@pytest.mark.parametrize(("now", "rule"), [(13, "LEASE_LIVES_ITS_TTL"), (14, None)])
def test_the_checker_rejects_a_lease_expiry_less_than_one_ttl_after_the_last_keep_alive(
    leased: Recorder, now: int, rule: str | None
) -> None:
    leased.now = now
    leased.apply(REVOKE)
    assert leased.violated_rule() == rule


@pytest.mark.parametrize(("now", "rule"), [(5, "LEASE_LIVES_ITS_TTL"), (20, "LEASE_DELETES_ITS_KEYS")])
def test_the_checker_rejects_a_lease_reported_as_expired_while_its_keys_still_exist(
    leased: Recorder, now: int, rule: str
) -> None:
    leased.now = now
    leased.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveResponse(ID=7))
    leased.call(rpc_pb2.RangeRequest(key=b"a"))
    assert leased.violated_rule() == rule


def test_the_checker_rejects_a_lease_expiry_that_deletes_only_some_attached_keys(leased: Recorder) -> None:
    leased.now = 20
    leased.apply(rpc_pb2.DeleteRangeRequest(key=b"a"))
    assert leased.violated_rule() == "VALUE_WAS_WRITTEN"


def test_the_checker_rejects_a_successful_keep_alive_of_a_revoked_lease(leased: Recorder) -> None:
    leased.call(REVOKE)
    assert leased.violated_rule() is None
    leased.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveResponse(ID=7, TTL=10))
    assert leased.violated_rule() == "LEASE_STAYS_DELETED"


def test_the_checker_rejects_a_successful_put_with_an_expired_lease(leased: Recorder) -> None:
    leased.now = 20
    leased.apply(REVOKE)
    leased.apply(rpc_pb2.LeaseGrantRequest(ID=7, TTL=10))
    leased.call(rpc_pb2.PutRequest(key=b"c", lease=7))
    assert leased.violated_rule() == "LEASE_STAYS_DELETED"
