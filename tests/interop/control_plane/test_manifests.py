"""RaftKV's manifests, chart and custom resource on a real API server."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest
import yaml
from raftkv_operator.api import constants
from raftkv_operator.api.auth import Auth
from raftkv_operator.api.options import RELEASE
from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.observe.object_views import StatefulSetView
from raftkv_operator.resources import member, network_policy, shared
from raftkv_operator.resources.common import Owner

from tests.chart.helm import CLUSTER_CHART, RenderError, helm, missing_prerequisite, render
from tests.chart.values import EVERYTHING
from tests.deployment.e2e.kube import ROOT, wait_until
from tests.interop.control_plane.control_plane import ApiServer
from tests.support import procedures
from tests.support.empty_objects import documented_forms
from tests.support.operator import crd_messages
from tests.support.operator.pod_settings import AFFINITY, ENV, HELPER_PODS
from tests.support.operator.schema import OWNER
from tests.support.operator.spec_cases import (
    CLUSTER_NAMES,
    FORBIDDEN_CHANGES,
    RULE_VIOLATIONS,
    SCHEMA_VIOLATIONS,
    VALID_SPECS,
)

pytestmark = pytest.mark.slow

CLUSTERS = "/apis/raftkv.dev/v1alpha1/namespaces/default/raftkvclusters"
_SECONDS = 60.0
_SKIPPED_KINDS = ("PodMonitor", "PrometheusRule", "CustomResourceDefinition")
"""The Prometheus operator's kinds, and kinds that the tests have already applied."""


def _cluster(spec: dict[str, Any], name: str = "demo") -> dict[str, Any]:
    return {
        "apiVersion": "raftkv.dev/v1alpha1",
        "kind": "RaftKVCluster",
        "metadata": {"name": name},
        "spec": deepcopy(spec),
    }


def _refusal(answer: tuple[int, Any]) -> str:
    status, body = answer
    assert status in (200, 201, 400, 422), body
    return str(body["message"]) if status >= 400 else ""


@pytest.fixture(scope="module")
def served(api: ApiServer) -> Iterator[ApiServer]:
    """An API server that has the CRD and the roles."""
    files = [word for name in ("crd", "crd-backups", "rbac") for word in ("-f", str(ROOT / "deploy" / f"{name}.yaml"))]
    api.in_namespace("raftkv-system").run("apply", *files)
    wait_until("custom resource", lambda: api.call("GET", CLUSTERS)[0] == 200, _SECONDS)
    yield api
    api.kubectl.run("delete", "-f", str(ROOT / "deploy" / "crd.yaml"), "--wait=false")


def test_a_real_api_server_enforces_the_crds_schema_and_validation_rules(served: ApiServer) -> None:
    def said(spec: dict[str, Any], name: str = "demo") -> str:
        path = f"{CLUSTERS}?dryRun=All&fieldValidation=Strict"
        return _refusal(served.call("POST", path, _cluster(spec, name)))

    for spec in VALID_SPECS:
        assert said(spec) == "", spec
    for spec, message in RULE_VIOLATIONS:
        assert message in said(spec), spec
    for spec in SCHEMA_VIOLATIONS:
        assert said(spec), spec
    for name, good in CLUSTER_NAMES:
        assert (said({"replicas": 3}, name) == "") == good, name


def test_pod_settings_and_the_network_policy_are_accepted_and_stored_as_written(served: ApiServer) -> None:
    def created(path: str, body: dict[str, Any]) -> tuple[int, Any]:
        return served.call("POST", f"{path}?dryRun=All&fieldValidation=Strict", body)

    everything = {"podSelector": {"matchLabels": {}}, "namespaceSelector": {"matchExpressions": []}}
    spec = {
        "replicas": 3,
        "pod": {"serviceAccountName": "store", "env": ENV},
        "helperPods": HELPER_PODS,
        "scheduling": {"nodeAffinity": AFFINITY, "leaveHosts": ["old"]},
        "networkPolicy": {"clients": [everything, {"ipBlock": {"cidr": "10.0.0.0/8", "except": []}}]},
    }
    assert _refusal(created(CLUSTERS, _cluster(spec))) == ""
    reserved = {**spec, "pod": {"env": [{"name": "ETCD_DATA_DIR", "value": "/tmp"}]}}
    assert crd_messages.MESSAGE_RESERVED_ENV in _refusal(created(CLUSTERS, _cluster(reserved)))
    parsed = ClusterSpec.parse(spec)
    workload = member.stateful_set(parsed, OWNER, 1)
    assert _refusal(created("/apis/apps/v1/namespaces/default/statefulsets", workload)) == ""
    assert parsed.network_policy is not None
    operator = network_policy.operator_peer("raftkv-system/app.kubernetes.io/name=raftkv-operator")
    policy = network_policy.network_policy(OWNER, parsed.network_policy, operator)
    _, stored = created("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies", policy)
    assert stored["spec"] == policy["spec"], "otherwise the operator would keep rewriting it"


def test_managed_fields_reveal_edits_of_a_stateful_set(served: ApiServer) -> None:
    spec = ClusterSpec.completed({"replicas": 3, "pod": {"env": ENV}, "tls": {}}, {})
    body = member.stateful_set(spec, Owner(Names("default", "edited"), "uid", 1), 1)
    path, written = "/apis/apps/v1/namespaces/default/statefulsets", member.template(spec).fields

    def edit(operation: str, field: str, value: object = None) -> StatefulSetView:
        patch = [{"op": operation, "path": f"/spec/template/spec/containers/0/{field}", "value": value}]
        return StatefulSetView.read(served.call("PATCH", f"{path}/edited-1?fieldManager=person", patch, "json")[1])

    _, created = served.call("POST", f"{path}?fieldManager={constants.FIELD_MANAGER}", body)
    created["spec"]["template"]["spec"] = {"containers": [{"name": "node", "image": "none"}]}
    assert written <= StatefulSetView.read(created).kept_fields, "managedFields alone lists every written field"
    view = edit("remove", "env/0")
    variable = body["spec"]["template"]["spec"]["containers"][0]["env"][0]["name"]
    assert (view.edited_by, written - view.kept_fields) == ("", {f"containers.node.env.{variable}"})
    assert edit("replace", "image", "other").edited_by == "person"


def test_forbidden_spec_changes_are_rejected(served: ApiServer) -> None:
    for number, (old, new, message) in enumerate(FORBIDDEN_CHANGES):
        name = f"it-{number}"
        status, made = served.call("POST", CLUSTERS, _cluster({"replicas": 3, **old}, name))
        assert status == 201, made
        changed = _cluster({"replicas": 3, **new}, name)
        changed["metadata"]["resourceVersion"] = made["metadata"]["resourceVersion"]
        assert message in _refusal(served.call("PUT", f"{CLUSTERS}/{name}?dryRun=All", changed)), new
        assert served.call("DELETE", f"{CLUSTERS}/{name}")[0] == 200


def test_manifests_and_samples_are_accepted_without_a_warning(served: ApiServer) -> None:
    tried = ("apply", "--server-side", "--dry-run=server", "--warnings-as-errors", "-f")
    served.in_namespace("raftkv-system").run(*tried, str(ROOT / "deploy" / "operator.yaml"))
    served.kubectl.run(*tried, str(ROOT / "deploy" / "samples"))


@pytest.mark.skipif(missing_prerequisite() is not None, reason=missing_prerequisite() or "")
@pytest.mark.parametrize(
    "values",
    [{}, {**EVERYTHING, "deletionProtection": {"enabled": True}}, {"namespaces": ["default"]}],
    ids=["plain", "all", "one"],
)
def test_the_rendered_chart_is_accepted_without_a_warning(
    served: ApiServer, values: dict[str, Any], tmp_path: Path
) -> None:
    release = render("raftkv", "raftkv-system", values)
    # The test pod requires its service account, which a dry run does not create.
    objects = [one for one in (*release.objects, *release.hooks) if one["kind"] not in (*_SKIPPED_KINDS, "Pod")]
    by_namespace: dict[str, list[Any]] = {}
    for one in objects:
        by_namespace.setdefault(one["metadata"].get("namespace", "default"), []).append(one)
    for namespace, some in by_namespace.items():
        file = tmp_path / namespace
        file.write_text(yaml.safe_dump_all(some))
        tried = ("apply", "--server-side", "--dry-run=server", "--warnings-as-errors", "-f", str(file))
        served.in_namespace(namespace).run(*tried)


def test_invalid_backups_and_backup_schedules_are_rejected_with_the_expected_messages(served: ApiServer) -> None:
    group = CLUSTERS.rpartition("/")[0]
    to = {"volume": {"claimName": "backups", "path": "prod"}}

    def said(kind: str, spec: dict[str, Any]) -> str:
        body = {"apiVersion": "raftkv.dev/v1alpha1", "kind": kind, "metadata": {"name": "one"}, "spec": spec}
        return _refusal(served.call("POST", f"{group}/{kind.lower()}s?dryRun=All&fieldValidation=Strict", body))

    wait_until("their definitions", lambda: served.call("GET", f"{group}/raftkvbackupschedules")[0] == 200, _SECONDS)
    spec = {"cluster": "demo", "to": to}
    assert said("RaftKVBackup", spec) == ""
    assert said("RaftKVBackupSchedule", {**spec, "schedule": "*/5 0-4 * * MON", "archive": {}}) == ""
    assert "exactly one of s3 and volume" in said("RaftKVBackup", {"cluster": "demo", "to": {}})
    assert "path must not contain '..'" in said(
        "RaftKVBackup", {**spec, "to": {"volume": {"claimName": "a", "path": ".."}}}
    )
    assert "at least one of schedule and archive" in said("RaftKVBackupSchedule", spec)


@pytest.mark.parametrize("kind", ["RaftKVCluster", "RaftKVBackup", "RaftKVBackupSchedule"])
def test_observed_generation_defaults_to_minus_one_so_that_helm_and_flux_wait_for_reconciliation(
    served: ApiServer, kind: str
) -> None:
    backup = {"cluster": "demo", "to": {"volume": {"claimName": "backups"}}}
    specs: dict[str, Any] = {"RaftKVBackup": backup, "RaftKVBackupSchedule": {**backup, "schedule": "@daily"}}
    path = f"{CLUSTERS.rpartition('/')[0]}/{kind.lower()}s"
    wait_until("the definition", lambda: served.call("GET", path)[0] == 200, _SECONDS)
    assert not _refusal(served.call("POST", path, {**_cluster(specs.get(kind, {"replicas": 3}), "new"), "kind": kind}))
    assert served.call("GET", f"{path}/new")[1]["status"] == {"observedGeneration": -1}
    served.call("DELETE", f"{path}/new")


def test_service_fields_are_stored_as_written_and_require_a_matching_service_type(served: ApiServer) -> None:
    fields = {"nodePort": 32379, "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["10.0.0.0/8"]}
    path = f"{CLUSTERS}?dryRun=All&fieldValidation=Strict"
    for name, value in fields.items():
        assert f"service.{name}" in _refusal(
            served.call("POST", path, _cluster({"replicas": 3, "service": {name: value}}))
        )
    spec = {"replicas": 3, "service": {"type": "LoadBalancer", "internalTrafficPolicy": "Local", **fields}}
    assert not _refusal(served.call("POST", path, _cluster(spec)))
    service = shared.shared_objects(OWNER, "", ClusterSpec.parse(spec).service)[2]
    service.body["metadata"]["namespace"] = "default"
    stored = served.call("POST", "/api/v1/namespaces/default/services?dryRun=All", service.body)[1]
    assert shared.in_place(stored, service), stored


def _helm(api: ApiServer, command: str, values_file: Path) -> None:
    """Runs a command of the cluster chart's README."""
    paths = {"charts/raftkv-cluster": str(CLUSTER_CHART), "demo-values.yaml": str(values_file)}
    helm(*(paths.get(word, word) for word in command.split()[1:]), kubeconfig=api.kubectl.kubeconfig)


def test_the_cluster_charts_documented_upgrade_changes_only_the_version(served: ApiServer, tmp_path: Path) -> None:
    values, install, _, scale, uninstall, _ = procedures.CLUSTER_CHART.steps()
    upgrade, _ = procedures.UPGRADE_CLUSTER_CHART.steps()
    file = tmp_path / "values.yaml"
    file.write_text(values + "  tls: {clientCertAuth: true}\n  auth: {enabled: true}\n")
    for command in (install, scale):
        _helm(served, command, file)
    before = served.call("GET", f"{CLUSTERS}/demo")[1]["spec"]
    assert before["replicas"] == 5 and before.keys() >= {"tls", "auth"}
    _helm(served, upgrade.replace("NEW", "9.9.9"), file)
    assert served.call("GET", f"{CLUSTERS}/demo")[1]["spec"] == {**before, "version": "9.9.9"}
    _helm(served, uninstall, file)


def test_helm_4_can_remove_the_last_entry_of_a_field_as_the_manual_describes(served: ApiServer, tmp_path: Path) -> None:
    def apply(fields: dict[str, Any]) -> dict[str, Any]:
        """Returns the stored values of the fields."""
        spec = {"version": RELEASE, "replicas": 3, **fields}
        schedule = {"to": {"volume": {"claimName": "backups"}}, "archive": spec.pop("archive")}
        file = tmp_path / "values.yaml"
        file.write_text(yaml.safe_dump({"spec": spec, "backupSchedule": schedule}))
        _helm(served, "helm upgrade --install emptied charts/raftkv-cluster --values demo-values.yaml", file)
        paths = (CLUSTERS, f"{CLUSTERS.rpartition('/')[0]}/raftkvbackupschedules")
        cluster, schedule = (served.call("GET", f"{path}/emptied")[1]["spec"] for path in paths)
        return {name: (cluster | schedule)[name] for name in fields}

    forms = documented_forms()
    entries: dict[str, Any] = {
        "tls": {"clients": "Required"},
        "auth": {"rootPasswordSecretName": "root"},
        "audit": {"readPrefixes": ["/secrets/"]},
        "defragmentation": {"minReclaimablePercent": 10},
        "securityContext": {"runAsUser": 1000},
        "archive": {"keep": "1d"},
    }
    expected = apply(forms)
    apply(entries)
    # A default of another field keeps these objects from becoming empty.
    assert apply(forms | {name: {} for name in ("defragmentation", "archive")}) == expected
    # No default helps if the removed entry is the defaulted field itself.
    apply(entries | {"tls": {"clientCertAuth": True}, "auth": {"enabled": False}})
    assert apply(forms) == expected
    # An empty list must not remove its parent, which would stop the audit log or leave a removed user in place.
    apply(entries | {"auth": {"users": [{"name": "shop"}]}})
    stored = apply(forms | {"audit": {"readPrefixes": []}, "auth": {"enabled": True, "users": []}})
    assert stored["audit"] == {"readPrefixes": []} and not stored["auth"].get("users")


def test_helm_4_keeps_auth_when_the_last_user_or_role_is_removed(served: ApiServer, tmp_path: Path) -> None:
    """Without `spec.auth`, the operator would not delete the removed user, who could then still log in."""

    def apply(**fields: Any) -> Any:
        file = tmp_path / "values.yaml"
        file.write_text(yaml.safe_dump({"spec": {"version": RELEASE, "replicas": 3, **fields}}))
        _helm(served, "helm upgrade --install revoked charts/raftkv-cluster --values demo-values.yaml", file)
        return served.call("GET", f"{CLUSTERS}/revoked")[1]["spec"].get("auth")

    declared = {"users": [{"name": "shop"}], "roles": [{"name": "shop"}]}
    for before, after in ((declared, {"users": []}), ({"enabled": True, **declared}, {"users": [], "roles": []})):
        apply(auth=before)
        assert Auth.parse({"auth": apply(auth=after)}) == Auth.parse({"auth": {}})
    assert apply(auth={"enabled": False, "users": []})["enabled"] is False
    with pytest.raises(RenderError, match="auth cannot be removed"):
        apply()
