"""Per-user rate limits and the flags that set them."""

from __future__ import annotations

import pytest
from raftkv_node.config import ConfigError, parse_arguments
from raftkv_node.server.fairness.rate_limits import MAX_WAITING_BYTES, RateLimits, TokenBucket


def test_an_item_that_exceeds_the_tokens_takes_none_of_them() -> None:
    bucket = TokenBucket(per_second=2, burst=10)
    assert [bucket.take_all(size, 100.0) for size in (7, 4, 3, 1)] == [True, False, True, False]
    assert [bucket.take_all(4, now) for now in (101.0, 99.0, 102.0)] == [False, False, True]
    assert not bucket.take_all(11, 5000.0)


def test_requests_above_the_burst_wait_in_order_at_the_configured_rate() -> None:
    limits: RateLimits[int] = RateLimits({"alice": 8})
    assert limits.admit("alice", 30, 100.0) == 8
    assert [limits.hold("alice", number, 1) for number in range(18)] == [True] * 16 + [False] * 2
    assert limits.take_due(100.0) == []
    assert limits.admit("alice", 1, 100.5) == 0, "a new request does not overtake the waiting ones"
    assert limits.take_due(100.5) == [0, 1, 2, 3]
    limits.discard(lambda number: number == 4)
    assert (limits.take_due(100.75), limits.waiting) == ([5, 6], 9)


def test_an_idle_user_saves_up_only_one_burst() -> None:
    limits: RateLimits[int] = RateLimits({"alice": 8})
    assert [limits.admit("alice", 100, now) for now in (100.0, 5000.0)] == [8, 8]


def test_other_users_are_not_limited() -> None:
    assert RateLimits[int]({"alice": 1}).admit("bob", 10_000, 1.0) == 10_000


def test_the_waiting_requests_of_a_user_are_limited_in_size() -> None:
    limits: RateLimits[int] = RateLimits({"alice": 100})
    assert [limits.hold("alice", 0, MAX_WAITING_BYTES // 2) for _ in range(3)] == [True, True, False]


def test_the_flags_map_users_to_numbers() -> None:
    config = parse_arguments(["--user-weights=a=3,CN=b=1", "--user-rate-limits=c=500"], {})
    assert (config.user_weights, config.user_rate_limits) == ({"a": 3, "CN=b": 1}, {"c": 500})


@pytest.mark.parametrize("value", ["a", "=1", "a=0", "a=-1", "a=1.5", "a=1,a=2", "a=10000000"])
def test_an_invalid_list_is_refused(value: str) -> None:
    with pytest.raises(ConfigError, match="user-weights"):
        parse_arguments([f"--user-weights={value}"], {})
