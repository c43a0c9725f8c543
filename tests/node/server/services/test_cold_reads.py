"""Reads of single keys that are not cached: each call of a job gets its own answer, once, or an error."""

from __future__ import annotations

from collections import deque

import pytest
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, RequestFault
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import MAX_QUEUED_JOBS
from raftkv_node.server.services.cold_reads import ColdKeyReads


class Around:
    """Engine and workers."""

    def __init__(self):
        self.told, self.jobs, self.done = [], deque(), deque()
        self.answers = Responses(self)
        self.reads = ColdKeyReads(lambda _client, job: self.jobs.append(job), self, self.answers, lambda: False)

    def start(self, call_ids, keys, client="a"):
        return self.reads.start(client, call_ids, keys, pytest.fail)

    def reply(self, call_ids, messages):
        self.told += zip(call_ids, messages, strict=True)

    def reply_errors(self, errors):
        self.told += [(call_id, text) for call_id, _, text in errors]

    def work(self):
        for queue in self.jobs, self.done:
            while queue:
                queue.popleft()()


class Keys:
    def __init__(self, *parts):
        self.parts, self.closed = parts, False

    def responses(self):
        for part in self.parts:
            if isinstance(part, Exception):
                raise part
            yield part

    def close(self):
        self.closed = True


def test_a_call_of_the_member_itself_among_those_of_clients():
    around, own = Around(), []
    keys = Keys([b"a", b"b"], [b"c"])
    assert around.start([1, around.answers.expect(own.append), 3], keys)
    around.work()
    around.answers.flush()
    assert (around.told, own, keys.closed) == ([(1, b"a"), (3, b"c")], [b"b"], True)


def test_a_fault_in_the_middle_is_told_to_those_who_still_wait():
    around, keys = Around(), Keys([b"a"], ValueError())
    around.start([1, 2, 3], keys)
    with pytest.raises(RequestFault):
        around.work()
    assert around.told == [(1, b"a"), (2, INTERNAL_FAULT.message), (3, INTERNAL_FAULT.message)] and keys.closed


def test_calls_are_counted_against_the_bound_and_not_jobs():
    around, refused = Around(), Keys([b"a"])
    assert around.start(list(range(MAX_QUEUED_JOBS)), Keys([b"a"] * MAX_QUEUED_JOBS))
    assert not around.start([MAX_QUEUED_JOBS], refused) and refused.closed
    assert around.start([MAX_QUEUED_JOBS + 1], Keys([b"a"]), client="b"), "another client is not rejected"
    around.work()
    assert around.start([MAX_QUEUED_JOBS], Keys([b"a"]))
