"""A member does not exit because of one fault if another fault makes that exit a loss."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import MagicMock

import pytest
from raftkv_node import cli
from raftkv_node.adr.errors import EXIT_CORRUPT
from raftkv_node.adr.manifest import State, read_manifest
from raftkv_node.pb import admin_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.pb.peer_pb2 import RecordsResponse
from raftkv_node.server.datadir.dispute import REPLACE_FILE, Entry, StoredDispute
from raftkv_node.server.integrity.damage.online_repair import QUORUM_WAIT_SECONDS, OnlineRepair
from raftkv_node.server.integrity.divergence.dispute_exchange import WRITE_RETRY_SECONDS, DisputeExchange
from raftkv_node.server.integrity.divergence.disputes import TURN_WAIT_SECONDS, DataRejected, Disputes
from raftkv_node.server.integrity.service import Integrity
from raftkv_node.server.integrity.steps import Runner
from raftkv_node.server.runtime.conditions import Conditions
from raftkv_node.store.errors import StoreDamaged

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, cluster
from tests.support.store.divergence import diverge
from tests.support.store.page_faults import replace_bytes


def put(member: NodeProcess, value: bytes) -> None:
    with channel(member.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"k", value=value), timeout=30)


def integrity(member: NodeProcess) -> admin_pb2.Integrity:
    assert member.running, member.log_text()
    return member.describe().integrity


@pytest.mark.slow
def test_d30_a_member_with_a_damaged_log_keeps_running_during_a_digest_mismatch_or_if_needed_for_quorum(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, 3, "disk", ("--scrub-interval=1s",)) as running:
        alone, kept, other = running.members
        put(alone, b"logged value")
        alone.stop()
        diverge(alone.data_dir / "backend")
        alone.start()
        running.wait_healthy()
        wait_until("dispute", lambda: all(len(integrity(member).dispute.groups) == 2 for member in running.members))
        assert sum(replace_bytes(path, b"logged value", b"broken value") for path in alone.data_dir.rglob("*.seg"))
        wait_until("decisions", lambda: not alone.running or alone.log_text().count("the log is damaged, but") >= 3)
        assert alone.running, "it may have the only correct data"

        other.kill()
        choice = [integrity(kept).dispute.id, "--keep", "n2", "--endpoints", kept.endpoint]
        assert cli.main(["dispute", "resolve", *choice]) == 0
        wait_until("postponed restart", lambda: "its log is damaged" in integrity(alone).divergence)
        wait_until("quorum", kept.healthy)

        other.start()
        wait_until("exit", lambda: not alone.running)
        assert alone.wait() == EXIT_CORRUPT


@pytest.mark.slow
@pytest.mark.parametrize("is_log_damaged", [False, True])
def test_d9_a_stopping_member_zeroes_its_log_buffer_unless_a_salvage_may_need_it(
    tmp_path: Path, is_log_damaged: bool
) -> None:
    with cluster(tmp_path, 1, "adr", ("--scrub-interval=1s",)) as running:
        (member,) = running.members
        put(member, b"logged value")
        if is_log_damaged:

            def damage() -> int:
                return sum(replace_bytes(path, b"logged v", b"broken v") for path in member.data_dir.rglob("*.seg"))

            wait_until("the drain", damage)
            wait_until("the scrub", lambda: "the log is damaged, but" in member.log_text())
        member.stop()
        manifest = read_manifest(member.data_dir)
        assert manifest is not None and manifest.state == State.CLEAN
        (ring,) = Path(manifest.adr_path).rglob(manifest.ring_file)
        assert (b"logged value" in ring.read_bytes()) == is_log_damaged


def test_d32_a_member_postpones_the_restart_for_a_database_repair_while_its_data_files_are_missing(
    tmp_path: Path,
) -> None:
    def peer_states():
        yield lambda: True
        return {2: RecordsResponse(), 3: RecordsResponse()}

    member, report, obstacle = MagicMock(is_voter=False), MagicMock(damage="damage"), MagicMock(return_value="deleted")
    member.config.data_dir = tmp_path
    runner = Runner(MagicMock(), MagicMock(), MagicMock())
    runner.work = lambda _job: iter(())
    runner.start(OnlineRepair(member, runner, MagicMock(peer_states=peer_states), report, MagicMock(), obstacle).run())
    for now in (1, 2 * QUORUM_WAIT_SECONDS):
        runner.tick(now)
    assert "deleted" in report.blocked.call_args.args[0]

    obstacle.return_value = ""
    with pytest.raises(StoreDamaged):
        runner.tick(3 * QUORUM_WAIT_SECONDS)


@pytest.mark.parametrize("receives_snapshot", [True, False])
def test_d23_a_restart_for_a_repair_waits_for_a_voter_that_is_receiving_a_snapshot(receives_snapshot: bool) -> None:
    member = MagicMock()
    member.identity.member_id, member.configuration.voters = 1, frozenset({1, 2, 3})
    repair = OnlineRepair(member, MagicMock(), MagicMock(), MagicMock(), MagicMock(), str)
    states = {2: RecordsResponse(receives_snapshot=receives_snapshot), 3: RecordsResponse()}
    assert repair._restart_after_seconds(states) == (QUORUM_WAIT_SECONDS if receives_snapshot else 0)


@pytest.mark.parametrize("receives_snapshot", [True, False])
def test_d30_a_member_that_receives_a_snapshot_does_not_let_a_damaged_peer_exit(receives_snapshot: bool) -> None:
    service = MagicMock()
    service._member.current_conditions = Conditions
    service._member.snapshot_receiver.in_progress = receives_snapshot
    assert Integrity._is_dependable(service) is not receives_snapshot


def test_d31_a_restart_to_replace_diverged_data_waits_for_a_peer_that_is_receiving_a_snapshot() -> None:
    member = MagicMock()
    member.dispute.member_id, member.log.first_index = 1, 1
    member.configuration.members = {}
    disputes = Disputes(member, MagicMock(), MagicMock(), MagicMock(), MagicMock(), str)
    states = {2: RecordsResponse(receives_snapshot=True), 3: RecordsResponse()}
    assert disputes._find_obstacle(states, 0) == "the replacement waits for 2"
    assert not disputes._find_obstacle(states, TURN_WAIT_SECONDS)
    assert not disputes._find_obstacle(states | {2: RecordsResponse()}, 0)


def synchronous_runner() -> Runner:
    return Runner(MagicMock(), MagicMock(), MagicMock(submit=lambda job: job()))


def test_d22_a_failed_write_of_the_dispute_file_is_retried_after_a_delay(tmp_path: Path) -> None:
    data_dir, runner, logger = tmp_path / "absent", synchronous_runner(), MagicMock()
    dispute = StoredDispute(data_dir, 1)
    dispute.merge({1: Entry(1, 7), 2: Entry(1, 8)})
    DisputeExchange(dispute, runner, logger, list, list, list)
    assert "cannot store" in logger.warn.call_args.args[0]
    data_dir.mkdir()
    runner.tick(WRITE_RETRY_SECONDS / 2)
    assert not dispute.is_stored
    runner.tick(WRITE_RETRY_SECONDS)
    assert StoredDispute(data_dir, 1).entries == dispute.entries


def test_d31_a_member_restarts_to_replace_diverged_data_only_after_creating_the_marker_file(tmp_path: Path) -> None:
    data_dir, runner, member, report = tmp_path / "absent", synchronous_runner(), MagicMock(), MagicMock()
    member.config.data_dir, member.configuration.members, member.dispute = data_dir, {}, StoredDispute(tmp_path, 1)
    member.dispute.merge({1: Entry(1, 7, rejected=True), 2: Entry(1, 8)})
    disputes = Disputes(member, runner, MagicMock(), report, MagicMock(), str)
    runner.start(disputes._restart())
    disputes.tick()
    assert "the replacement cannot start" in report.diverged.call_args.args[0]
    data_dir.mkdir()
    with pytest.raises(DataRejected):
        runner.start(disputes._restart())
    assert (data_dir / REPLACE_FILE).exists()


@pytest.mark.long
def test_d31_an_earlier_choice_on_a_stopped_member_does_not_destroy_the_chosen_data(tmp_path: Path) -> None:
    def keep(member: NodeProcess) -> None:
        wait_until("running member", lambda: "raftkv_files_missing" in member.get("/metrics")[1])
        choice = [integrity(member).dispute.id, "--keep", member.name, "--endpoints", member.endpoint]
        assert cli.main(["dispute", "resolve", *choice]) == 0

    with cluster(tmp_path, 3, "disk", ("--scrub-interval=1s",)) as running:
        first, *others = members = running.members
        put(first, b"value")
        first.stop()
        diverge(first.data_dir / "backend")
        first.start()
        running.wait_healthy()
        wait_until("dispute", lambda: all((member.data_dir / "dispute").exists() for member in members))
        for member in others:
            member.kill()
        keep(first)
        keep(first)
        first.kill()
        for member in others:
            member.start()
        keep(others[0])
        first.start()
        running.wait_healthy()
        wait_until("conflict", lambda: all("choose again" in integrity(member).divergence for member in members))
        keep(others[0])
        wait_until("end of the dispute", lambda: not integrity(others[0]).divergence)
        assert ["restarting to replace" in member.log_text() for member in members] == [True, False, False]
