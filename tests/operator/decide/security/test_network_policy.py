"""``spec.networkPolicy``: which sources the policy admits, and how the operator maintains it."""

import asyncio
from pathlib import Path

import pytest
import yaml
from raftkv_operator.api.types import Names
from raftkv_operator.compare.network_policy import policy_correction
from raftkv_operator.observe.interfaces import DEPLOYMENTS, NETWORK_POLICIES, PODS, KubeError
from raftkv_operator.resources import follower
from raftkv_operator.resources.common import Owner
from raftkv_operator.resources.network_policy import OPERATOR_PODS_VARIABLE, operator_peer

from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.fakes import FakeKube
from tests.support.operator.states import CLUSTER_ID, UID, cases, changed, outline
from tests.support.operator.world import World, sample, settled

OPERATOR = yaml.safe_load((Path(__file__).parents[4] / "deploy/operator.yaml").read_text())
SHOP = {"podSelector": {"matchLabels": {"app": "shop"}}}
CLIENT, PEER, METRICS, HELPER = 2379, 2380, 2381, 9180


@pytest.fixture(autouse=True)
def deployed_operator(monkeypatch):
    (container,) = OPERATOR["spec"]["template"]["spec"]["containers"]
    variables = {one["name"]: one.get("value") for one in container["env"]}
    monkeypatch.setenv(OPERATOR_PODS_VARIABLE, variables[OPERATOR_PODS_VARIABLE])


def open_ports(world, labels, namespace="default", ports=(CLIENT, PEER, METRICS)):
    """Those of the ``ports`` that a pod may connect to, by the rules of Kubernetes."""
    (policy,) = world.of(NETWORK_POLICIES)

    def matches(selector, actual):
        return selector.get("matchLabels", {}).items() <= actual.items()

    def admits(peer):
        if "ipBlock" in peer:
            return peer == labels
        own = {"matchLabels": {"kubernetes.io/metadata.name": "default"}}
        in_namespace = matches(peer.get("namespaceSelector", own), {"kubernetes.io/metadata.name": namespace})
        return in_namespace and matches(peer.get("podSelector", {}), labels)

    assert all(matches(policy["spec"]["podSelector"], pod["metadata"]["labels"]) for pod in world.of(PODS))
    rules = [rule for rule in policy["spec"]["ingress"] if not rule.get("from") or any(map(admits, rule["from"]))]
    return {port["port"] for rule in rules for port in rule["ports"]} & set(ports)


def with_policy(world, **policy):
    world.apply({**sample(), "networkPolicy": policy})
    world.settle()
    return world


def test_only_members_reach_the_peer_port_and_only_chosen_clients_the_client_port():
    world = with_policy(settled(3), clients=[SHOP])
    member = world.pod_of(1)["metadata"]["labels"]
    helper = {"app.kubernetes.io/managed-by": "raftkv-operator", "app.kubernetes.io/instance": "demo"}
    operator = OPERATOR["spec"]["template"]["metadata"]["labels"]
    assert open_ports(world, member) == {CLIENT, PEER, METRICS}
    for labels, namespace in (({"app": "shop"}, "default"), (helper, "default"), (operator, "raftkv-system")):
        assert open_ports(world, labels, namespace) == {CLIENT, METRICS}
    for labels, namespace in (({}, "default"), (member, "other"), ({"app": "shop"}, "other"), (operator, "default")):
        assert open_ports(world, labels, namespace) == {METRICS}


def test_the_operator_and_the_scrapers_reach_the_archiver_and_the_follower():
    prometheus, host_network = {"app": "prometheus"}, {"ipBlock": {"cidr": "10.0.0.0/24"}}
    world = with_policy(
        settled(3), clients=[SHOP, host_network], metrics=[{"podSelector": {"matchLabels": prometheus}}]
    )
    selected = world.of(NETWORK_POLICIES)[0]["spec"]["podSelector"]["matchLabels"]
    backups = BackupWorld()
    backups.schedule(archive={})
    backups.run(30)
    (archiver,) = (one["spec"]["template"] for one in backups.of(DEPLOYMENTS).values())
    assert selected.items() <= archiver["metadata"]["labels"].items() & follower.selector("demo").items()
    assert archiver["spec"]["containers"][0]["ports"][0]["containerPort"] == follower.METRICS_PORT == HELPER
    operator = OPERATOR["spec"]["template"]["metadata"]["labels"]
    for source in ((operator, "raftkv-system"), (prometheus,), (host_network,)):
        assert open_ports(world, *source, ports=[HELPER])
    assert not open_ports(world, {"app": "shop"}, ports=[HELPER])
    assert open_ports(with_policy(world, clients=[], metrics=[]), operator, "raftkv-system", [HELPER])
    assert open_ports(with_policy(world, clients=[]), prometheus, "monitoring", [HELPER])


def test_empty_metrics_open_no_helper_port_if_the_operator_pods_are_unknown(monkeypatch):
    monkeypatch.delenv(OPERATOR_PODS_VARIABLE)
    assert not open_ports(with_policy(settled(3), clients=[], metrics=[]), {}, ports=[HELPER])
    assert open_ports(with_policy(settled(3), clients=[SHOP], metrics=[]), {"app": "shop"}, ports=[HELPER])


def test_empty_client_and_metrics_allowlists_open_no_port_to_application_pods():
    assert open_ports(with_policy(settled(3), clients=[], metrics=[]), {"app": "shop"}) == set()


@pytest.mark.slow
def test_the_policy_exists_before_the_first_member():
    world = World({**sample(), "networkPolicy": {"clients": []}})
    world.settle()
    assert world.writes.index("create NetworkPolicy demo-members") < world.writes.index("create StatefulSet demo-1")


def test_the_policy_follows_the_spec_and_restarts_no_member():
    world = settled(3)
    pods = [pod["metadata"]["uid"] for pod in world.of(PODS)]
    assert not world.of(NETWORK_POLICIES)
    with_policy(world, clients=[{"podSelector": {"matchLabels": {}}}])
    assert open_ports(world, {}) == {CLIENT, METRICS}
    assert world.of(NETWORK_POLICIES)[0]["spec"]["ingress"][1]["from"][-1] == {"podSelector": {}}, "as it is stored"
    with_policy(world, clients=[SHOP], metrics=[SHOP])
    world.of(NETWORK_POLICIES)[0]["spec"]["ingress"][0].pop("from")
    world.settle()
    assert open_ports(world, {}) == set()
    with_policy(world, enabled=False, clients=[SHOP])
    assert not world.of(NETWORK_POLICIES)
    assert [pod["metadata"]["uid"] for pod in world.of(PODS)] == pods


def error_after_enabling(world):
    loop = world.settle()
    world.apply({**sample(), "networkPolicy": {"clients": []}})
    for _ in range(10):
        world.step(loop)
    assert world.condition("Ready")["status"] == "False"
    assert world.condition("Available")["status"] == "True"
    return world.condition("Ready")["message"]


def test_a_policy_of_another_owner_is_left_alone():
    world = settled(3)
    world.store(NETWORK_POLICIES, {"metadata": {"name": "demo-members"}, "spec": {"podSelector": {}}})
    assert "belongs to another owner" in error_after_enabling(world)
    assert world.of(NETWORK_POLICIES)[0]["spec"] == {"podSelector": {}}


def test_missing_rbac_for_network_policies_affects_only_clusters_that_enable_them():
    class OldRole(FakeKube):
        async def get(self, resource, namespace, name):
            if resource is NETWORK_POLICIES:
                raise KubeError(403, "Forbidden", "cannot get networkpolicies")
            return await super().get(resource, namespace, name)

    world = settled(3)
    world.kube = OldRole(world)
    assert "cannot get networkpolicies" in error_after_enabling(world)


@pytest.mark.parametrize("text", ["system", "system/", "/a=b", "system/a", "app.kubernetes.io=x/a=b"])
def test_a_malformed_selector_for_the_operator_pods_is_rejected(text):
    with pytest.raises(ValueError, match="NAMESPACE/LABEL=VALUE"):
        operator_peer(text)


def corrections(world):
    """Returns the corrections with and without ``spec.networkPolicy``."""
    owner = Owner(Names("default", "demo"), UID, CLUSTER_ID)
    specs = (World(sample() | fields).spec for fields in ({"networkPolicy": {"clients": []}}, {}))
    return [asyncio.run(policy_correction(world.kube, spec, owner)) for spec in specs]


@cases(
    {
        "correct": ({}, ["", "Delete"]),
        "edited": ({"spec.ingress": []}, ["Replace", "Delete"]),
        "terminating": ({"metadata.deletionTimestamp": "2026-01-01T00:00:00Z"}, ["", ""]),
        "other owner": ({"metadata.ownerReferences": [{"uid": "other", "controller": True}]}, ["KubeError", ""]),
    }
)
def test_only_the_clusters_own_policy_is_replaced_or_deleted(changes, expected):
    world = World()
    create, _ = corrections(world)
    world.store(NETWORK_POLICIES, changed(create.body, changes))
    assert list(map(outline, corrections(world))) == expected


def test_a_forbidden_read_is_reported_and_any_other_error_is_raised(monkeypatch):
    async def get(*_):
        raise error

    world, error = World(), KubeError(403, "Forbidden", "cannot get networkpolicies")
    monkeypatch.setattr(world.kube, "get", get)
    assert corrections(world) == [error, None]
    error = KubeError(500, "InternalError", "timeout")
    with pytest.raises(KubeError):
        corrections(world)
