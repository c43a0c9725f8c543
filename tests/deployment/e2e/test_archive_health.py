"""With real processes: the restore drill, the Archiving condition, and a backup that is applied again."""

from __future__ import annotations

import pytest

from tests.deployment.e2e.kube import START_SECONDS, wait_until
from tests.deployment.e2e.trials import DISK

pytestmark = [pytest.mark.slow, pytest.mark.long]

_CLAIM = "archive-health"


def _resource(kind, name, **spec):
    spec = {"cluster": "drilled", "to": {"volume": {"claimName": _CLAIM, "path": name}}, **spec}
    return {"apiVersion": "raftkv.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def test_a_backup_schedule_reports_restore_drills_and_archiving_progress(kubectl, new_cluster):
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    kubectl.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": _CLAIM}, "spec": claim})
    trial = new_cluster("drilled", replicas=1, logBuffer=DISK)
    trial.create()

    def condition(name, kind):
        conditions = kubectl.get("rkvbs", name).get("status", {}).get("conditions", ())
        return next(((one["status"], one["reason"]) for one in conditions if one["type"] == kind), None)

    def wait_for(name, kind, status, reason):
        wait_until(f"{kind} of {name}: {reason}", lambda: condition(name, kind) == (status, reason), 2 * START_SECONDS)

    kubectl.apply(_resource("RaftKVBackupSchedule", "first", archive={"every": "1s", "drillEvery": "1h"}))
    kubectl.apply(_resource("RaftKVBackupSchedule", "second", archive={"every": "1s"}))
    kubectl.apply(_resource("RaftKVBackup", "once"))
    wait_for("second", "Archiving", "True", "Running")
    wait_for("first", "RestoreVerified", "True", "HashMatches")
    assert kubectl.get("rkvbs", "first")["status"]["restoreDrill"]["revision"] >= 1
    kubectl.run("delete", "rkvbs", "second")
    kubectl.run("wait", "rkvb/once", "--for=condition=Complete", "--timeout=300s")
    wait_until("its record", lambda: "raftkv.dev/result" in str(kubectl.get("rkvb", "once")["metadata"]), START_SECONDS)
    original = kubectl.get("rkvb", "once")

    trial.patch({"paused": True})
    kubectl.run("delete", "statefulset", "--selector=raftkv.dev/cluster=drilled")
    kubectl.run("delete", "rkvb", "once")
    again = _resource("RaftKVBackup", "once")
    again["metadata"]["annotations"] = original["metadata"]["annotations"]
    kubectl.apply(again)
    kubectl.run("wait", "rkvb/once", "--for=condition=Complete", "--timeout=300s")
    status = kubectl.get("rkvb", "once")["status"]
    assert all(status[key] == original["status"][key] for key in ("place", "revision", "hash", "completedAt"))
    wait_for("first", "Archiving", "False", "Behind")
    assert condition("first", "Ready") == ("False", "NotArchiving")
    trial.patch({"paused": False})
    wait_for("first", "Ready", "True", "Scheduled")
    kubectl.run("delete", "rkvbs", "first")
    kubectl.run("delete", "rkvb", "once")
