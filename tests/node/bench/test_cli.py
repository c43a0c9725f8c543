"""Parsing and validation of the ``raftkv bench`` command line."""

from __future__ import annotations

import pytest
from raftkv_node.bench import cli
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.remote.flags import Endpoint, parse_endpoints


@pytest.mark.parametrize(
    ("arguments", "part"),
    [
        ("", "required"),
        ("dance", "invalid choice"),
        ("put --total 0", "--total: 0 is not in 1.."),
        ("put --total many", "'many' is not a whole number"),
        ("put --rate 0", "--rate: must be above 0"),
        ("put --rate nan", "--rate: must be above 0"),
        ("put --duration 10x", "'10x' is not a duration"),
        ("put --duration 0s", "must be above 0"),
        ("put --new-keys 2", "--new-keys: must be between 0 and 1"),
        ("put --key-size 7", "leave no room after the prefix"),
        ("put --key-size 9 --key-space-size 1000", "at most 256 keys"),
        ("put --endpoints ftp://a:1", "the scheme must be http or https"),
        ("put --endpoints http://a:1,https://b:1", "all http or all https"),
        ("put --endpoints a:99999", "out of range"),
        ("put --endpoints http://a:1/path", "is not HOST:PORT"),
        ("put --endpoints http://a:1 --cacert x", "require https endpoints"),
        ("put --cert x", "--cert and --key must be set together"),
        ("txn --cas --txn-ops 2", "not allowed with --txn-ops"),
        ("txn --txn-ops 9 --key-space-size 8", "puts each key once"),
        ("range --consistency x", "invalid choice"),
        ("mixed --ratio 1", "is not 2 numbers"),
        ("mixed --ratio 0:0", "is not 2 numbers"),
        ("kubernetes --mix 1:2", "is not 3 numbers"),
        ("kubernetes --nodes 0", "0 is not in 1..5000000"),
        ("kubernetes --nodes all", "'all' is not a whole number"),
        ("kubernetes --nodes 10 --rate 5", "--rate: not allowed with --nodes"),
        ("kubernetes --nodes max --val-size 9", "--val-size: not allowed with --nodes"),
        ("kubernetes --nodes 10 --cached-gets", "--cached-gets: not allowed with --nodes"),
        ("kubernetes --nodes 10 --other-writes 5", "--other-writes: not allowed with --nodes"),
        ("kubernetes --cached-gets --watchers 0", "--cached-gets: requires at least one watcher"),
        ("kubernetes --other-writes 5 --key-size 16", "leave no room after the prefix"),
        ("kubernetes --confirm 12m", "--confirm: requires --nodes max"),
        ("kubernetes --nodes 10 --confirm 12m", "--confirm: requires --nodes max"),
        ("watch --val-size 8", "need at least 16 bytes"),
        ("watch-latency --watchers 0", "0 is not in 1.."),
    ],
)
def test_bad_flags_are_refused_with_a_reason(arguments: str, part: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(arguments.split()) == EXIT_USAGE
    assert part in capsys.readouterr().err


def test_help_is_not_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["put", "--help"]) == 0
    text = capsys.readouterr().out
    for flag in ("--endpoints", "--clients", "--conns", "--total", "--rate", "--target-leader", "--cacert", "--json"):
        assert flag in text


def test_endpoints_are_parsed_in_all_common_forms() -> None:
    assert parse_endpoints("a:1,http://b:2,[::1]:3,c")[0] == (
        Endpoint("a", 1),
        Endpoint("b", 2),
        Endpoint("::1", 3),
        Endpoint("c", 2379),
    )
    assert parse_endpoints("https://a:1") == ((Endpoint("a", 1),), True)
