"""Settings for member and helper pods: validation, the pods that get them, and the restarts that they cause."""

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.preparation import Preparation
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.interfaces import BACKUPS, CLUSTERS, DEPLOYMENTS, PODS
from raftkv_operator.observe.object_views import StatefulSetView
from raftkv_operator.resources import helper_pods, member

from tests.support.operator import crd_messages
from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.pod_settings import AFFINITY, ENV, HELPER_PODS, PREFERRED, REQUIRED, TOLERATIONS, ZONES
from tests.support.operator.schema import OWNER, SCHEMA, _broken_rules, _validate
from tests.support.operator.world import sample, settled


def parsed(**fields):
    assert _validate({"replicas": 3, **fields}) == []
    return ClusterSpec.parse({"replicas": 3, **fields})


def test_service_account_env_and_resources_reach_the_member_pod_and_its_restore_init_container():
    resources = HELPER_PODS["resources"]
    spec = parsed(pod={"serviceAccountName": "store", "env": ENV}, resources=resources)
    restore = Preparation(title="a backup", remedy="", arguments=("snapshot", "restore"))
    pod = member.stateful_set(spec, OWNER, 1, preparation=restore)["spec"]["template"]["spec"]
    (node,), (prepare,) = pod["containers"], pod["initContainers"]
    assert pod["serviceAccountName"] == "store"
    assert node["env"][-2:] == ENV
    assert prepare["env"] == [{"name": "TMPDIR", "value": "/tmp"}, ENV[0]]
    assert prepare["resources"] == resources


@pytest.mark.parametrize("name", ["RAFTKV_DATA_DIR", "ETCD_FORCE_NEW_CLUSTER", "POD_IP", "POD_NAME", "NODE_NAME"])
def test_environment_variables_that_would_set_member_flags_are_rejected(name):
    from_secret = {"valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}
    for value in ({"value": "x"}, from_secret):
        assert crd_messages.MESSAGE_RESERVED_ENV in broken_item_rules({"name": name, **value})
        assert broken_item_rules({"name": f"MY_{name}", **value}) == []


def broken_item_rules(variable):
    schema = SCHEMA["properties"]["spec"]["properties"]["pod"]["properties"]["env"]["items"]
    return list(_broken_rules(schema, variable, None))


def test_the_crd_rejects_the_reserved_cluster_label_in_spec_helper_pods():
    spec = {"replicas": 3, "helperPods": {"labels": {constants.LABEL_CLUSTER: "demo"}}}
    assert _validate(spec) == [crd_messages.MESSAGE_HELPER_LABELS]


@pytest.mark.parametrize(("host", "operator", "named"), [("n1", "In", "n1"), ("", "NotIn", "old")])
def test_the_operator_adds_pinned_or_excluded_hosts_to_every_required_node_affinity_term(host, operator, named):
    spec = parsed(scheduling={"nodeAffinity": AFFINITY, "leaveHosts": ["old"]})
    body = member.stateful_set(spec, OWNER, 1, host=host)
    fields = [{"key": "metadata.name", "operator": operator, "values": [named]}]
    terms = [{**term, "matchFields": fields} for term in ZONES]
    assert body["spec"]["template"]["spec"]["affinity"]["nodeAffinity"] == {
        REQUIRED: {"nodeSelectorTerms": terms},
        **PREFERRED,
    }
    body["metadata"]["uid"] = "uid"
    assert StatefulSetView.read(body).pinned_to == host


def test_changing_spec_helper_pods_restarts_no_member():
    world = settled(3)
    pods = [pod["metadata"]["uid"] for pod in world.of(PODS)]
    world.apply({**sample(), "helperPods": HELPER_PODS})
    world.settle()
    assert [pod["metadata"]["uid"] for pod in world.of(PODS)] == pods


def check_customized(pod, more_tolerations=()):
    assert pod["metadata"]["labels"]["sidecar.istio.io/inject"] == "false"
    assert pod["metadata"]["labels"][constants.LABEL_MANAGED_BY] == constants.MANAGED_BY
    assert pod["metadata"]["labels"][constants.LABEL_INSTANCE] == "demo", "the NetworkPolicy admits it by this label"
    assert pod["metadata"]["annotations"]["linkerd.io/inject"] == "disabled"
    assert (pod["spec"]["serviceAccountName"], pod["spec"]["tolerations"]) == (
        "backup",
        [*TOLERATIONS, *more_tolerations],
    )
    assert [one["resources"] for one in pod["spec"]["containers"]] == [HELPER_PODS["resources"]]


@pytest.fixture
def backups():
    world = BackupWorld()
    world.of(CLUSTERS)["demo"]["spec"]["helperPods"] = HELPER_PODS
    return world


def test_spec_helper_pods_applies_to_the_log_archiver_deployment(backups):
    backups.schedule(archive={})
    backups.run(10)
    (archive,) = backups.of(DEPLOYMENTS).values()
    leaves_failed_host = [
        {
            "key": f"node.kubernetes.io/{taint}",
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": seconds,
        }
        for taint, seconds in (("unreachable", 0), ("not-ready", 30))
    ]
    check_customized(archive["spec"]["template"], leaves_failed_host)


def test_an_archiver_leaves_a_failed_host_although_the_members_tolerate_every_taint():
    world, everything = BackupWorld(), {"operator": "Exists"}
    world.of(CLUSTERS)["demo"]["spec"]["scheduling"] = {"tolerations": [everything]}
    world.schedule(archive={})
    world.run(10)
    (archive,) = world.of(DEPLOYMENTS).values()
    *first, last = archive["spec"]["template"]["spec"]["tolerations"]
    assert ([one["tolerationSeconds"] for one in first], last) == ([0, 30], everything)


def test_an_archiver_that_waits_for_its_old_pod_is_updated(backups):
    backups.schedule(archive={})
    backups.run(10)
    (archive,) = backups.of(DEPLOYMENTS).values()
    archive["spec"]["strategy"] = {"type": "Recreate"}
    backups.run(120)
    (archive,) = backups.of(DEPLOYMENTS).values()
    rolling = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
    assert archive["spec"]["strategy"] == rolling


def test_spec_helper_pods_applies_to_backup_pods_and_to_backup_deletion_pods_after_the_cluster_is_deleted(backups):
    ran = {}

    def succeed(pod):
        ran[pod["spec"]["containers"][0]["args"][1]] = pod
        return ""

    backups.pod_outcome = succeed
    backups.backup(deletionPolicy="Delete")
    backups.run(30)
    del backups.objects[CLUSTERS.plural, "demo"]
    backups.remove(BACKUPS, "one")
    backups.run(30)
    check_customized(ran["save"])
    check_customized(ran["delete"])


def test_backup_and_archiver_pods_inherit_member_tolerations_and_keep_explicit_container_resources():
    own = {"limits": {"memory": "8Gi"}}
    pod = {"metadata": {}, "spec": {"initContainers": [{"resources": {}}], "containers": [{"resources": own}]}}
    spec = parsed(scheduling={"tolerations": TOLERATIONS}, helperPods={"resources": HELPER_PODS["resources"]})
    assert helper_pods.customize(pod, helper_pods.runs_as(spec))["spec"] == {
        "tolerations": TOLERATIONS,
        "initContainers": [{"resources": HELPER_PODS["resources"]}],
        "containers": [{"resources": own}],
    }


@pytest.mark.parametrize(
    ("state", "phase"),
    [({"terminated": {"exitCode": 0}}, "Succeeded"), ({"terminated": {"exitCode": 1}}, "Failed"), ({}, "Running")],
)
def test_running_sidecars_are_ignored_when_deciding_whether_a_backup_pod_has_finished(state, phase):
    sidecar = {"name": "istio-proxy", "state": {"running": {}}}
    pod = {"status": {"phase": "Running", "containerStatuses": [sidecar, {"name": "backup", "state": state}]}}
    assert helper_pods.phase(pod, "backup") == phase
