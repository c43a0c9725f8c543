"""A healthy cluster under load is restored in place to a backup and to a point in time.

Every write that the restore discards is preserved in a backup.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.deployment.e2e.host_control import FOREIGN
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, wait_until
from tests.deployment.e2e.restore_checks import (
    CLAIM,
    check_kept,
    check_saved,
    claim_volume,
    resource,
    save,
    wait_for_more_writes,
    wait_for_new_cluster,
    writing,
)
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.watch_checks import first_response_after_resume
from tests.deployment.e2e.write_checks import check_writes
from tests.support.writer import History

pytestmark = [pytest.mark.slow, pytest.mark.long]

_RAFTKV = str(Path(sys.executable).with_name("raftkv"))
_PAUSE_SECONDS = 3.0
"""The pause around the restore time. A restore may stop up to one second before the requested time."""


@pytest.fixture(scope="module", autouse=True)
def _volume(kubectl: Kubectl) -> None:
    claim_volume(kubectl)


def test_a_healthy_cluster_is_restored_in_place_from_a_backup(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("regret", logBuffer=DISK)
    trial.create()
    old, disks = trial.status()["clusterID"], trial.claims()
    with writing(trial) as writer:
        backup, revision = save(trial.kubectl, trial.name)
        wait_for_more_writes(writer)
        trial.patch({"recovery": {"clusterID": old, "member": "regret-1"}})
        trial.wait("the other word declined", lambda: trial.status()["identity"].get("declined") == "regret-1")
        trial.patch({"recovery": {"clusterID": old, "member": None, "backTo": {"backup": backup}}})
        wait_for_new_cluster(trial, old)
        wait_for_more_writes(writer)
        history = writer.stop()
    check_kept(trial, history, old, revision)
    served = trial.status()["identity"]["lastRevision"]
    assert max(at for cluster, at in history.served.values() if f"{cluster:016x}" == old) <= served
    told = first_response_after_resume(trial.kubectl, trial.name, served + 1)
    assert told.canceled and told.compact_revision > served, "the resumed watch must be cancelled"
    assert disks.items() <= trial.claims().items(), "all disks are kept"
    check_saved(trial, old, history)


@pytest.mark.skipif(FOREIGN, reason="reads the volume, which is not on this machine")
def test_a_healthy_cluster_is_restored_in_place_to_a_point_in_time(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("earlier", replicas=1, logBuffer=DISK)
    trial.create()
    old = trial.status()["clusterID"]
    kubectl.apply(resource("RaftKVBackupSchedule", "earlier", trial.name, archive={"every": "1s"}))
    kubectl.run("wait", "rkvbs/earlier", "--for=condition=Archiving", f"--timeout={START_SECONDS:.0f}s")
    with writing(trial) as writer:
        before = writer.stop()
    time.sleep(_PAUSE_SECONDS)
    moment = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    time.sleep(_PAUSE_SECONDS)
    with writing(trial, "/later/") as writer:
        newest = max(at for _, at in writer.history.served.copy().values())
        folder = f"prod/{trial.name}/archive-{old}"
        wait_until("later writes in the archive", lambda: _archived(kubectl, folder) >= newest, START_SECONDS)
        place = {"volume": {"claimName": CLAIM, "path": folder}}
        trial.patch({"recovery": {"clusterID": old, "backTo": {"from": place, "at": moment}}})
        wait_for_new_cluster(trial, old)
        wait_for_more_writes(writer)
        later = writer.stop()
    kubectl.run("delete", "rkvbs", "earlier")
    check_writes(kubectl, trial.name, before)
    new = trial.status()["clusterID"]
    check_writes(kubectl, trial.name, History(later.of_cluster(new), later.maybe, prefix=later.prefix))
    check_saved(trial, old, before, later)


def _archived(kubectl: Kubectl, folder: str) -> int:
    """The newest revision that can be restored."""
    (place,) = (kubectl.folder / "state" / "volumes").glob(f"*/{folder}")
    done = subprocess.run(
        [_RAFTKV, "archive", "status", place, "--json"], capture_output=True, text=True, timeout=60, check=False
    )
    return max((one["last_revision"] for one in json.loads(done.stdout)["restorable"]), default=0) if done.stdout else 0
