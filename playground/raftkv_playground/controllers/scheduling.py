"""The scheduler, which assigns pods to nodes.

``choose`` is a pure function. A node must pass every filter: cordon, taints, node selector and affinity, volume node
affinity, required pod affinity and anti-affinity, and hard topology spread. The feasible node with the highest score is
selected. The score considers preferred affinities and anti-affinities and soft topology spread, and then favours the
node with the fewest pods. Ties are broken by node name, so decisions are deterministic. CPU and memory requests are
ignored, because the playground's nodes share one machine and enforce no limits.

An unschedulable pod stays Pending with the condition ``PodScheduled=False``. An Event summarizes the reasons in
kube-scheduler's format. The pod is retried whenever nodes, pods or volumes change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from raftkv_playground import client as api
from raftkv_playground.controllers.runtime import Controller, Informers
from raftkv_playground.objects import (
    Key,
    Object,
    annotations_of,
    condition_true,
    deleting,
    key_of,
    labels_of,
    now,
    pod_finished,
    requirements_match,
    selector_matches,
    status_of,
    with_condition,
)

SCHEDULER_NAME = "default-scheduler"
SELECTED_NODE = "volume.kubernetes.io/selected-node"
HOSTNAME = "kubernetes.io/hostname"


@dataclass(slots=True)
class ClusterState:
    """The cluster state used for scheduling. ``pods`` contains all pods that are bound to a node and not finished."""

    nodes: Sequence[Object]
    pods: Sequence[Object]
    claims: Mapping[Key, Object] = field(default_factory=dict)
    volumes: Mapping[str, Object] = field(default_factory=dict)


CLAIM_TAKEN = "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode"
OTHER_PODS = frozenset(
    {
        CLAIM_TAKEN,
        "node(s) didn't match pod anti-affinity rules",
        "node(s) didn't satisfy existing pods anti-affinity rules",
        "node(s) didn't match pod topology spread constraints",
    }
)
"""Filter failures that are caused by other pods.

Kubernetes could resolve them by preempting pods of lower priority. In the playground, all pods have the same priority.
"""


@dataclass(slots=True)
class Choice:
    """The result of scheduling one pod.

    ``node`` is None if no node fits. In that case ``reasons`` holds the reason for each node, and ``whole`` is set if a
    single reason rules out all nodes.
    """

    node: str | None
    reasons: dict[str, str] = field(default_factory=dict)
    whole: str = ""

    def message(self) -> str:
        """Returns the failure message in kube-scheduler's format, including why preemption would not help.

        An example is ``0/3 nodes are available: 1 node(s) were unschedulable, ...``.
        """
        if not self.reasons:
            return "no nodes available to schedule pods"
        none = f"0/{len(self.reasons)} nodes are available"
        victims = Counter(
            "No preemption victims found for incoming pod"
            if reason in OTHER_PODS
            else "Preemption is not helpful for scheduling"
            for reason in self.reasons.values()
        )
        why = self.whole or _counted(Counter(self.reasons.values()))
        return f"{none}: {why}. no new claims to deallocate, preemption: {none}: {_counted(victims)}."


def _counted(reasons: Counter[str]) -> str:
    return ", ".join(sorted(f"{count} {reason}" for reason, count in reasons.items()))


def choose(pod: Object, cluster: ClusterState) -> Choice:
    """Selects the node for ``pod``, or reports why no node fits. Has no side effects."""
    whole = _whole_pod_reason(pod, cluster)
    if whole:
        return Choice(None, {node["metadata"]["name"]: whole for node in cluster.nodes}, whole)
    reasons: dict[str, str] = {}
    matching: list[tuple[float, str]] = []
    for node in cluster.nodes:
        name = node["metadata"]["name"]
        reason = _filter(pod, node, cluster)
        if reason:
            reasons[name] = reason
        else:
            matching.append((-_score(pod, node, cluster), name))
    if matching:
        return Choice(min(matching)[1])
    return Choice(None, reasons)


# -- filters


def _whole_pod_reason(pod: Object, cluster: ClusterState) -> str | None:
    """Returns a reason that rules out every node (a missing, lost or terminating claim), or None if there is none."""
    namespace = pod["metadata"]["namespace"]
    for name in claim_names(pod):
        claim = cluster.claims.get((namespace, name))
        if claim is None:
            return f'persistentvolumeclaim "{name}" not found'
        if deleting(claim):
            return f'persistentvolumeclaim "{name}" is being deleted'
        if status_of(claim).get("phase") == "Lost":
            return f'persistentvolumeclaim "{name}" bound to non-existent persistentvolume'
    return None


def _taken(pod: Object, cluster: ClusterState) -> str | None:
    """Returns a failure reason if another pod uses one of this pod's ReadWriteOncePod claims, and otherwise None."""
    namespace = pod["metadata"]["namespace"]
    for name in claim_names(pod):
        if "ReadWriteOncePod" not in (cluster.claims[(namespace, name)]["spec"].get("accessModes") or []):
            continue
        for other in cluster.pods:
            same = other["metadata"]["uid"] == pod["metadata"]["uid"]
            if not same and other["metadata"]["namespace"] == namespace and name in claim_names(other):
                return CLAIM_TAKEN
    return None


def claim_names(pod: Object) -> list[str]:
    """Returns the names of the PersistentVolumeClaims that the pod's volumes reference."""
    volumes = pod["spec"].get("volumes") or []
    return [v["persistentVolumeClaim"]["claimName"] for v in volumes if v.get("persistentVolumeClaim")]


def _filter(pod: Object, node: Object, cluster: ClusterState) -> str | None:
    checks: tuple[Callable[[], str | None], ...] = (
        lambda: _cordon(pod, node),
        lambda: _taint(pod, node),
        lambda: None if _node_affinity(pod, node) else "node(s) didn't match Pod's node affinity/selector",
        lambda: _taken(pod, cluster),
        lambda: _volumes(pod, node, cluster),
        lambda: _pod_affinity(pod, node, cluster),
        lambda: _spread(pod, node, cluster),
    )
    for check in checks:
        reason = check()
        if reason:
            return reason
    return None


def _tolerates(toleration: Object, taint: Object) -> bool:
    if toleration.get("effect") and toleration["effect"] != taint["effect"]:
        return False
    if toleration.get("operator", "Equal") == "Exists":
        return not toleration.get("key") or toleration["key"] == taint["key"]
    return toleration.get("key") == taint["key"] and (toleration.get("value") or "") == (taint.get("value") or "")


def tolerations(pod: Object, taint: Object) -> list[Object]:
    """Returns the pod's tolerations that match the taint."""
    return [toleration for toleration in pod["spec"].get("tolerations") or [] if _tolerates(toleration, taint)]


def _cordon(pod: Object, node: Object) -> str | None:
    taint = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}
    if node["spec"].get("unschedulable") and not tolerations(pod, taint):
        return "node(s) were unschedulable"
    return None


def _taint(pod: Object, node: Object) -> str | None:
    for taint in node["spec"].get("taints") or []:
        if taint["effect"] in ("NoSchedule", "NoExecute") and not tolerations(pod, taint):
            value = f": {taint['value']}" if taint.get("value") else ": "
            return f"node(s) had untolerated taint {{{taint['key']}{value}}}"
    # Also reject a node that is not ready but has not been tainted yet.
    return None if condition_true(node, "Ready") else "node(s) were not ready"


def node_term_matches(term: Object, node: Object) -> bool:
    """Returns True if the node satisfies all label and ``metadata.name`` expressions of a nodeSelectorTerm.

    An empty term matches no node.
    """
    expressions, fields = term.get("matchExpressions") or [], term.get("matchFields") or []
    if not expressions and not fields:
        return False
    return requirements_match(expressions, labels_of(node)) and requirements_match(
        fields, {"metadata.name": node["metadata"]["name"]}
    )


def _node_affinity(pod: Object, node: Object) -> bool:
    wanted = pod["spec"].get("nodeSelector") or {}
    if any(labels_of(node).get(key) != value for key, value in wanted.items()):
        return False
    required = _affinity(pod, "nodeAffinity").get("requiredDuringSchedulingIgnoredDuringExecution")
    return required is None or any(node_term_matches(term, node) for term in required["nodeSelectorTerms"])


def _affinity(pod: Object, kind: str) -> Object:
    return (pod["spec"].get("affinity") or {}).get(kind) or {}


def _volumes(pod: Object, node: Object, cluster: ClusterState) -> str | None:
    """Returns the reason why the pod's volumes rule out the node, or None if they do not.

    Bound volumes must be accessible from the node. An unbound claim must not have a different selected node.
    """
    namespace = pod["metadata"]["namespace"]
    for name in claim_names(pod):
        claim = cluster.claims[(namespace, name)]
        volume = cluster.volumes.get(claim["spec"].get("volumeName") or "")
        required = (((volume or {}).get("spec") or {}).get("nodeAffinity") or {}).get("required")
        if required and not any(node_term_matches(term, node) for term in required["nodeSelectorTerms"]):
            return "node(s) didn't match PersistentVolume's node affinity"
        selected = annotations_of(claim).get(SELECTED_NODE)
        if volume is None and selected and selected != node["metadata"]["name"]:
            return "node(s) had volume node affinity conflict"
    return None


def _term_selects(term: Object, owner: Object, other: Object) -> bool:
    """Returns True if a pod affinity or anti-affinity term of ``owner`` selects the pod ``other``."""
    namespaces = term.get("namespaces") or [owner["metadata"]["namespace"]]
    everywhere = term.get("namespaceSelector") == {}
    if not everywhere and other["metadata"]["namespace"] not in namespaces:
        return False
    return selector_matches(term.get("labelSelector"), labels_of(other))


def _domain(node: Object | None, key: str) -> str | None:
    return labels_of(node).get(key) if node else None


def _nodes_by_name(cluster: ClusterState) -> dict[str, Object]:
    return {node["metadata"]["name"]: node for node in cluster.nodes}


def _in_domain(cluster: ClusterState, node: Object, key: str) -> list[Object]:
    """Returns the bound pods whose node has the same value for the topology ``key`` as ``node``."""
    value, nodes = _domain(node, key), _nodes_by_name(cluster)
    if value is None:
        return []
    return [pod for pod in cluster.pods if _domain(nodes.get(pod["spec"].get("nodeName") or ""), key) == value]


def _required(pod: Object, kind: str) -> list[Object]:
    return _affinity(pod, kind).get("requiredDuringSchedulingIgnoredDuringExecution") or []


def _pod_affinity(pod: Object, node: Object, cluster: ClusterState) -> str | None:
    for term in _required(pod, "podAntiAffinity"):
        if any(_term_selects(term, pod, other) for other in _in_domain(cluster, node, term["topologyKey"])):
            return "node(s) didn't match pod anti-affinity rules"
    # The anti-affinity rules of existing pods also apply to the incoming pod.
    for other in cluster.pods:
        for term in _required(other, "podAntiAffinity"):
            if _term_selects(term, other, pod) and other in _in_domain(cluster, node, term["topologyKey"]):
                return "node(s) didn't satisfy existing pods anti-affinity rules"
    for term in _required(pod, "podAffinity"):
        present = any(_term_selects(term, pod, other) for other in _in_domain(cluster, node, term["topologyKey"]))
        anywhere = any(_term_selects(term, pod, other) for other in cluster.pods)
        # The first pod of a group with affinity to itself is allowed, although no matching pod exists yet.
        if not present and (anywhere or not _term_selects(term, pod, pod)):
            return "node(s) didn't match pod affinity rules"
    return None


def _spread_counts(constraint: Object, pod: Object, cluster: ClusterState) -> dict[str, int]:
    """Returns the number of matching pods per topology domain, for the domains that the pod's node affinity allows."""
    key = constraint["topologyKey"]
    counts: dict[str, int] = {}
    nodes = _nodes_by_name(cluster)
    for node in cluster.nodes:
        value = _domain(node, key)
        if value is not None and _node_affinity(pod, node):
            counts.setdefault(value, 0)
    for other in cluster.pods:
        value = _domain(nodes.get(other["spec"].get("nodeName") or ""), key)
        same = other["metadata"]["namespace"] == pod["metadata"]["namespace"]
        if value in counts and same and not deleting(other):
            counts[value] += selector_matches(constraint.get("labelSelector"), labels_of(other))
    return counts


def _spread(pod: Object, node: Object, cluster: ClusterState) -> str | None:
    for constraint in pod["spec"].get("topologySpreadConstraints") or []:
        if constraint.get("whenUnsatisfiable", "DoNotSchedule") != "DoNotSchedule":
            continue
        counts = _spread_counts(constraint, pod, cluster)
        value = _domain(node, constraint["topologyKey"])
        if value is None or value not in counts:
            return "node(s) didn't match pod topology spread constraints (missing required label)"
        fewest = min(counts.values()) if len(counts) >= (constraint.get("minDomains") or 1) else 0
        if counts[value] + 1 - fewest > int(constraint.get("maxSkew", 1)):
            return "node(s) didn't match pod topology spread constraints"
    return None


# -- scores

_PREFERENCE = 1_000.0
"""Score weight of a preference. It is large enough to always outweigh the number of pods on a node."""


def _score(pod: Object, node: Object, cluster: ClusterState) -> float:
    score = 0.0
    preferred = "preferredDuringSchedulingIgnoredDuringExecution"
    for entry in _affinity(pod, "nodeAffinity").get(preferred) or []:
        if node_term_matches(entry["preference"], node):
            score += _PREFERENCE * float(entry["weight"])
    for kind, sign in (("podAffinity", 1), ("podAntiAffinity", -1)):
        for entry in _affinity(pod, kind).get(preferred) or []:
            term = entry["podAffinityTerm"]
            near = sum(_term_selects(term, pod, other) for other in _in_domain(cluster, node, term["topologyKey"]))
            score += sign * _PREFERENCE * float(entry["weight"]) * near
    for constraint in pod["spec"].get("topologySpreadConstraints") or []:
        if constraint.get("whenUnsatisfiable", "DoNotSchedule") != "DoNotSchedule":
            value = _domain(node, constraint["topologyKey"])
            score -= _PREFERENCE * _spread_counts(constraint, pod, cluster).get(value or "", 0)
    for taint in node["spec"].get("taints") or []:
        if taint["effect"] == "PreferNoSchedule" and not tolerations(pod, taint):
            score -= _PREFERENCE
    name = node["metadata"]["name"]
    return score - len([other for other in cluster.pods if other["spec"].get("nodeName") == name])


class Scheduler(Controller):
    name = SCHEDULER_NAME
    primary = api.PODS

    def __init__(self, client: api.ApiClient, informers: Informers) -> None:
        super().__init__(client, informers)
        self._bound_to: dict[str, str] = {}
        """Maps pod uid to node for bindings that the informer may not have observed yet."""
        for resource in (api.NODES, api.PERSISTENT_VOLUMES, api.PERSISTENT_VOLUME_CLAIMS):
            self.trigger(resource, lambda _item: self._waiting())
        self.trigger(api.PODS, lambda pod: self._waiting() if deleting(pod) or pod_finished(pod) else [])
        informers.of(api.PODS).add_handler(self._forget)

    def _forget(self, type: str, pod: Object) -> None:
        if type == "DELETED":
            self._bound_to.pop(pod["metadata"]["uid"], None)
            for key in self._waiting():
                self.queue.add(key)

    def _waiting(self) -> list[Key]:
        return [key_of(pod) for pod in self.store(api.PODS).values() if self._is_own_pod(pod)]

    def _is_own_pod(self, pod: Object) -> bool:
        spec = pod["spec"]
        return (
            not spec.get("nodeName")
            and spec.get("schedulerName", SCHEDULER_NAME) == SCHEDULER_NAME
            and not deleting(pod)
            and not pod_finished(pod)
            and not spec.get("schedulingGates")
            and pod["metadata"]["uid"] not in self._bound_to
        )

    def cluster(self) -> ClusterState:
        pods = []
        for pod in self.store(api.PODS).values():
            node = pod["spec"].get("nodeName") or self._bound_to.get(pod["metadata"]["uid"])
            if node and not pod_finished(pod):
                pods.append({**pod, "spec": {**pod["spec"], "nodeName": node}})
        return ClusterState(
            nodes=sorted(self.store(api.NODES).values(), key=key_of),
            pods=pods,
            claims=self.store(api.PERSISTENT_VOLUME_CLAIMS),
            volumes={key[1]: item for key, item in self.store(api.PERSISTENT_VOLUMES).items()},
        )

    async def sync(self, key: Key) -> float | None:
        pod = self.store(api.PODS).get(key)
        if pod is None or not self._is_own_pod(pod):
            return None
        pod = {"apiVersion": "v1", "kind": "Pod", **pod}
        choice = choose(pod, self.cluster())
        if choice.node is None:
            await self._report_unschedulable(pod, choice.message())
            return None
        if await self._annotate_claims(pod, choice.node):
            return 1.0
        await self._bind(pod, choice.node)
        return None

    async def _annotate_claims(self, pod: Object, node: str) -> bool:
        """Annotates the pod's unbound claims with the selected node, as WaitForFirstConsumer provisioning requires.

        Returns True while any claim is unbound.
        """
        waiting = False
        namespace = pod["metadata"]["namespace"]
        for name in claim_names(pod):
            claim = self.store(api.PERSISTENT_VOLUME_CLAIMS)[(namespace, name)]
            if status_of(claim).get("phase") == "Bound":
                continue
            waiting = True
            if not claim["spec"].get("volumeName") and SELECTED_NODE not in annotations_of(claim):
                patch = {"metadata": {"annotations": {SELECTED_NODE: node}}}
                await self.client.patch(api.PERSISTENT_VOLUME_CLAIMS, name, namespace, patch)
        return waiting

    async def _bind(self, pod: Object, node: str) -> None:
        metadata = pod["metadata"]
        binding = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": metadata["name"], "namespace": metadata["namespace"], "uid": metadata["uid"]},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        }
        await self.client.create(api.PODS, binding, metadata["namespace"], name=metadata["name"], subresource="binding")
        self._bound_to[metadata["uid"]] = node
        message = f"Successfully assigned {metadata['namespace']}/{metadata['name']} to {node}"
        self.events.record(pod, "Normal", "Scheduled", message)

    async def _report_unschedulable(self, pod: Object, message: str) -> None:
        metadata = pod["metadata"]
        wanted = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
        if generation := metadata.get("generation"):
            wanted["observedGeneration"] = generation
        conditions = status_of(pod).get("conditions") or []
        if any(wanted.items() <= entry.items() for entry in conditions):
            return
        self.events.record(pod, "Warning", "FailedScheduling", message)
        status = {**status_of(pod), "conditions": with_condition(conditions, wanted, now())}
        status.setdefault("phase", "Pending")
        await self.client.replace(api.PODS, {**pod, "metadata": metadata, "status": status}, subresource="status")
