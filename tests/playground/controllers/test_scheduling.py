"""The scheduler's choice of a node."""

from __future__ import annotations

from typing import Any

from raftkv_playground.controllers.scheduling import SELECTED_NODE, ClusterState, choose
from raftkv_playground.objects import Object

HOST = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"


def a_node(name: str, zone: str = "a", ready: bool = True, **spec: Any) -> Object:
    return {
        "metadata": {"name": name, "labels": {HOST: name, ZONE: zone}},
        "spec": spec,
        "status": {"conditions": [{"type": "Ready", "status": "True" if ready else "False"}]},
    }


def a_pod(name: str = "p", node: str | None = None, labels: dict[str, str] | None = None, **spec: Any) -> Object:
    return {
        "metadata": {"name": name, "namespace": "ns", "uid": f"uid-{name}", "labels": labels or {}},
        "spec": {"containers": [], **({"nodeName": node} if node else {}), **spec},
    }


def three_nodes() -> list[Object]:
    return [a_node("n1", "a"), a_node("n2", "b"), a_node("n3", "c")]


def required(kind: str, terms: Any) -> Object:
    return {kind: {"requiredDuringSchedulingIgnoredDuringExecution": terms}}


def test_least_loaded_node_is_chosen_and_ties_are_broken_by_name() -> None:
    assert choose(a_pod(), ClusterState(three_nodes(), [])).node == "n1"
    assert choose(a_pod(), ClusterState(three_nodes(), [a_pod("x", "n1"), a_pod("y", "n2")])).node == "n3"


def test_node_selector_and_affinity_restrict_the_choice_of_node() -> None:
    world = ClusterState(three_nodes(), [])
    assert choose(a_pod(nodeSelector={HOST: "n2"}), world).node == "n2"
    for expression, node in (
        ({"key": HOST, "operator": "In", "values": ["n3"]}, "n3"),
        ({"key": HOST, "operator": "NotIn", "values": ["n1", "n2"]}, "n3"),
        ({"key": ZONE, "operator": "Exists"}, "n1"),
    ):
        terms = {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}
        assert choose(a_pod(affinity=required("nodeAffinity", terms)), world).node == node
    by_name = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}
    affinity = required("nodeAffinity", {"nodeSelectorTerms": [by_name]})
    assert choose(a_pod(affinity=affinity), world).node == "n2"
    nothing = required("nodeAffinity", {"nodeSelectorTerms": [{}]})
    assert choose(a_pod(affinity=nothing), world).node is None, "an empty term matches no node"


def test_unschedulable_message_counts_cordoned_tainted_and_unready_nodes() -> None:
    taint = {"key": "k", "value": "v", "effect": "NoSchedule"}
    nodes = [a_node("n1", unschedulable=True), a_node("n2", taints=[taint]), a_node("n3", ready=False)]
    choice = choose(a_pod(), ClusterState(nodes, []))
    assert choice.node is None
    assert choice.message() == (
        "0/3 nodes are available: 1 node(s) had untolerated taint {k: v}, 1 node(s) were not ready, "
        "1 node(s) were unschedulable. no new claims to deallocate, preemption: 0/3 nodes are available: "
        "3 Preemption is not helpful for scheduling."
    )
    tolerating = a_pod(tolerations=[{"key": "k", "operator": "Exists"}])
    assert choose(tolerating, ClusterState(nodes, [])).node == "n2"
    prefer = [a_node("n1", taints=[{**taint, "effect": "PreferNoSchedule"}]), a_node("n2")]
    assert choose(a_pod(), ClusterState(prefer, [])).node == "n2"


def anti_affinity(kind: str) -> Object:
    term = {"labelSelector": {"matchLabels": {"app": "x"}}, "topologyKey": HOST}
    if kind == "required":
        return required("podAntiAffinity", [term])
    return {
        "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]}
    }


def test_required_and_preferred_pod_anti_affinity_are_honored() -> None:
    there = [a_pod("a", "n1", {"app": "x"}), a_pod("b", "n2", {"app": "x"})]
    assert (
        choose(a_pod(labels={"app": "x"}, affinity=anti_affinity("required")), ClusterState(three_nodes(), there)).node
        == "n3"
    )
    full = [*there, a_pod("c", "n3", {"app": "x"})]
    crowd = choose(a_pod(labels={"app": "x"}, affinity=anti_affinity("required")), ClusterState(three_nodes(), full))
    assert crowd.node is None
    assert crowd.message().startswith("0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules. ")
    assert crowd.message().endswith(
        "preemption: 0/3 nodes are available: 3 No preemption victims found for incoming pod."
    )
    crowded = [*there, *(a_pod(f"z{i}", "n3") for i in range(5))]
    assert choose(a_pod(affinity=anti_affinity("preferred")), ClusterState(three_nodes(), crowded)).node == "n3"
    assert choose(a_pod(affinity=anti_affinity("preferred")), ClusterState(three_nodes(), full)).node == "n1"


def test_anti_affinity_of_existing_pods_applies_to_new_pods() -> None:
    there = [a_pod("a", "n1", {"app": "x"}, affinity=anti_affinity("required"))]
    assert choose(a_pod(labels={"app": "x"}), ClusterState(three_nodes(), there)).node == "n2"
    assert choose(a_pod(labels={"app": "y"}), ClusterState(three_nodes()[:1], there)).node == "n1"
    other_namespace = {**there[0], "metadata": {**there[0]["metadata"], "namespace": "other"}}
    assert choose(a_pod(labels={"app": "x"}), ClusterState(three_nodes()[:1], [other_namespace])).node == "n1"


def test_topology_spread_constraints_take_precedence_over_node_load() -> None:
    constraint = {
        "maxSkew": 1,
        "topologyKey": ZONE,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "x"}},
    }
    nodes = [a_node("n1", "a"), a_node("n2", "b")]
    there = [a_pod("a", "n1", {"app": "x"}), *(a_pod(f"z{i}", "n2") for i in range(9))]
    pod = a_pod(labels={"app": "x"}, topologySpreadConstraints=[constraint])
    assert choose(pod, ClusterState(nodes, there)).node == "n2", "skew takes precedence over load"
    nodes[1]["spec"]["unschedulable"] = True
    assert choose(pod, ClusterState(nodes, there)).node is None
    soft = a_pod(labels={"app": "x"}, topologySpreadConstraints=[{**constraint, "whenUnsatisfiable": "ScheduleAnyway"}])
    assert choose(soft, ClusterState(nodes, there)).node == "n1"


def with_claim(name: str = "p", **more: Any) -> Object:
    return a_pod(name, volumes=[{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}], **more)


def test_volume_claims_constrain_the_choice_of_node() -> None:
    missing = choose(with_claim(), ClusterState(three_nodes(), [])).message()
    assert missing.startswith('0/3 nodes are available: persistentvolumeclaim "c" not found. ')
    claim = {"metadata": {"name": "c", "namespace": "ns"}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}
    terms = [{"matchExpressions": [{"key": HOST, "operator": "In", "values": ["n2"]}]}]
    volume = {"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}}
    assert choose(with_claim(), ClusterState(three_nodes(), [], {("ns", "c"): claim}, {"v": volume})).node == "n2"
    promised = {"metadata": {"name": "c", "namespace": "ns", "annotations": {SELECTED_NODE: "n3"}}, "spec": {}}
    assert choose(with_claim(), ClusterState(three_nodes(), [], {("ns", "c"): promised})).node == "n3"


def test_read_write_once_pod_admits_one_pod() -> None:
    claim = {"metadata": {"name": "c", "namespace": "ns"}, "spec": {"accessModes": ["ReadWriteOncePod"]}}
    claims = {("ns", "c"): claim}
    assert choose(with_claim(), ClusterState(three_nodes(), [], claims)).node == "n1"
    other = with_claim("q")
    other["spec"]["nodeName"] = "n1"
    choice = choose(with_claim(), ClusterState(three_nodes(), [other], claims))
    assert choice.node is None and "ReadWriteOncePod" in choice.message()
