"""Observes the pods that request a Kubernetes node for a member (``decide.membership.node_requests``)."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import DISRUPTION_BUDGETS, PODS, KubeReader
from raftkv_operator.observe.object_views import blocked_reason, controller_uid
from raftkv_operator.observe.timestamps import parse_time

APPLICATION: Final = "raftkv-node-request"
ANNOTATION_REQUEST: Final = "raftkv.dev/node-request"
"""``NUMBER GENERATION``: the member, and the generation of the spec from which the pod was built."""
LABEL_HOST_OF: Final = "raftkv.dev/host-of"
"""UID of the member pod whose host the request checks. It is absent from a request for another host."""
LABEL_DISK_OF: Final = "raftkv.dev/disk-of"
"""UID of the claim whose host the pod guards (``decide.storage.disk_guards``). It is absent from other requests."""
CORDON_TOLERATION: Final = {"key": "node.kubernetes.io/unschedulable", "operator": "Exists", "effect": "NoSchedule"}


@dataclass(frozen=True, slots=True)
class NodeRequestView:
    """Observed state of a node request pod."""

    name: str
    uid: str
    generation: int
    created: datetime | None
    host: str
    phase: str
    deleting: bool
    blocked_reason: str
    host_of: str
    disk_of: str = ""
    tolerates_cordon: bool = False
    has_budget: bool = False
    """Whether the pod is a disk guard, and its PodDisruptionBudget exists."""


async def read_node_requests(
    kube: KubeReader, namespace: str, cluster: str, uid: str, *, with_budgets: bool
) -> dict[int, NodeRequestView]:
    """Returns the node requests that the custom resource ``uid`` owns or that were orphaned, by member number."""
    selector = f"{constants.LABEL_NAME}={APPLICATION},{constants.LABEL_INSTANCE}={cluster}"
    # The budgets are read first, so that a pod that is listed with a budget cannot have been evicted since.
    budgets = await kube.select(DISRUPTION_BUDGETS, namespace, selector) if with_budgets else []
    protected = {owner["uid"] for budget in budgets for owner in budget["metadata"].get("ownerReferences") or ()}
    found = {}
    for pod in await kube.select(PODS, namespace, selector):
        meta = pod["metadata"]
        annotations = meta.get("annotations") or {}
        number, _, generation = annotations.get(ANNOTATION_REQUEST, "").partition(" ")
        if controller_uid(pod) in (uid, "") and number.isdecimal() and generation.isdecimal():
            found[int(number)] = NodeRequestView(
                name=meta["name"],
                uid=meta["uid"],
                generation=int(generation),
                created=parse_time(meta.get("creationTimestamp")),
                host=pod["spec"].get("nodeName") or "",
                phase=(pod.get("status") or {}).get("phase", "Pending"),
                deleting="deletionTimestamp" in meta,
                blocked_reason=blocked_reason(pod.get("status") or {}),
                host_of=meta["labels"].get(LABEL_HOST_OF, ""),
                disk_of=meta["labels"].get(LABEL_DISK_OF, ""),
                tolerates_cordon=CORDON_TOLERATION in (pod["spec"].get("tolerations") or ()),
                has_budget=meta["uid"] in protected,
            )
    return found
