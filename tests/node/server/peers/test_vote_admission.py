"""The hellos and reports of its peers decide when a member may vote (M5, M6)."""

from __future__ import annotations

import io
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.adr import Refused
from raftkv_node.raft.configuration import Configuration, initial_configuration
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.peers.admission import FIRST_CONTACT_SECONDS, Admission
from raftkv_node.server.peers.generations import GenerationReport, PeerGenerations
from raftkv_node.server.peers.hello import BOOTSTRAPPED, OLDER_DISK, REMOVED, HelloDeferred
from raftkv_node.server.runtime.log import Logger

from tests.support.server.peer_links import OTHER, OWN, THIRD, hello
from tests.support.server.workers import Workers

pytestmark = pytest.mark.interpreted("a fake log and Raft core")

GENERATION, NONCE, CONFIGURATION_INDEX, REMOVED_ID, TIMEOUT_SECONDS = 5, 7, 10, 9, 10.0
THREE = replace(initial_configuration([OWN, OTHER, THIRD]), removed=frozenset({REMOVED_ID}))
DISKS = {peer: hello(peer).disk_uuid for peer in (OTHER, THIRD)}


class Started:
    """The admission of an initial member that has just opened its log."""

    def __init__(self, directory: Path, *, fresh=False, ring_proof=False, configuration=THREE, **fields) -> None:
        identity = replace(Identity(hello(OWN).disk_uuid, cluster_id=0xC1, member_id=OWN, bindings=DISKS), **fields)
        self.receipts: dict[int, tuple[int, int]] = {}
        self.log, self.host = io.StringIO(), Mock(identity=identity, connected=())
        self.host.receipt = lambda peer: self.receipts.get(peer, (0, 0))
        self.host.forget_receipt = lambda peer: self.receipts.pop(peer, None)
        self.host.update_identity = lambda change: self.host.configure_mock(identity=change(self.host.identity))
        self.workers = Workers()
        self.generations = PeerGenerations(directory, Workers(), Mock(), pytest.fail)
        raft = Mock(configuration=configuration, configuration_index=CONFIGURATION_INDEX, durable_index=int(not fresh))
        raft.vote, raft.demoted, self.now, self.raft = 0, frozenset(), 0.0, raft
        raft.configure_mock(voters_index=CONFIGURATION_INDEX, commit_index=CONFIGURATION_INDEX, has_forked=False)
        raft.committed_configuration = CONFIGURATION_INDEX, configuration
        self.admission = Admission(
            identity,
            THREE,
            gate_timeout_seconds=TIMEOUT_SECONDS,
            peer_generations=self.generations,
            log=Mock(generation=GENERATION, nonce=bytes([NONCE])),
            recovered=Mock(fresh=fresh, ring_proof=ring_proof),
            raft=raft,
            host=self.host,
            workers=self.workers,
            logger=Logger(stream=self.log),
            clock=lambda: self.now,
        )
        self.admission.configured(configuration)

    def report(self, peer: int, **fields) -> None:
        """Delivers a peer's report. By default, it confirms the member's current log generation."""
        report = replace(GenerationReport(generations={OWN: (GENERATION, NONCE)}), **fields)
        self.admission.handle_generations(peer, report.encode())


def test_m5_only_a_report_of_the_current_log_generation_counts_as_a_confirmation(tmp_path: Path) -> None:
    member = Started(tmp_path)
    member.report(OTHER)
    for generations in ({}, {OWN: (GENERATION - 1, NONCE)}):
        member.report(THIRD, generations=generations)
        assert not member.admission.may_vote and not member.log.getvalue()
    member.report(THIRD)
    assert member.admission.may_vote and "INFO" in member.log.getvalue()


@pytest.mark.parametrize(
    ("voters", "is_outdated"),
    [
        ({OWN, OTHER, THIRD, 0x44, 0x55}, True),
        ({OWN, OTHER}, False),
        ({OWN, OTHER, REMOVED_ID}, False),
        ({OTHER, 0x44, 0x55}, False),
    ],
    ids=["more voters", "fewer voters", "a removed voter", "a peer's own cluster"],
)
def test_m5_a_configuration_that_this_member_has_passed_stops_it_only_with_a_new_voter(
    tmp_path: Path, voters: set[int], is_outdated: bool
) -> None:
    member = Started(tmp_path)
    member.raft.commit_index = CONFIGURATION_INDEX + 1
    with pytest.raises(Refused, match="lacks the configuration") if is_outdated else nullcontext():
        member.report(OTHER, configuration_index=CONFIGURATION_INDEX + 1, voters=frozenset(voters))
    assert member.host.identity.disowned == is_outdated


@pytest.mark.parametrize("fresh", [False, True])
def test_m6_only_a_bootstrapping_member_still_waits_for_all_peers_after_the_timeout(tmp_path: Path, fresh) -> None:
    member = Started(tmp_path, fresh=fresh)
    member.report(OTHER)
    member.admission.tick(TIMEOUT_SECONDS)
    assert member.admission.may_vote == ("WARN" in member.log.getvalue()) == (not fresh)
    member.report(THIRD)
    assert member.admission.may_vote


@pytest.mark.parametrize("operated", [False, True])
def test_m6_a_standalone_member_may_not_vote_until_it_knows_all_initial_disks(tmp_path: Path, operated) -> None:
    member = Started(tmp_path, ring_proof=True, operated=operated, bindings={OTHER: DISKS[OTHER]})
    assert member.admission.may_vote == operated


@pytest.mark.parametrize(
    ("configuration", "reports", "may_vote"),
    [
        (THREE, [(9, 2)], False),
        (THREE, [(11, 2)], True),
        (THREE, [(12, 3), (11, 2)], False),
        (THREE, [(12, 0), (11, 2)], True),
        (Configuration(), [(9, 2)], True),
    ],
)
def test_m5_the_newest_known_voters_must_confirm_the_disk(tmp_path: Path, configuration, reports, may_vote) -> None:
    """Each report has a configuration index and a number of voters. One confirmation suffices only for two voters."""
    member = Started(tmp_path, configuration=configuration)
    for index, voters in reports:
        member.report(OTHER, configuration_index=index, voters=frozenset(range(1, voters + 1)))
    assert member.admission.may_vote == may_vote


def test_m5_a_member_learns_only_newer_log_generations_of_current_peers_from_a_report(tmp_path: Path) -> None:
    member = Started(tmp_path)
    member.report(OTHER, generations={OWN: (1, 1), THIRD: (3, 3), REMOVED_ID: (1, 1)})
    member.report(OTHER, generations={THIRD: (2, 2)}, wants_reply=True)
    assert OLDER_DISK in str(member.admission.refusal(hello(THIRD, generation=2)))
    assert member.generations.known == {THIRD: (3, 3)}
    member.host.send_generations.assert_called_once()


def test_m5_the_acknowledgements_of_a_peer_are_kept_until_it_restarts_with_those_entries(tmp_path: Path) -> None:
    member = Started(tmp_path, operated=True, bindings={})
    assert member.admission.refusal(hello(OTHER)) is None
    member.receipts[OTHER] = (1, 30)
    assert member.admission.refusal(hello(OTHER)) is None
    restarted = replace(hello(OTHER, generation=2), term=1)
    assert OLDER_DISK in str(member.admission.refusal(replace(restarted, last_index=29)))
    assert member.admission.refusal(replace(restarted, last_index=30)) is None
    assert not member.receipts


def test_m6_the_first_disk_of_a_peer_is_saved_if_two_disks_connect_at_once(tmp_path: Path) -> None:
    member = Started(tmp_path, bindings={})
    for disk_uuid in (DISKS[OTHER], b"x" * 16):
        with pytest.raises(HelloDeferred):
            member.admission.refusal(replace(hello(OTHER), disk_uuid=disk_uuid))
    member.workers.work()
    assert member.host.identity.bindings == {OTHER: DISKS[OTHER]}


def test_m4_a_hello_for_another_member_or_cluster_is_rejected(tmp_path: Path) -> None:
    admission = Started(tmp_path).admission
    assert admission.refusal(hello(OTHER, to=0)) is None
    assert admission.refusal(hello(OTHER, to=THIRD)) == "this is member 1, not 3"
    assert "cluster ID mismatch" in str(admission.refusal(hello(8, cluster=0xC2)))


@pytest.mark.parametrize(
    ("state", "stops"),
    [({}, False), ({"fresh": True}, True), ({"bindings": {}}, True), ({"fresh": True, "operated": True}, False)],
)
def test_m6_only_a_bootstrapping_member_stops_if_its_id_is_bound_to_another_disk(tmp_path: Path, state, stops) -> None:
    member = Started(tmp_path, **state)
    for reason in ("the worker queue is full", REMOVED):
        member.admission.rejected(OTHER, reason)
        assert member.host.was_removed.called == (reason == REMOVED)
    if stops:
        with pytest.raises(Refused, match="this disk is new"):
            member.admission.rejected(OTHER, BOOTSTRAPPED)
    else:
        member.admission.rejected(OTHER, BOOTSTRAPPED)


def test_m6_a_forgotten_member_of_an_earlier_cluster_stops_no_initial_member(tmp_path: Path) -> None:
    member = Started(tmp_path, fresh=True)
    member.admission.rejected(8, BOOTSTRAPPED)
    member.report(OTHER)
    member.report(THIRD)
    member.admission.rejected(OTHER, BOOTSTRAPPED)
    assert member.admission.may_vote and not member.host.identity.disowned


@pytest.mark.parametrize("fresh", [True, False], ids=["new", "restored"])
def test_m6_a_lone_member_believes_only_an_early_report_that_its_cluster_exists(tmp_path: Path, fresh: bool) -> None:
    member = Started(tmp_path, fresh=fresh, configuration=initial_configuration([OWN]))
    member.now = FIRST_CONTACT_SECONDS
    member.admission.rejected(8, BOOTSTRAPPED)
    member.now -= 1
    with pytest.raises(Refused, match="first stop the old members"):
        member.admission.rejected(8, BOOTSTRAPPED)
    assert member.host.identity.disowned


@pytest.mark.parametrize("state", [{}, {"fresh": True}, {"began_level": FEATURE_LEVEL}])
def test_l3_a_member_is_new_unless_an_older_release_wrote_its_log(tmp_path: Path, state) -> None:
    assert Started(tmp_path, **state).admission.hello(OTHER).runs.new == bool(state)


def test_a_voting_member_keeps_nothing_of_removed_peers(tmp_path: Path) -> None:
    member = Started(tmp_path, ring_proof=True)
    for peer in range(100, 110):
        member.report(peer)
        member.admission.forget([peer])
    assert not member.admission._gate.stored_by
