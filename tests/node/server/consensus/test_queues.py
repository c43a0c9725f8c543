"""The write and read queues: batching, limits, timeouts, cancellation and retries."""

from __future__ import annotations

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.api.errors import (
    LEADER_CHANGED,
    STOPPED,
    TIMEOUT,
    TIMEOUT_LEADER_FAILURE,
    TIMEOUT_WAITING_FOR_APPLIED_INDEX,
)
from raftkv_node.raft.reads import ReadFailureReason
from raftkv_node.server.consensus.reads import MAX_ATTEMPTS_IN_FLIGHT, Reads
from raftkv_node.server.consensus.writes import NO_CALL, WriteLimits, Writes
from raftkv_node.store.commands import CALLER, DELETE_RANGE, PUT
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

SMALL = WriteLimits(max_batch_requests=4, max_batch_bytes=100, max_entries_in_flight=2, max_waiting_requests=10)


def writes(limits: WriteLimits = SMALL) -> Writes:
    return Writes(1000, limits, 7.0)


def test_queued_writes_are_batched_into_one_log_entry_and_numbered_consecutively() -> None:
    queue = writes()
    queue.accept(PUT, [1, 2], [b"a", b"b"], 0.0)
    queue.accept(DELETE_RANGE, [3], [b"c"], 0.5)
    first = queue.take(1.0)
    assert (first.first_seq, first.call_ids, first.kinds, first.payloads) == (
        1000, [1, 2, 3], bytes((PUT, PUT, DELETE_RANGE)), [b"a", b"b", b"c"],
    )  # fmt: skip
    assert (first.received, first.proposed) == (0.0, 1.0)
    queue.accept(PUT, [4], [b"d"], 2.0)
    assert queue.take(2.0).first_seq == 1003
    assert (queue.waiting, queue.pending) == (0, 4)


def test_only_an_entry_with_a_single_request_may_exceed_the_batch_size_limit() -> None:
    """The log buffer relies on this limit. A request that does not fit waits for the next entry."""
    queue = writes()
    queue.accept(PUT, [1], [b"a" * 60], 0.0)
    queue.accept(DELETE_RANGE, [2], [b"b" * 90], 0.0)
    queue.accept(PUT, [3], [b"c" * 300], 0.0)
    assert [queue.take(0.0).call_ids, queue.take(0.0).call_ids] == [[1], [2]]
    assert queue.take(0.0).call_ids == [3]


def test_an_entry_records_the_user_of_each_request() -> None:
    queue = writes(WriteLimits(max_batch_requests=6, max_batch_bytes=100))
    queue.accept(PUT, [1], [b"a"], 0.0, b"ann")
    queue.accept(DELETE_RANGE, [2], [b"b"], 0.0, b"ann")
    queue.accept(PUT, [3], [b"c"], 0.0, b"bob")
    queue.accept(PUT, [4, 5, 6, 7], [b"d", b"e", b"f", b"g"], 0.0)
    first = queue.take(0.0)
    assert (first.call_ids, first.payloads) == (
        [NO_CALL, 1, 2, NO_CALL, 3, NO_CALL, 4, 5, 6], [b"ann", b"a", b"b", b"bob", b"c", b"", b"d", b"e", b"f"],
    )  # fmt: skip
    assert first.kinds == bytes((CALLER, PUT, DELETE_RANGE, CALLER, PUT, CALLER, PUT, PUT, PUT))
    assert (queue.waiting, queue.pending) == (1, 6)
    queue.requeue(first.first_seq)
    assert (queue.waiting, queue.pending) == (7, 0)
    again = queue.take(0.0)
    assert (again.call_ids, again.kinds, again.payloads) == (first.call_ids, first.kinds, first.payloads)


def test_the_number_of_entries_in_flight_is_limited() -> None:
    queue = writes()
    queue.accept(PUT, list(range(10)), [b"x"] * 10, 0.0)
    first, second = queue.take(0.0), queue.take(0.0)
    assert not queue.may_propose()
    assert queue.settle(first.first_seq) is first
    assert queue.may_propose()
    assert queue.settle(first.first_seq) is None
    assert [len(one.call_ids) for one in (first, second, queue.take(0.0))] == [4, 4, 2]


def test_writes_beyond_the_queue_limit_are_rejected() -> None:
    queue = writes()
    assert queue.accept(PUT, list(range(8)), [b"x"] * 8, 0.0) == []
    assert queue.accept(PUT, [8, 9, 10, 11], [b"x"] * 4, 0.0) == [(10, TOO_MANY_REQUESTS), (11, TOO_MANY_REQUESTS)]
    assert queue.waiting == 10


@given(st.lists(st.lists(st.integers(0, 150), min_size=1, max_size=6), min_size=1, max_size=6))
def test_every_write_is_proposed_once_in_order_and_within_the_batch_limits(groups: list[list[int]]) -> None:
    limits = WriteLimits(max_batch_requests=4, max_batch_bytes=100, max_entries_in_flight=1000)
    queue = writes(limits)
    number = 0
    for group in groups:
        ids = list(range(number, number + len(group)))
        queue.accept(PUT, ids, [bytes(size) for size in group], 0.0)
        number += len(group)
    taken: list[int] = []
    while queue.may_propose():
        entry = queue.take(0.0)
        sizes = [len(payload) for payload in entry.payloads]
        assert 1 <= len(sizes) <= 4
        assert sum(sizes[:-1]) <= 100 or len(sizes) == 1
        taken += entry.call_ids
    assert taken == list(range(number))
    assert queue.waiting == 0


def test_fewer_writes_are_batched_per_entry_when_the_log_buffer_is_nearly_full() -> None:
    queue = writes(WriteLimits(max_batch_requests=64))
    queue.accept(PUT, list(range(64)), [b"x"] * 64, 0.0)
    assert len(queue.take(0.0, small=True).call_ids) == 8


def test_a_rejected_proposal_fails_with_leader_changed() -> None:
    queue = writes()
    queue.accept(PUT, [1, 2], [b"a", b"b"], 0.0)
    entry = queue.take(0.0)
    assert queue.refused(entry.first_seq) == [(1, LEADER_CHANGED), (2, LEADER_CHANGED)]
    assert queue.settle(entry.first_seq) is None
    assert queue.pending == 0


def test_m16_only_proposals_lost_in_a_term_change_are_proposed_again() -> None:
    """Once an entry of a later term is applied, unapplied proposals of earlier terms cannot be in the log."""
    queue = writes()
    queue.passed_index = 9
    queue.accept(PUT, [1, 2], [b"a", b"b"], 0.0)
    queue.accept(DELETE_RANGE, [3], [b"c"], 0.0)
    forwarded = queue.take(0.0)
    forwarded.submitted_term = 3
    queue.accept(PUT, [4], [b"d"], 1.0)
    own = queue.take(1.0)
    own.submitted_term = 3
    queue.accept(PUT, [5], [b"e"], 0.4)
    assert queue.passed(10, term=3) == []
    assert (queue.pending, queue.waiting) == (4, 1), "an entry of the same term proves no loss"
    assert queue.passed(11, term=3) == []
    assert queue.settle(own.first_seq) is own
    assert queue.passed(12, term=3) == []
    assert queue.passed(13, term=4) == []
    assert (queue.pending, queue.waiting) == (0, 4)
    assert queue.settle(forwarded.first_seq) is None
    again = queue.take(3.0)
    assert (again.call_ids, again.payloads, again.received) == ([1, 2, 3, 5], [b"a", b"b", b"c", b"e"], 0.0)
    assert again.kinds == bytes((PUT, PUT, DELETE_RANGE, PUT))
    assert again.first_seq not in (forwarded.first_seq, own.first_seq)


def test_m16_a_proposal_is_not_considered_lost_unless_it_was_submitted_in_an_earlier_term() -> None:
    queue = writes()
    queue.accept(PUT, [1], [b"a"], 0.0)
    entry = queue.take(0.0)
    assert queue.passed(1, term=8) == []
    entry.submitted_term = 8
    assert queue.passed(2, term=8) == []
    assert queue.settle(entry.first_seq) is entry


def test_m16_proposals_that_a_snapshot_may_contain_time_out_without_a_retry() -> None:
    """The snapshot may include the effect of the proposal, so a retry could apply it twice."""
    queue = writes()
    queue.passed_index = 9
    queue.accept(PUT, [1, 2], [b"a", b"b"], 0.0)
    entry = queue.take(0.0)
    entry.submitted_term = 3
    assert queue.passed(50, term=4) == [(1, TIMEOUT_LEADER_FAILURE), (2, TIMEOUT_LEADER_FAILURE)]
    assert (queue.pending, queue.waiting) == (0, 0)
    assert queue.settle(entry.first_seq) is None


def test_waiting_and_proposed_writes_time_out() -> None:
    queue = writes()
    queue.accept(PUT, [1], [b"a"], 0.0)
    queue.take(0.0)
    queue.accept(PUT, [2], [b"b"], 3.0)
    assert queue.expire(6.9, has_leader=True) == []
    assert queue.expire(7.0, has_leader=True) == [(1, TIMEOUT)]
    assert queue.expire(10.0, has_leader=False) == [(2, TIMEOUT_LEADER_FAILURE)]
    assert (queue.waiting, queue.pending) == (0, 0)


def test_cancelled_writes_are_dropped_before_they_are_proposed() -> None:
    queue = writes()
    queue.accept(PUT, [1, 2, 3], [b"a", b"b", b"c"], 0.0)
    queue.cancel({2, 99})
    assert queue.waiting == 2
    assert queue.take(0.0).payloads == [b"a", b"c"]
    queue.accept(PUT, [4], [b"d"], 0.0)
    queue.cancel({4})
    assert not queue.may_propose()


def test_all_unfinished_writes_fail_at_shutdown() -> None:
    queue = writes()
    queue.accept(PUT, list(range(6)), [b"x"] * 6, 0.0)
    queue.take(0.0)
    assert sorted(queue.abandon(STOPPED)) == [(number, STOPPED) for number in range(6)]
    assert (queue.waiting, queue.pending) == (0, 0)


class Answered:
    """Records the results of reads."""

    def __init__(self) -> None:
        self.told: list[EtcdError | None] = []

    def __call__(self, error: EtcdError | None) -> None:
        self.told.append(error)


def test_concurrent_reads_share_one_read_index_request_and_wait_for_apply() -> None:
    reads, first, second = Reads(7.0), Answered(), Answered()
    reads.add(first, 0.0)
    reads.add(second, 0.0)
    context = reads.next_attempt(0.0, has_leader=True)
    assert context is not None
    assert reads.next_attempt(0.0, has_leader=True) is None
    assert reads.confirmed(context, index=5, now=0.25) == 0.25
    reads.serve(applied=4)
    assert first.told == []
    reads.serve(applied=5)
    assert first.told == second.told == [None]
    assert reads.waiting == 0


def test_a_late_response_to_a_failed_read_index_request_is_ignored() -> None:
    """Each attempt has a new context, because a late response may be older than the read."""
    reads, answered = Reads(7.0), Answered()
    reads.add(answered, 0.0)
    first = reads.next_attempt(0.0, has_leader=True)
    assert first is not None
    reads.failed(first, ReadFailureReason.LEADER_CHANGED, 0.0)
    second = reads.next_attempt(0.0, has_leader=True)
    assert second is not None
    assert second != first
    assert reads.confirmed(first, index=1, now=0.0) is None
    reads.serve(applied=9)
    assert answered.told == []
    assert reads.confirmed(second, index=2, now=0.0) is not None
    reads.serve(applied=9)
    assert answered.told == [None]


def test_read_index_requests_are_retried_until_the_timeout() -> None:
    reads, answered = Reads(7.0), Answered()
    reads.add(answered, 0.0)
    assert reads.next_attempt(0.0, has_leader=False) is None
    contexts = set()
    for second in range(7):
        reads.expire(float(second))
        context = reads.next_attempt(float(second), has_leader=True)
        assert context is not None
        contexts.add(context)
    assert len(contexts) == 7
    assert answered.told == []
    reads.expire(7.0)
    assert answered.told == [TIMEOUT]
    assert reads.waiting == 0


@pytest.mark.parametrize("delay_ticks", [5, 6, 9, 40])
def test_each_read_completes_exactly_once_if_responses_are_slower_than_retries(delay_ticks: int) -> None:
    reads, answered = Reads(15.0), Answered()
    sent: dict[int, bytes | None] = {}
    for tick in range(400):
        now = tick / 10
        reads.expire(now)
        if tick < 200:
            reads.add(answered, now)
        if context := sent.get(tick - delay_ticks):
            reads.confirmed(context, 1, now)
        sent[tick] = reads.next_attempt(now, has_leader=True)
        reads.serve(1)
    assert answered.told == [None] * 200
    assert reads.waiting == 0


def test_a_late_response_does_not_confirm_a_read_that_arrived_after_its_request() -> None:
    reads, early, late = Reads(7.0), Answered(), Answered()
    reads.add(early, 0.0)
    first = reads.next_attempt(0.0, has_leader=True)
    assert first is not None
    reads.add(late, 0.1)
    reads.expire(0.6)
    while reads.next_attempt(0.6, has_leader=True):
        pass
    reads.confirmed(first, 1, 0.7)
    reads.serve(1)
    assert (early.told, late.told) == ([None], [])


def test_the_number_of_read_index_requests_in_flight_is_limited() -> None:
    reads = Reads(7.0)
    for number in range(MAX_ATTEMPTS_IN_FLIGHT + 2):
        reads.add(Answered(), 0.0)
        assert (reads.next_attempt(0.0, has_leader=True) is not None) == (number < MAX_ATTEMPTS_IN_FLIGHT)


def test_reads_that_wait_for_the_applied_index_time_out() -> None:
    reads, answered = Reads(7.0), Answered()
    reads.add(answered, 0.0)
    context = reads.next_attempt(0.0, has_leader=True)
    assert context is not None
    reads.confirmed(context, index=100, now=0.0)
    reads.expire(7.0)
    assert answered.told == [TIMEOUT_WAITING_FOR_APPLIED_INDEX]
    reads.serve(applied=100)
    assert len(answered.told) == 1


def test_a_recently_queued_request_does_not_time_out_together_with_a_much_older_request() -> None:
    """Calls of different ages accumulate while there is no leader."""
    reads, ended = Reads(7.0), dict[str, EtcdError | None]()
    for name, came in (("first", 0.0), ("with it", 0.4), ("late", 6.9)):
        reads.add(partial(ended.__setitem__, name), came)
    reads.expire(7.0)
    assert ended == {"first": TIMEOUT, "with it": TIMEOUT}
    context = reads.next_attempt(7.1, True)
    assert context is not None
    reads.confirmed(context, 1, 7.2)
    reads.serve(1)
    assert ended["late"] is None
    queue = writes()
    queue.accept(PUT, [1], [b"a"], 0.0)
    queue.accept(PUT, [2], [b"b"], 0.4)
    queue.accept(PUT, [3], [b"c"], 6.9)
    assert (queue.take(6.95).call_ids, queue.take(6.95).call_ids) == ([1, 2], [3])
    assert [call_id for call_id, _ in queue.expire(7.0, True)] == [1, 2]
