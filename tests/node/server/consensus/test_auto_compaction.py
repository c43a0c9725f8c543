"""Automatic compaction: retention, schedule, and the leader's role."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.consensus.compaction import AutoCompaction, auto_compaction

from tests.support.polling import wait_until
from tests.support.server.processes import channel, cluster

MINUTE, HOUR = 60, 3600


def new_compactor(mode: str, retention: str) -> AutoCompaction:
    return auto_compaction(
        parse_arguments([f"--auto-compaction-mode={mode}"], {"ETCD_AUTO_COMPACTION_RETENTION": retention})
    )


def compactions(
    compaction: AutoCompaction, minutes: int, leads: Callable[[int], bool] = lambda _: True, writes_end: int = 1 << 60
) -> list[tuple[int, int]]:
    """Returns the minute and revision of each compaction. One revision is written per minute from minute 0."""
    found: list[tuple[int, int]] = []
    for minute in range(minutes):
        revision = 1 + min(minute, writes_end)
        at = compaction.tick(1000 + minute * MINUTE, revision, found[-1][1] if found else -1, leads(minute))
        if at:
            found.append((minute, at))
    return found


@pytest.mark.parametrize("retention", ["1", "1h", "60m"])
def test_periodic_mode_keeps_the_revisions_of_the_retention_period(retention: str) -> None:
    found = compactions(new_compactor("periodic", retention), 300)
    assert 3 <= len(found) <= 5, "one compaction per hour after the first hour"
    assert all(55 <= minute - at <= 67 for minute, at in found)


def test_the_compaction_interval_is_the_retention_capped_at_one_hour() -> None:
    day = compactions(new_compactor("periodic", "24h"), 30 * 60)
    assert all(24 * 60 - 7 <= minute - at <= 24 * 60 + 7 for minute, at in day)
    assert 5 <= len(day) <= 7
    assert len(compactions(new_compactor("periodic", "5m"), 61)) >= 10


def test_revision_mode_keeps_the_configured_number_of_revisions() -> None:
    found = compactions(new_compactor("revision", "1000"), 1100)
    assert found[0][0] >= 1000
    assert all(at == 1 + minute - 1000 for minute, at in found)
    assert len(found) == 19


def test_compaction_is_skipped_without_new_writes() -> None:
    assert compactions(new_compactor("periodic", "1h"), 2000, writes_end=0) == []
    assert compactions(new_compactor("revision", "10"), 2000, writes_end=5) == []
    assert [at for _, at in compactions(new_compactor("periodic", "1h"), 1000, writes_end=90)][-1] == 91


def test_a_new_leader_compacts_without_waiting_another_retention_period() -> None:
    found = compactions(new_compactor("periodic", "1h"), 200, leads=lambda minute: minute >= 130)
    assert 130 <= found[0][0] <= 136, "an hour after its start, not after its election"
    assert found[0][1] == 61


def test_a_lost_compaction_proposal_is_retried_soon() -> None:
    compaction = new_compactor("periodic", "10h")
    asked = [minute for minute in range(700) if compaction.tick(1000 + minute * MINUTE, 1 + minute, -1, True)]
    assert asked[:3] == [660, 666, 672]


@pytest.mark.parametrize("retention", ["0", "0h", ""])
def test_a_zero_or_empty_retention_disables_auto_compaction(retention: str) -> None:
    assert compactions(new_compactor("periodic", retention), 1000) == []


@pytest.mark.parametrize(
    ("mode", "retention", "says"),
    [
        ("revision", "1h", "--auto-compaction-mode=revision requires a whole number"),
        ("periodic", "soon", "neither a whole number nor a duration"),
        ("periodic", "-1", "neither a whole number nor a duration"),
        ("always", "1", "not one of periodic, revision"),
    ],
)
def test_an_invalid_mode_or_retention_is_rejected(mode: str, retention: str, says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        new_compactor(mode, retention)


@pytest.mark.slow
def test_only_the_leader_compacts_and_an_idle_cluster_appends_no_entries(tmp_path: Path) -> None:
    flags = ("--auto-compaction-mode=periodic", "--auto-compaction-retention=1s")
    with cluster(tmp_path, 3, "adr", flags) as running:
        leader = running.leader()
        with channel(running.members[0].endpoint) as connection:
            kv: Any = rpc_pb2_grpc.KVStub(connection)
            status = rpc_pb2_grpc.MaintenanceStub(connection).Status
            for number in range(20):
                newest = kv.Put(rpc_pb2.PutRequest(key=b"k", value=b"%d" % number), timeout=30).header.revision

            def compacted() -> bool:
                try:
                    kv.Range(rpc_pb2.RangeRequest(key=b"k", revision=newest - 1), timeout=30)
                except grpc.RpcError as error:
                    return "has been compacted" in str(error)
                return False

            wait_until("compaction", compacted)
            assert kv.Range(rpc_pb2.RangeRequest(key=b"k", revision=newest), timeout=30).kvs[0].value == b"19"
            indexes = []
            for _ in range(3):  # One timestamp entry follows a second after the last write.
                quiet_until = time.monotonic() + 1.5
                wait_until("end of another second", lambda until=quiet_until: time.monotonic() >= until)
                indexes.append(status(rpc_pb2.StatusRequest(), timeout=30).raftIndex)
            assert indexes[1] == indexes[2]
        for one in running.members:
            assert ("automatic compaction" in one.log_text()) == (one is leader)
