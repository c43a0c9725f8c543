"""The pause of the writes that counts because a majority was healthy."""

from __future__ import annotations

import signal
import time
from unittest.mock import Mock

import pytest

from tests.faults.chaos.configuration import Epoch, MemberSetup
from tests.faults.chaos.majorities import HealthyMajorities, connected_majorities
from tests.faults.chaos.report import table
from tests.faults.chaos.run import Settings, run
from tests.faults.chaos.schedule import SECONDS, Kind


@pytest.mark.parametrize(
    ("size", "healthy", "faulty_links", "expected"),
    [
        (1, [1], [], {(1,)}),
        (3, [2], [], set()),
        (3, [1, 2, 3], [(2, 1)], {(1, 3), (2, 3)}),
        (3, [1, 2], [(2, 1)], set()),
        (5, [1, 2, 3, 6], [(1, 2), (3, 1)], {(2, 3, 6)}),
    ],
)
def test_a_majority_requires_healthy_members_and_links_in_both_directions(size, healthy, faulty_links, expected):
    assert connected_majorities(size, healthy, faulty_links.__contains__) == expected


def test_a_pause_counts_only_while_the_same_majority_is_healthy() -> None:
    majorities = HealthyMajorities(Mock(), Mock())
    for now, found in ((0, {(1, 2), (2, 3)}), (5, set()), (20, {(1, 2)}), (22, {(2, 3)}), (40, set())):
        majorities.record(found, now)
    assert majorities.longest_pause([(4, 25), (25, 26)]) == (22, 25)
    assert majorities.longest_pause([(6, 19)]) == (0, 0)


def test_a_restarted_member_is_not_healthy_while_it_waits_for_a_missing_member(monkeypatch) -> None:
    monkeypatch.setattr("socket.create_connection", Mock())
    first, _, third = members = [Mock(number=number, running=True, stopped=False) for number in (1, 2, 3)]
    injector = Mock(injected_faults=[], has_link_fault=lambda _: False)
    majorities = HealthyMajorities(Mock(members=members, epoch=Epoch(default_waits=True)), injector)
    assert len(majorities._find(0)) == 3
    third.running = False
    assert majorities._find(1) == {(1, 2)}
    first.process = Mock()
    assert [majorities._find(now) for now in (2, 11.9, 12)] == [set(), set(), {(1, 2)}]
    first.process = Mock()
    assert majorities._find(13) == set()
    third.running = True
    assert len(majorities._find(14)) == 3


@pytest.mark.long
def test_a_hang_is_reported_instead_of_a_longer_pause_without_a_majority() -> None:
    hang_seconds = 2.0
    assert hang_seconds < min(SECONDS[Kind.STOP_LEADER])

    def hang(cluster) -> None:
        cluster.members[0].signal(signal.SIGSTOP)
        time.sleep(hang_seconds)
        cluster.members[0].signal(signal.SIGCONT)

    epochs, only = (Epoch((MemberSetup(),), rounds=1),), frozenset({Kind.STOP_LEADER})
    options = {"round_seconds": 12.0, "faults_per_round": 1, "disks": False, "calm_seconds": 0}
    totals = run(Settings(1, epochs=epochs, only=only, sabotage=hang, **options))
    pause = totals.longest_pause_with_majority
    assert not totals.findings and totals.longest_gap > hang_seconds, table(totals)
    assert pause.seconds > 0.9 * hang_seconds and not pause.faults, table(totals)
