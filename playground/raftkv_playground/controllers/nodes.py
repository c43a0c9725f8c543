"""Controllers for node lifecycle, taint-based eviction and garbage collection of orphaned pods.

A kubelet renews its Lease in ``kube-node-lease``. If the Lease is older than the grace period, the node's Ready
condition becomes Unknown. Its pods are marked not ready, which removes them from Services.

Node problems are represented as taints. ``NoSchedule`` taints block new pods. ``NoExecute`` taints evict running pods
when their toleration expires, which defaults to five minutes. A pod that is deleted on an unreachable node remains
Terminating until the node recovers and stops it, or until the Node object is deleted.
"""

from __future__ import annotations

from raftkv_playground import client as api
from raftkv_playground.controllers.runtime import Controller, Informers
from raftkv_playground.controllers.scheduling import tolerations
from raftkv_playground.objects import (
    Key,
    Object,
    age_seconds,
    condition,
    deleting,
    key_of,
    now,
    pod_finished,
    pod_ready,
    status_of,
    with_condition,
)

LEASE_NAMESPACE = "kube-node-lease"
GRACE_SECONDS = 40.0
"""Time without a heartbeat after which a node is considered unreachable (node-monitor-grace-period in Kubernetes)."""
RECHECK_SECONDS = 5.0
UNSCHEDULABLE = "node.kubernetes.io/unschedulable"
BY_READINESS = {"False": "node.kubernetes.io/not-ready", "Unknown": "node.kubernetes.io/unreachable"}


def taints_of(node: Object) -> list[Object]:
    """Returns the desired taints of a node. Has no side effects, but reads the clock to timestamp new taints.

    Taints for readiness and cordoning are derived from the node's state. All other taints are preserved.
    """
    readiness = BY_READINESS.get((condition(node, "Ready") or {}).get("status", ""))
    wanted = [(UNSCHEDULABLE, "NoSchedule")] if node["spec"].get("unschedulable") else []
    wanted += [(readiness, "NoSchedule"), (readiness, "NoExecute")] if readiness else []
    ours = {UNSCHEDULABLE, *BY_READINESS.values()}
    kept = [t for t in node["spec"].get("taints") or [] if t["key"] not in ours or (t["key"], t["effect"]) in wanted]
    present = {(taint["key"], taint["effect"]) for taint in kept}
    return kept + [{"key": k, "effect": e, "timeAdded": now()} for k, e in wanted if (k, e) not in present]


def tolerated_seconds(pod: Object, node: Object) -> float | None:
    """Returns the seconds until the pod must be evicted for a NoExecute taint, or None if it can stay indefinitely.

    Has no side effects, but reads the clock.
    """
    left = []
    for taint in node["spec"].get("taints") or []:
        if taint["effect"] != "NoExecute":
            continue
        covering = tolerations(pod, taint)
        bounds = [
            float(toleration["tolerationSeconds"])
            for toleration in covering
            if toleration.get("tolerationSeconds") is not None
        ]
        if bounds or not covering:
            left.append(max(0.0, min(bounds, default=0.0) - age_seconds(taint.get("timeAdded"))))
    return min(left, default=None)


class NodeLifecycle(Controller):
    name = "node-lifecycle-controller"
    primary = api.NODES

    def __init__(self, client: api.ApiClient, informers: Informers, grace_seconds: float = GRACE_SECONDS) -> None:
        super().__init__(client, informers)
        self._grace_seconds = grace_seconds
        informers.of(api.LEASES)
        informers.of(api.PODS)

    async def sync(self, key: Key) -> float | None:
        node = self.store(api.NODES).get(key)
        if node is None:
            return None
        node = {"apiVersion": "v1", "kind": "Node", **node}
        heartbeat_age = self._heartbeat_age_seconds(node) >= self._grace_seconds
        ready = condition(node, "Ready")
        if heartbeat_age and (ready is None or ready["status"] != "Unknown"):
            node = await self._mark_unknown(node)
        taints = taints_of(node)
        if taints != (node["spec"].get("taints") or []):
            await self.client.replace(api.NODES, {**node, "spec": {**node["spec"], "taints": taints}})
        if heartbeat_age:
            await self._mark_pods(key[1])
        return RECHECK_SECONDS

    def _heartbeat_age_seconds(self, node: Object) -> float:
        """Returns the seconds since the node's last heartbeat, from its Lease or its status, whichever is newer."""
        lease = self.store(api.LEASES).get((LEASE_NAMESPACE, node["metadata"]["name"]))
        heartbeats = (
            ((lease or {}).get("spec") or {}).get("renewTime"),
            (condition(node, "Ready") or {}).get("lastHeartbeatTime"),
            node["metadata"].get("creationTimestamp"),
        )
        return min(age_seconds(heartbeat) for heartbeat in heartbeats if heartbeat)

    async def _mark_unknown(self, node: Object) -> Object:
        name = node["metadata"]["name"]
        self.events.record(node, "Normal", "NodeNotReady", f"Node {name} status is now: NodeNotReady")
        unknown = {
            "type": "Ready",
            "status": "Unknown",
            "reason": "NodeStatusUnknown",
            "message": "Kubelet stopped posting node status.",
            "lastHeartbeatTime": (condition(node, "Ready") or {}).get("lastHeartbeatTime"),
        }
        status = {**status_of(node), "conditions": with_condition(status_of(node).get("conditions") or [], unknown)}
        return await self.client.replace(api.NODES, {**node, "status": status}, subresource="status")

    async def _mark_pods(self, node: str) -> None:
        for pod in list(self.store(api.PODS).values()):
            if pod["spec"].get("nodeName") == node and pod_ready(pod):
                not_ready = {"type": "Ready", "status": "False", "reason": "NodeNotReady"}
                conditions = with_condition(status_of(pod).get("conditions") or [], not_ready)
                body = {**pod, "status": {**status_of(pod), "conditions": conditions}}
                await self.client.replace(api.PODS, body, subresource="status")


class TaintEviction(Controller):
    """Deletes pods that do not tolerate a NoExecute taint of their node, or whose toleration has expired."""

    name = "taint-eviction-controller"
    primary = api.PODS

    def __init__(self, client: api.ApiClient, informers: Informers) -> None:
        super().__init__(client, informers)
        self.trigger(api.NODES, self._pods_of_node)

    def _pods_of_node(self, node: Object) -> list[Key]:
        if not any(taint["effect"] == "NoExecute" for taint in node["spec"].get("taints") or []):
            return []
        name = node["metadata"]["name"]
        return [key_of(pod) for pod in self.store(api.PODS).values() if pod["spec"].get("nodeName") == name]

    async def sync(self, key: Key) -> float | None:
        pod = self.store(api.PODS).get(key)
        node = self.store(api.NODES).get(("", (pod or {"spec": {}})["spec"].get("nodeName") or ""))
        if pod is None or node is None or deleting(pod) or pod_finished(pod):
            return None
        left = tolerated_seconds(pod, node)
        if left == 0.0:
            pod = {"apiVersion": "v1", "kind": "Pod", **pod}
            self.events.record(pod, "Normal", "TaintManagerEviction", f"Marking for deletion Pod {'/'.join(key)}")
            await self.client.delete(api.PODS, key[1], key[0], uid=pod["metadata"]["uid"])
            return None
        return left


class PodGarbageCollector(Controller):
    """Force-deletes pods whose node no longer exists, and terminating pods that were never scheduled."""

    name = "pod-garbage-collector"
    primary = api.PODS

    def __init__(self, client: api.ApiClient, informers: Informers) -> None:
        super().__init__(client, informers)
        informers.of(api.NODES).add_handler(self._node_changed)

    def _node_changed(self, type: str, node: Object) -> None:
        if type == "DELETED":
            for key, pod in self.store(api.PODS).items():
                if pod["spec"].get("nodeName") == node["metadata"]["name"]:
                    self.queue.add(key, GRACE_SECONDS)

    async def sync(self, key: Key) -> float | None:
        pod = self.store(api.PODS).get(key)
        if pod is None:
            return None
        node = pod["spec"].get("nodeName")
        lost = node and ("", node) not in self.store(api.NODES) and await self._node_gone(node)
        if lost or (deleting(pod) and not node and not pod_finished(pod)):
            await self.client.delete(api.PODS, key[1], key[0], uid=pod["metadata"]["uid"], grace=0)
        return None

    async def _node_gone(self, name: str) -> bool:
        try:
            await self.client.get(api.NODES, name)
        except api.ApiError as error:
            if error.not_found:
                return True
            raise
        return False
