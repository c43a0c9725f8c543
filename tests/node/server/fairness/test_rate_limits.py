"""Per-user rate limits and the flags that set them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import election_pb2, rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.rate_limits import (
    MAX_WAITING_BYTES,
    RATE_LIMITED,
    WRITE_LIMITED,
    RateLimits,
    TokenBucket,
)
from raftkv_node.store import commands
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.store import Store

from tests.support.server.connections import new_queues


def test_a_rejected_request_consumes_no_tokens_from_the_bucket() -> None:
    bucket = TokenBucket(per_second=2, burst=10)
    assert [bucket.take_all(size, 100.0) for size in (7, 4, 3, 1)] == [True, False, True, False]
    assert [bucket.take_all(4, now) for now in (101.0, 99.0, 102.0)] == [False, False, True]
    assert not bucket.take_all(11, 5000.0)


class Limited:
    """Rate limits on a fake clock. Calls are numbered from 0."""

    def __init__(self, *flags: str, store: Any = None) -> None:
        self.now, self._sent, self.queues = 100.0, 0, new_queues()
        self.rejected: list[int] = []
        self.limits = RateLimits(parse_arguments(flags, {}), store, self.queues, self._fail, lambda: self.now)

    def _fail(self, call_ids: list[int], error: EtcdError) -> None:
        self.rejected += call_ids if error in (RATE_LIMITED, WRITE_LIMITED) else []

    def send(self, count: int, message: bytes = b"", user: str = "alice", method: int = Method.PUT) -> int:
        """Returns the number of calls that are served at once."""
        calls = Calls(method, list(range(self._sent, self._sent + count)), [message] * count, self.now, user=user)
        self._sent += count
        self.limits.admit(calls)
        return len(calls.call_ids)

    def due(self, now: float) -> list[int]:
        self.now, served = now, list[int]()
        self.limits.release(lambda calls: served.extend(calls.call_ids if self.limits.admit(calls) else ()))
        return served


def test_requests_above_the_burst_wait_in_order_at_the_configured_rate() -> None:
    limited = Limited("--user-rate-limits=alice=8")
    assert (limited.send(26), limited.rejected, limited.due(100.0)) == (8, [24, 25], [])
    limited.now = 100.5
    assert limited.send(1) == 0, "a new request does not overtake the waiting ones"
    assert limited.due(100.5) == [8, 9, 10, 11]
    limited.queues.cancel({12})
    assert limited.due(100.75) == [13, 14]


def test_the_token_bucket_of_an_idle_user_refills_only_up_to_the_burst_size() -> None:
    limited = Limited("--user-rate-limits=alice=8")
    assert limited.send(8) == 8
    limited.now = 5000.0
    assert limited.send(100) == 8


def test_every_write_rpc_counts_toward_the_rate_limit() -> None:
    served = {method: Limited("--user-rate-limits=alice=10").send(20, method=method) for method in Method}
    assert {count for method, count in served.items() if method.writes} == {10}
    assert served[Method.STATUS] == served[Method.LEASE_TIME_TO_LIVE] == 20


def test_the_rate_limit_of_one_user_does_not_apply_to_other_users() -> None:
    assert Limited("--user-rate-limits=alice=1").send(10_000, user="bob") == 10_000


def test_the_total_size_of_the_queued_requests_of_a_rate_limited_user_is_bounded() -> None:
    limited = Limited("--user-rate-limits=alice=100")
    assert (limited.send(103, bytes(MAX_WAITING_BYTES // 3)), limited.rejected) == (100, [102])


PUT = rpc_pb2.PutRequest(key=b"k", value=bytes(10_000))
COPY = rpc_pb2.PutRequest(key=b"k", ignore_value=True)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store.open(tmp_path, cluster_id=1, member_id=2, start_thread=False)
    store.apply(1, 1, commands.Batch(1, 1, bytes((commands.PUT,)), [PUT.SerializeToString()]))
    yield store
    store.close(commit=False)


@pytest.mark.parametrize(
    ("method", "write"),
    [
        (Method.PUT, PUT),
        (Method.PUT, COPY),
        (Method.TXN, rpc_pb2.TxnRequest(success=[{"request_put": COPY}])),
        (Method.TXN, rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"%010d" % n}} for n in range(126)])),
        (Method.PROCLAIM, election_pb2.ProclaimRequest(value=PUT.value)),
    ],
    ids=["put", "copy", "copy in a transaction", "many small records", "proclamation"],
)
def test_a_write_rate_limit_counts_the_bytes_added_to_the_mvcc_history(store: Store, method: int, write: Any) -> None:
    limited = Limited("--user-write-limits=alice=20000", "--user-rate-limits=alice=100", store=store)
    assert (limited.send(8, write.SerializeToString(), method=method), limited.rejected) == (2, [6, 7])
    read = rpc_pb2.TxnRequest(success=[{"request_range": {"key": b"k"}}]).SerializeToString()
    assert limited.send(1, read, method=Method.TXN) == limited.send(1, method=Method.RANGE) == 1
    assert [limited.due(now) for now in (100.0, 101.0, 102.0)] == [[], [2, 3], [4, 5]]


def test_a_write_larger_than_the_burst_is_served_and_later_writes_are_rejected_until_tokens_refill(
    store: Store,
) -> None:
    limited, served = Limited("--user-write-limits=alice=1Ki", store=store), []
    for now in (100.0, 105.0, 110.0):
        limited.now = now
        served.append(limited.send(1, PUT.SerializeToString()))
    assert (served, limited.rejected) == ([1, 0, 1], [1])


def test_user_weight_and_rate_limit_flags_are_parsed() -> None:
    config = parse_arguments(["--user-weights=a=3,CN=b=1", "--user-rate-limits=c=500"], {})
    assert (config.user_weights, config.user_rate_limits) == ({"a": 3, "CN=b": 1}, {"c": 500})


@pytest.mark.parametrize("value", ["a", "=1", "a=0", "a=-1", "a=1.5", "a=1,a=2", "a=10000000"])
def test_an_invalid_user_weights_flag_is_rejected(value: str) -> None:
    with pytest.raises(ConfigError, match="user-weights"):
        parse_arguments([f"--user-weights={value}"], {})
