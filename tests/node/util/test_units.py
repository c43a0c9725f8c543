"""The duration parser and the byte formatter that all commands share."""

from __future__ import annotations

import pytest
from raftkv_node.util.units import parse_duration


@pytest.mark.parametrize(("text", "seconds"), [("0", 0), ("100ms", 0.1), ("1.5s", 1.5), ("1h30m", 5400), (".5m", 30)])
def test_go_durations_are_always_accepted(text: str, seconds: float) -> None:
    assert parse_duration(text) == parse_duration(text, days=True, plain_seconds=True) == seconds


def test_durations_in_days_are_accepted_only_if_the_caller_enables_them() -> None:
    assert parse_duration("1.5d", days=True) == 129_600
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration("7d")


@pytest.mark.parametrize(("text", "seconds"), [("5", 5), ("0.25", 0.25), ("1e3ms", 1), ("2 m", 120)])
def test_durations_without_a_unit_are_accepted_only_if_the_caller_enables_them(text: str, seconds: float) -> None:
    assert parse_duration(text, plain_seconds=True) == seconds
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text, days=True)


@pytest.mark.parametrize("text", ["", "s", "10x", "1h30", "soon"])
def test_an_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text, days=True, plain_seconds=True)
