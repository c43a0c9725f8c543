"""The restore drill compares the archive with the cluster, and keeps its results."""

from __future__ import annotations

import tempfile
import threading
from pathlib import Path

import pytest
from raftkv_node.backup.archive import drill as drill_module
from raftkv_node.backup.archive.drill import Drill
from raftkv_node.backup.archive.progress import Progress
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
    world.running.wait_for_snapshot()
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
