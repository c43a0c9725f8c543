"""Describes a member that stays unready although nothing reports an error, and no work is running (J22)."""

from __future__ import annotations

from raftkv_operator.api.remedy import Remedy
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.peer_links import ALLOW_PEER_TRAFFIC
from raftkv_operator.diagnose.remedies import RESTART_TIME
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.state import Observed


def silent_wait(observed: Observed, number: int) -> Finding | None:
    """Finds the step at which an unready member has stayed for longer than a normal restart."""
    workload, pod = observed.sets.get(number), observed.pods.get(number)
    is_meant_to_run = workload is not None and workload.replicas > 0
    if not is_meant_to_run or observed.unready_for(number) < RESTART_TIME + observed.load_allowance(number):
        return None
    name = f"{observed.name}-{number}"
    if pod is None:
        evidence = f"{name}: its StatefulSet has created no pod"
        return Finding(evidence=evidence, remedy=_inspect(observed, "statefulset", name))
    is_host_lost = not observed.placement.hosts.get(pod.host, HostView()).usable
    is_working = pod.loading or number in observed.health.pulling_images
    if is_working or is_host_lost:  # A lost host has its own timer and remedies (J2).
        return None
    if pod.deleting or not pod.running:
        evidence = f"{name}: its pod is {pod.readiness.summary}"
        return Finding(evidence=evidence, remedy=_inspect(observed, "pod", pod.name))
    if _is_isolated(observed, number):
        return Finding(evidence=f"{name} responds to the operator, but not to the leader", remedy=ALLOW_PEER_TRAFFIC)
    return None


def _is_isolated(observed: Observed, number: int) -> bool:
    """Returns whether a running member has no contact with the leader. A member that catches up has contact."""
    node, conf = observed.nodes.get(number), observed.configuration
    if node is None or conf is None or node.phase not in (NodePhase.LATCHED, NodePhase.OPENED):
        return False
    if node.withholds_vote or node.member_id == conf.leader_id:
        return False
    state = conf.member(node.member_id)
    return state is not None and not state.recent_active


def _inspect(observed: Observed, kind: str, name: str) -> Remedy:
    command = ("kubectl", "describe", kind, name, "-n", observed.namespace)
    return Remedy("FixError", "Find out what Kubernetes is waiting for", command)
