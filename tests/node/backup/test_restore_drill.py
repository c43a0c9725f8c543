"""The restore drill compares the archive with the cluster, and keeps its results."""

from __future__ import annotations

import errno
import tempfile
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.backup.archive import drill as drill_module
from raftkv_node.backup.archive.cluster_client import ClusterError
from raftkv_node.backup.archive.drill import Drill
from raftkv_node.backup.archive.progress import Progress
from raftkv_node.backup.storage.storage import StorageError
from raftkv_node.util.scratch import MARKER

from tests.support.backup.archive_world import Endpoints, World, settle


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with World(tmp_path) as made:
        made.live = made.cluster()
        made.running = settle(made.archiver(made.live))
        made.live.put("a", "b", "a", "c", "a")
        made.running.step()
        yield made


def new_drill(world, cluster=None):
    progress = Progress(drill_every_seconds=3600)
    drill = Drill(Endpoints(cluster or world.live), world.storage, progress, print, world.running.report_damage)
    drill.load()
    return drill, progress


def run(drill, progress):
    drill.run_once(threading.Event())
    return progress.document()["drill"]


def metrics(progress):
    return {one.name: one.value for family in progress.collect() for one in family.samples if not one.labels}


def test_successful_drill_is_reported_and_remembered_after_a_restart(world):
    drill, progress = new_drill(world)
    assert drill.is_due() and metrics(progress)["raftkv_archive_drill_last_success_timestamp_seconds"] == 0
    result = run(drill, progress)
    assert result["last_success"]["revision"] == 6 and result["last_failure"] is None
    restarted, progress = new_drill(world)
    assert progress.document()["drill"] == result and not restarted.is_due()
    assert metrics(progress)["raftkv_archive_drill_last_success_timestamp_seconds"] > 0
    assert not list(world.folder.glob("raftkv-drill-*"))


def test_unarchived_writes_and_compactions_do_not_fail_the_drill(world):
    world.live.compact(5)
    world.live.put("a", "d")
    result = run(*new_drill(world))
    assert result["last_failure"] is None and result["last_success"]["revision"] == 6


def test_hash_mismatch_between_archive_and_cluster_is_reported_until_a_restore_drill_succeeds(world):
    other = world.cluster()
    other.put("a", "b", "a", "c", "a", value="other")
    drill, progress = new_drill(world, other)
    result = run(drill, progress)
    assert result["last_success"] is None
    assert "at revision 6 the restored archive has hash" in result["last_failure"]["message"]
    assert metrics(progress)["raftkv_archive_drill_failing"] == 1 and not drill.is_due()
    assert run(*new_drill(world))["last_failure"] is None


@pytest.mark.parametrize("suffix", [".snapshot", ".entries"])
def test_damaged_file_fails_the_drill_and_triggers_a_new_snapshot(world, suffix):
    name = world.storage.names(suffix)[0]
    world.storage.files[name] = world.storage.files[name][:-1]
    assert name in run(*new_drill(world))["last_failure"]["message"]
    world.running.step()
    assert world.running.progress.restorable is None
    world.running.wait_for_threads()
    assert settle(world.running).progress.repairs == 1
    assert run(*new_drill(world))["last_failure"] is None


def test_killed_drill_counts_as_failed_and_is_not_repeated_immediately(world, monkeypatch):
    def kill(*_arguments):
        raise SystemExit

    drill, progress = new_drill(world)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(drill_module, "verify", kill)
        run(drill, progress)
    restarted, progress = new_drill(world)
    assert "killed during the drill" in progress.drill.failure_message and not restarted.is_due()
    drill.close()  # A regular shutdown is not a failure.
    assert new_drill(world)[1].drill.failure_time == 0


def test_the_scratch_directory_of_a_killed_drill_is_deleted(world):
    stale = world.folder / "raftkv-drill-stale"
    stale.mkdir()
    (stale / MARKER).write_bytes(Path("/proc/sys/kernel/random/boot_id").read_bytes())
    run(*new_drill(world))
    assert not stale.exists()


@pytest.mark.parametrize(("errors", "message"), [(2, ""), (3, "no leader")])
def test_drill_fails_only_after_three_cluster_errors(world, monkeypatch, errors, message):
    responses = [*[ClusterError("no leader")] * errors, Endpoints(world.live).hash(6)]
    monkeypatch.setattr(Endpoints, "hash", Mock(side_effect=responses))
    monkeypatch.setattr(drill_module, "_CLUSTER_RETRY_SECONDS", 0)
    drill, progress = new_drill(world)
    run(drill, progress)
    assert (progress.drill.failure_message, Endpoints.hash.call_count) == (message, 3)


def test_shutdown_cancels_drill_retries_without_recording_a_failure(world, monkeypatch):
    monkeypatch.setattr(Endpoints, "hash", Mock(side_effect=ClusterError("no leader")))
    (drill, _), stop = new_drill(world), threading.Event()
    stop.set()
    drill.run_once(stop)
    drill.close()
    assert Endpoints.hash.call_count == 1 and new_drill(world)[1].drill.failure_time == 0


def test_no_drill_runs_until_the_stored_results_can_be_read(world, monkeypatch):
    drill, progress = new_drill(world)
    progress.restorable = world.running.progress.restorable
    earlier = run(*new_drill(world))
    reads = [StorageError("timed out"), world.storage.files[drill_module.RESULTS]]
    monkeypatch.setattr(world.storage, "get_bytes", Mock(side_effect=reads))
    stop = threading.Event()
    monkeypatch.setattr(stop, "wait", Mock(side_effect=[False] * 4 + [True]))
    drill.run(stop)
    assert progress.document()["drill"] == earlier and not any(progress.drills.values())


def test_full_scratch_disk_fails_the_drill_without_triggering_a_new_snapshot(world, monkeypatch):
    monkeypatch.setattr(drill_module, "verify", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    assert "check the free space in TMPDIR" in run(*new_drill(world))["last_failure"]["message"]
    assert settle(world.running).progress.repairs == 0 and not list(world.folder.glob("raftkv-drill-*"))
