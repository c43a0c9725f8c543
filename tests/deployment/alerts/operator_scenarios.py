"""Alert scenarios for clusters that the operator manages, on a playground whose hosts can be powered off."""

from __future__ import annotations

import json
import os
import signal
from typing import Any, Final

from tests.deployment.alerts.harness import Stage
from tests.deployment.e2e.kube import Kubectl, processes, switch_off, switch_on
from tests.deployment.e2e.restore_checks import claim_volume, save, wait_for_new_cluster
from tests.deployment.e2e.trials import DISK, PMEM_BUFFER, Trial

HOSTS: Final = {"for-outage": (1, 2, 3), "for-others": (4, 5)}
"""Node numbers by label. Only the first group is powered off."""
OPERATOR: Final = {"job": "raftkv-operator", "namespace": "raftkv-system", "pod": "raftkv-operator-0"}
_CALM: Final = {"nodeLossPolicy": {"replaceAfter": "1h"}}


def hosts_down(stage: Stage, kubectl: Kubectl) -> None:
    """Two of three hosts lose power, one after the other."""
    trial = Trial(kubectl, "outage", "for-outage", **_CALM)
    trial.create()
    leader, (one, other) = trial.leader(), trial.followers()
    assert leader not in (one, other)
    first, second = trial.host_of(one), trial.host_of(other)
    away = ("RaftKVQuorumAtRisk", "RaftKVMembersNotReady")
    with stage.expect_firing("one of three hosts is off", *away, cluster=trial.name):
        switch_off(kubectl, first)
    with stage.expect_firing("two of three hosts are off", "RaftKVQuorumLost", cluster=trial.name):
        switch_off(kubectl, second)
    panels = stage.panels(kubectl.namespace, trial.name)
    panels.expect({"Members with a leader": (0, "red"), "Members without a leader": (3, "red")})
    with stage.expect_resolved("RaftKVQuorumLost", *away, cluster=trial.name):
        switch_on(kubectl, first)
        switch_on(kubectl, second)
    panels.expect({"Members with a leader": (3, "green"), "Members without a leader": (0, "green")})


def _check_no_page(stage: Stage, cluster: str) -> None:
    """Checks that Prometheus saw the cluster without a quorum, and that no critical alert has fired for it."""
    assert stage.prometheus is not None
    stage.wait_for(f'min_over_time(raftkv_operator_cluster_quorum_margin{{cluster="{cluster}"}}[1h]) < 0')
    critical = f'ALERTS{{alertstate="firing", severity="critical", cluster="{cluster}"}}'
    pages = stage.prometheus.series(f"max_over_time({critical}[1h])")
    assert not pages, pages


def never_started(stage: Stage, kubectl: Kubectl) -> None:
    """A new cluster requires a durability level that no host provides."""
    trial = Trial(
        kubectl, "unstarted", "for-others", replicas=1, logBuffer={**PMEM_BUFFER, "minimumDurability": "power"}
    )
    with stage.expect_firing("a new cluster cannot start", "RaftKVStalled", cluster=trial.name):
        trial.apply()
    stage.panels(kubectl.namespace, trial.name).expect({"Members without a leader": (1, "red")})
    with stage.expect_resolved("RaftKVStalled", cluster=trial.name):
        trial.remove()
    _check_no_page(stage, trial.name)


def restored(stage: Stage, kubectl: Kubectl) -> None:
    """A healthy cluster is restored in place."""
    trial = Trial(kubectl, "restored", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    claim_volume(kubectl)
    trial.create()
    old, (backup, _) = trial.status()["clusterID"], save(kubectl, trial.name)
    trial.patch({"recovery": {"clusterID": old, "backTo": {"backup": backup}}})
    wait_for_new_cluster(trial, old)
    _check_no_page(stage, trial.name)


def weak_durability(stage: Stage, kubectl: Kubectl) -> None:
    """A cluster requires a higher durability level than volatile memory provides."""
    trial = Trial(kubectl, "weak", "for-others", replicas=1, **_CALM)
    trial.create()
    with stage.expect_firing("hosts give less than is asked for", "RaftKVDurabilityTooWeak", cluster=trial.name):
        trial.patch({"logBuffer": {"minimumDurability": "power"}})
    with stage.expect_resolved("RaftKVDurabilityTooWeak", cluster=trial.name):
        trial.patch({"logBuffer": {"minimumDurability": PMEM_BUFFER["minimumDurability"]}})


def claim_deleted(stage: Stage, kubectl: Kubectl) -> None:
    """The only member's claim is deleted, and the operator is paused, so that it cannot replace the member yet."""
    trial = Trial(kubectl, "unclaimed", replicas=1, logBuffer=DISK, **_CALM)
    trial.resource["spec"]["scheduling"]["nodeSelector"] = {"for-others": "yes"}
    trial.create()
    trial.patch({"paused": True})
    with stage.expect_firing("a claim is being deleted", "RaftKVClaimsDeleted", cluster=trial.name):
        kubectl.run("delete", "pvc", *trial.claims(), "--wait=false")
    with stage.expect_resolved("RaftKVClaimsDeleted", cluster=trial.name):
        trial.patch({"paused": False})


def backups_failing(stage: Stage, kubectl: Kubectl) -> None:
    """Backups are scheduled every minute, but their PersistentVolumeClaim is missing."""
    trial = Trial(kubectl, "saved", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    trial.create()
    to = {"volume": {"claimName": "forgotten"}}
    schedule = {"cluster": trial.name, "schedule": "* * * * *", "to": to}
    with stage.expect_firing("the volume for backups is missing", "RaftKVBackupMissing", cluster=trial.name):
        kubectl.apply(_object("raftkv.dev/v1alpha1", "RaftKVBackupSchedule", "minutely", schedule))
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    with stage.expect_resolved("RaftKVBackupMissing", cluster=trial.name):
        kubectl.apply(_object("v1", "PersistentVolumeClaim", "forgotten", claim))
    kubectl.run("delete", "rkvbs", "minutely")


def operator_forbidden(stage: Stage, kubectl: Kubectl) -> None:
    """The operator has read-only permissions during a scale-up. Runs last, because it would affect other scenarios."""
    trial = Trial(kubectl, "forbidden", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    trial.create()
    role = json.loads(kubectl.everywhere("get", "clusterrole", "raftkv-operator", "-o", "json"))
    looking = [{**rule, "verbs": [one for one in rule["verbs"] if one in LOOKING]} for rule in role["rules"]]
    with stage.expect_firing("the operator's rights are taken", "RaftKVOperatorCannotAct", pod=OPERATOR["pod"]):
        _set_operator_rules(kubectl, [rule for rule in looking if rule["verbs"]])
        trial.scale(2)
    with stage.expect_resolved("RaftKVOperatorCannotAct", pod=OPERATOR["pod"]):
        _set_operator_rules(kubectl, role["rules"])
    trial.wait("two members", lambda: trial.status().get("readyReplicas") == 2)


def operator_cannot_read(stage: Stage, kubectl: Kubectl) -> None:
    """The operator may not read Secrets, so it cannot observe a cluster. This would also affect other scenarios."""
    trial = Trial(kubectl, "unobserved", "for-others", replicas=1, logBuffer=DISK, **_CALM)
    trial.create()
    rules = json.loads(kubectl.everywhere("get", "clusterrole", "raftkv-operator", "-o", "json"))["rules"]
    reduced = [{**rule, "resources": [name for name in rule["resources"] if name != "secrets"]} for rule in rules]
    with stage.expect_firing("the operator may not read Secrets", "RaftKVQuorumUnknown", cluster=trial.name):
        _set_operator_rules(kubectl, [rule for rule in reduced if rule["resources"]])
        trial.patch({"nodeLossPolicy": {"replaceAfter": "2h"}})  # an edit causes a full read
    with stage.expect_resolved("RaftKVQuorumUnknown", cluster=trial.name):
        _set_operator_rules(kubectl, rules)


def operator_cannot_watch(stage: Stage, kubectl: Kubectl) -> None:
    """The operator loses its permissions, as it does in a deleted namespace. This would also affect other scenarios."""
    Trial(kubectl, "unwatched", "for-others", replicas=1, logBuffer=DISK, **_CALM).create()
    health = 'raftkv_operator_cluster_ready_replicas{cluster="unwatched"}'
    stage.wait_for(health)
    rules = json.loads(kubectl.everywhere("get", "clusterrole", "raftkv-operator", "-o", "json"))["rules"]
    with stage.expect_firing("the operator's role is empty", "RaftKVNamespaceUnwatched", pod=OPERATOR["pod"]):
        _set_operator_rules(kubectl, [])
    stage.wait_for(f"absent({health})")
    with stage.expect_resolved("RaftKVNamespaceUnwatched", pod=OPERATOR["pod"]):
        _set_operator_rules(kubectl, rules)
    stage.wait_for(f"{health} == 1")


def operator_suspended(stage: Stage, kubectl: Kubectl) -> None:
    """The operator's process is suspended with SIGSTOP."""
    pids = processes(r"raftkv operator ", kubectl.folder)
    assert pids
    with stage.expect_firing("the operator stands still", "RaftKVOperatorMissing", namespace=OPERATOR["namespace"]):
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
    with stage.expect_resolved("RaftKVOperatorMissing", namespace=OPERATOR["namespace"]):
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


LOOKING: Final = ("get", "list", "watch")
SIDE_BY_SIDE: Final = (hosts_down, weak_durability, backups_failing, never_started, restored, claim_deleted)
LAST: Final = (operator_forbidden, operator_cannot_read, operator_cannot_watch, operator_suspended)


def _object(version: str, kind: str, name: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _set_operator_rules(kubectl: Kubectl, rules: list[dict[str, Any]]) -> None:
    patch = json.dumps({"rules": rules})
    kubectl.everywhere("patch", "clusterrole", "raftkv-operator", "--type=merge", "-p", patch)
