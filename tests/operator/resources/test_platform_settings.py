"""Settings that platforms require, and notations that users expect to work."""

import pytest
from raftkv_operator.api.pods import LABEL_ZONE, PodSettings
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.interfaces import CLAIMS, NODES, SECRETS, SERVICES
from raftkv_operator.resources.member import template

from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.log_buffers import edit, pod_uids
from tests.support.operator.world import settled


def test_custom_env_of_a_backup_pod_can_add_a_proxy_but_cannot_override_variables_set_by_the_operator():
    world, proxy = BackupWorld(), {"name": "HTTPS_PROXY", "value": "http://proxy.example:3128"}
    world.objects["raftkvclusters", "demo"]["spec"]["helperPods"] = {"env": [proxy, {"name": "TMPDIR", "value": "/"}]}
    world.backup()
    world.run(60)
    env = world.executed[-1]["spec"]["containers"][0]["env"]
    assert proxy in env and [item["value"] for item in env if item["name"] == "TMPDIR"] == ["/scratch"]


@pytest.mark.parametrize(("mode", "keys"), [("ScheduleAnyway", ["rack"]), ("DoNotSchedule", ["rack", LABEL_ZONE])])
def test_a_schedule_anyway_topology_spread_constraint_replaces_the_default_constraint(mode, keys):
    settings = PodSettings(spread=({"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": mode},))
    assert [entry["topologyKey"] for entry in settings.to_spec({})["topologySpreadConstraints"]] == keys


@pytest.mark.parametrize(("written", "released"), [("7d", "168h"), ("1d12h", "24h12h"), (1000, "1000"), (0, "0")])
def test_auto_compaction_retention_is_passed_to_members_in_a_format_that_every_release_parses(written, released):
    specs = ({"replicas": 3, "options": {"autoCompaction": {"retention": value}}} for value in (written, released))
    first, second = map(template, map(ClusterSpec.parse, specs))
    assert first == second


def test_setting_run_as_non_root_in_the_spec_leaves_the_pod_template_unchanged():
    specs = ({"replicas": 3, "securityContext": {"fsGroup": 5, **more}} for more in ({}, {"runAsNonRoot": True}))
    first, second = map(template, map(ClusterSpec.parse, specs))
    assert first == second


def test_users_whose_names_differ_only_by_hyphen_or_underscore_get_separate_password_secrets():
    world = settled(1)
    edit(world, auth={"users": [{"name": "my_app"}, {"name": "my-app"}]})
    world.settle()
    assert world.accounts.passwords["my_app"] != world.accounts.passwords["my-app"]
    edit(world, auth={"users": [{"name": "my_app"}]})
    world.settle()
    assert world.get(SECRETS, "demo-user-my.app") and not world.get(SECRETS, "demo-user-my-app")


def test_the_service_gets_its_load_balancer_class():
    world = settled(1)
    edit(world, service={"type": "LoadBalancer", "loadBalancerClass": "example.com/internal"})
    world.settle()
    assert world.get(SERVICES, "demo")["spec"]["loadBalancerClass"] == "example.com/internal"


@pytest.mark.slow
def test_existing_and_new_claims_get_labels_and_annotations():
    world = settled(1)
    pods, options = pod_uids(world), "argocd.argoproj.io/sync-options"
    labels = {"team": "a", "app.kubernetes.io/managed-by": "other"}
    edit(world, replicas=3, storage={"labels": labels, "annotations": {"tier": "fast", options: "Replace=false"}})
    world.settle()
    world.check_settled()
    assert pods < pod_uids(world)
    for metadata in (claim["metadata"] for claim in world.of(CLAIMS)):
        assert (metadata["labels"]["team"], metadata["annotations"]["tier"]) == ("a", "fast")
        assert metadata["annotations"][options] == "Replace=false,Prune=false,Delete=false"


@pytest.mark.slow
@pytest.mark.parametrize("local_disks", [True, False])
def test_the_status_warns_of_local_volumes_on_karpenter_nodes_until_pods_are_annotated_do_not_disrupt(local_disks):
    world = settled(3, local_disks)
    for node in world.of(NODES):
        node["metadata"]["labels"]["karpenter.sh/nodepool"] = "default"
    world.settle()
    assert ("karpenter.sh/do-not-disrupt" in world.status["message"]) == local_disks
    edit(world, pod={"annotations": {"karpenter.sh/do-not-disrupt": "true"}})
    world.settle()
    assert "karpenter" not in world.status["message"]
