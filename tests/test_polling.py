"""The shared polling helpers fail when their condition stays false. Many tests have no other assertion."""

import asyncio
from unittest.mock import Mock

import pytest

from tests.support.polling import async_wait_until, wait_until


def test_polling_returns_the_first_truthy_result_of_the_condition() -> None:
    condition = Mock(side_effect=[None, KeyError(), "m1"])
    assert wait_until("a leader", condition, interval_seconds=0, retry_on=(KeyError,)) == "m1"


def test_polling_fails_if_the_condition_stays_false_until_the_timeout() -> None:
    with pytest.raises(AssertionError, match="for a leader"):
        wait_until("a leader", lambda: False, 0.01)
    with pytest.raises(AssertionError):
        asyncio.run(async_wait_until(lambda: False, 0.01))


def test_a_timeout_reports_the_last_retried_error() -> None:
    with pytest.raises(RuntimeError, match="last error: refused"):
        wait_until("a leader", Mock(side_effect=OSError("refused")), 0, retry_on=(OSError,), failure=RuntimeError)


def test_an_error_that_is_not_declared_retryable_is_raised_immediately() -> None:
    with pytest.raises(KeyError):
        wait_until("a leader", Mock(side_effect=[KeyError(), True]), retry_on=(OSError,))
