"""Alert scenarios for clusters that the operator manages, on a playground whose hosts can be powered off."""

from __future__ import annotations

import json
import os
import signal
from typing import Any, Final

from tests.alerts.harness import Stage
from tests.e2e.kube import Kubectl, processes, switch_off, switch_on
from tests.e2e.restore_checks import claim_volume, save, wait_for_another
from tests.e2e.trials import DISK, RING, Trial

HOSTS: Final = {"for-scattered": (1, 2, 3), "for-others": (4, 5)}
"""Node numbers by label. Only the first group is powered off."""
OPERATOR: Final = {"job": "raftkv-operator", "namespace": "raftkv-system", "pod": "raftkv-operator-0"}
_CALM: Final = {"nodeLossPolicy": {"replaceAfter": "1h"}}


def scattered(stage: Stage, kubectl: Kubectl) -> None:
    """Two of three hosts lose power, one after the other."""
    trial = Trial(kubectl, "scattered", "for-scattered", **_CALM)
    trial.found()
    leader, (one, other) = trial.leader(), trial.followers()
    assert leader not in (one, other)
    first, second = trial.host_of(one), trial.host_of(other)
    away = ("RaftKVQuorumAtRisk", "RaftKVMembersNotReady")
    with stage.provokes("one of three hosts is off", *away, cluster=trial.name):
        switch_off(kubectl, first)
    with stage.provokes("two of three hosts are off", "RaftKVQuorumLost", cluster=trial.name):
        switch_off(kubectl, second)
    panels = stage.panels(kubectl.namespace, trial.name)
    panels.expect({"Members with a leader": (0, "red"), "Members without a leader": (3, "red")})
    with stage.ends("RaftKVQuorumLost", *away, cluster=trial.name):
        switch_on(kubectl, first)
        switch_on(kubectl, second)
    panels.expect({"Members with a leader": (3, "green"), "Members without a leader": (0, "green")})


def _check_no_page(stage: Stage, cluster: str) -> None:
    """Checks that Prometheus saw the cluster without a quorum, and that no critical alert has fired for it."""
    assert stage.watching is not None
    stage.wait_for(f'min_over_time(raftkv_operator_cluster_quorum_margin{{cluster="{cluster}"}}[1h]) < 0')
    critical = f'ALERTS{{alertstate="firing", severity="critical", cluster="{cluster}"}}'
    pages = stage.watching.series(f"max_over_time({critical}[1h])")
    assert not pages, pages


def never_started(stage: Stage, kubectl: Kubectl) -> None:
    """A new cluster requires a durability level that no host provides."""
    trial = Trial(kubectl, "unstarted", "for-others", replicas=1, logBuffer={**RING, "minimumDurability": "power"})
    with stage.provokes("a new cluster cannot start", "RaftKVStalled", cluster=trial.name):
        trial.make()
    stage.panels(kubectl.namespace, trial.name).expect({"Members without a leader": (1, "red")})
    with stage.ends("RaftKVStalled", cluster=trial.name):
        trial.remove()
    _check_no_page(stage, trial.name)


def restored(stage: Stage, kubectl: Kubectl) -> None:
    """A healthy cluster is restored in place."""
    trial = Trial(kubectl, "restored", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    claim_volume(kubectl)
    trial.found()
    old, (backup, _) = trial.status()["clusterID"], save(kubectl, trial.name)
    trial.patch({"recovery": {"clusterID": old, "backTo": {"backup": backup}}})
    wait_for_another(trial, old)
    _check_no_page(stage, trial.name)


def weak(stage: Stage, kubectl: Kubectl) -> None:
    """A cluster requires a higher durability level than volatile memory provides."""
    trial = Trial(kubectl, "weak", "for-others", replicas=1, **_CALM)
    trial.found()
    with stage.provokes("hosts give less than is asked for", "RaftKVDurabilityTooWeak", cluster=trial.name):
        trial.patch({"logBuffer": {"minimumDurability": "power"}})
    with stage.ends("RaftKVDurabilityTooWeak", cluster=trial.name):
        trial.patch({"logBuffer": {"minimumDurability": RING["minimumDurability"]}})


def claim_deleted(stage: Stage, kubectl: Kubectl) -> None:
    """The only member's claim is deleted, and the operator is paused, so that it cannot replace the member yet."""
    trial = Trial(kubectl, "unclaimed", replicas=1, logBuffer=DISK, **_CALM)
    trial.resource["spec"]["scheduling"]["nodeSelector"] = {"for-others": "yes"}
    trial.found()
    trial.patch({"paused": True})
    with stage.provokes("a claim is being deleted", "RaftKVClaimsDeleted", cluster=trial.name):
        kubectl.run("delete", "pvc", *trial.claims(), "--wait=false")
    with stage.ends("RaftKVClaimsDeleted", cluster=trial.name):
        trial.patch({"paused": False})


def saved(stage: Stage, kubectl: Kubectl) -> None:
    """Backups are scheduled every minute, but their PersistentVolumeClaim is missing."""
    trial = Trial(kubectl, "saved", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    trial.found()
    to = {"volume": {"claimName": "forgotten"}}
    schedule = {"cluster": trial.name, "schedule": "* * * * *", "to": to}
    with stage.provokes("the volume for backups is missing", "RaftKVBackupMissing", cluster=trial.name):
        kubectl.apply(_object("raftkv.dev/v1alpha1", "RaftKVBackupSchedule", "minutely", schedule))
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    with stage.ends("RaftKVBackupMissing", cluster=trial.name):
        kubectl.apply(_object("v1", "PersistentVolumeClaim", "forgotten", claim))
    kubectl.run("delete", "rkvbs", "minutely")


def disarmed(stage: Stage, kubectl: Kubectl) -> None:
    """The operator has read-only permissions during a scale-up. Runs last, because it would affect other scenarios."""
    trial = Trial(kubectl, "disarmed", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    trial.found()
    role = json.loads(kubectl.everywhere("get", "clusterrole", "raftkv-operator", "-o", "json"))
    looking = [{**rule, "verbs": [one for one in rule["verbs"] if one in LOOKING]} for rule in role["rules"]]
    with stage.provokes("the operator's rights are taken", "RaftKVOperatorCannotAct", pod=OPERATOR["pod"]):
        _give_rights(kubectl, [rule for rule in looking if rule["verbs"]])
        trial.scale(2)
    with stage.ends("RaftKVOperatorCannotAct", pod=OPERATOR["pod"]):
        _give_rights(kubectl, role["rules"])
    trial.wait("two members", lambda: trial.status().get("readyReplicas") == 2)


def frozen(stage: Stage, kubectl: Kubectl) -> None:
    """The operator's process is suspended with SIGSTOP."""
    pids = processes(r"raftkv operator ", kubectl.folder)
    assert pids
    with stage.provokes("the operator stands still", "RaftKVOperatorMissing", namespace=OPERATOR["namespace"]):
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
    with stage.ends("RaftKVOperatorMissing", namespace=OPERATOR["namespace"]):
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


LOOKING: Final = ("get", "list", "watch")
SIDE_BY_SIDE: Final = (scattered, weak, saved, never_started, restored, claim_deleted)
LAST: Final = (disarmed, frozen)


def _object(version: str, kind: str, name: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _give_rights(kubectl: Kubectl, rules: list[dict[str, Any]]) -> None:
    patch = json.dumps({"rules": rules})
    kubectl.everywhere("patch", "clusterrole", "raftkv-operator", "--type=merge", "-p", patch)
