"""A member logs why it cannot connect to a peer."""

from __future__ import annotations

import io
import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from raftkv_node.server.peers.dial_errors import DialErrors, Target
from raftkv_node.server.runtime.log import Logger

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster

PEER = Target(0xB2, "http://b:2380", 1)


def _reporter() -> tuple[DialErrors, dict[int, str], io.StringIO]:
    errors, log = {}, io.StringIO()
    return DialErrors(SimpleNamespace(peer_dial_error=errors.get), Logger(stream=log)), errors, log


def test_a_lasting_failure_is_logged_once_per_minute_even_if_its_error_changes() -> None:
    reporter, errors, log = _reporter()
    for second in range(120):
        errors[1] = f"error {second}."
        reporter.tick([PEER], second)
    assert re.findall(r"cannot connect to peer.*b2.*http://b:2380.*error (\d+)\.", log.getvalue()) == ["5", "65"]
    reporter.tick([], 120)
    assert not reporter.current


def test_brief_failures_are_not_reported() -> None:
    reporter, errors, log = _reporter()
    for second in range(60):
        errors[1] = "refused" if second % 5 else ""
        reporter.tick([PEER], second)
    assert not log.getvalue()


def test_an_error_outlasts_a_change_of_address_and_ends_with_a_connection() -> None:
    reporter, errors, _ = _reporter()
    errors[1], moved = "refused", PEER._replace(link_id=2)
    reporter.tick([PEER], 0)
    reporter.tick([moved], 5)
    assert reporter.current == {PEER.member_id: "refused"}
    errors[2] = ""
    reporter.tick([moved], 6)
    assert not reporter.current


@pytest.mark.slow
@pytest.mark.parametrize("state", ["new", pytest.param("existing", marks=pytest.mark.long)])
def test_a_member_logs_a_closed_port_and_an_unknown_name(tmp_path: Path, state: str) -> None:
    (tmp_path / "hosts").touch()
    cluster = Cluster(tmp_path, 2, None)
    member, stopped = cluster.members
    member.arguments = [
        f"--initial-cluster={cluster.initial_cluster()},n3=http://mistyped:2380",
        f"--initial-cluster-state={state}",
        f"--resolver=hosts-file:{tmp_path / 'hosts'}",
    ]
    member.start()
    try:
        wait_until("two warnings", lambda: member.log_text().count("cannot connect to peer") >= 2)
        assert f"dial tcp 127.0.0.1:{stopped.peer_port}: Connection refused" in member.log_text()
        assert "lookup mistyped: " in member.log_text() and "peer link is down" not in member.log_text()
        if state == "new":
            assert len(re.findall(r"raftkv_peer_dial_failing{.*} 1", member.get("/metrics")[1])) == 2
            report = member.describe()
            assert sorted(error.split()[0] for error in report.dial_errors.values()) == ["dial", "lookup"]
            assert report.withholds_vote
    finally:
        cluster.kill_all()
