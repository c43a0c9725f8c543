"""User-supplied Kubernetes settings for the members' pods, the client Service and the NetworkPolicy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from raftkv_operator.api.objects import Object

PULL_SECRETS: Final = "pullSecrets"
REQUIRED_AFFINITY: Final = "requiredDuringSchedulingIgnoredDuringExecution"
LABEL_ZONE: Final = "topology.kubernetes.io/zone"
DO_NOT_DISRUPT: Final = "karpenter.sh/do-not-disrupt"
_ZONE_SPREAD: Final = {"maxSkew": 1, "topologyKey": LABEL_ZONE, "whenUnsatisfiable": "ScheduleAnyway"}
"""The default constraint for zones. It is a preference, because a cluster may have few zones or no zone labels."""


@dataclass(frozen=True, slots=True)
class PodSettings:
    """User-supplied settings of the members' pods.

    A change takes effect only when a member restarts. A change of the pull secrets alone does not restart a running
    member.
    """

    digest: str = ""
    """Image digest. If empty, the image is selected by its tag."""
    pull_secrets: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    priority_class: str = ""
    spread: tuple[Object, ...] = ()
    service_account: str = ""
    env: tuple[Object, ...] = ()
    node_affinity: Object = field(default_factory=dict)

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Parses the pod settings from a whole validated ``spec``."""
        image, pod = spec.get("image", {}), spec.get("pod", {})
        scheduling = spec.get("scheduling", {})
        return cls(
            digest=image.get("digest", ""),
            pull_secrets=tuple(entry["name"] for entry in image.get("pullSecrets", ())),
            labels=dict(pod.get("labels", {})),
            annotations=dict(pod.get("annotations", {})),
            priority_class=scheduling.get("priorityClassName", ""),
            spread=tuple(scheduling.get("topologySpreadConstraints", ())),
            service_account=pod.get("serviceAccountName", ""),
            env=tuple(pod.get("env", ())),
            node_affinity=dict(scheduling.get("nodeAffinity", {})),
        )

    @property
    def required_node_terms(self) -> tuple[Object, ...]:
        """Node selector terms of which a member's node must match at least one. Empty if every node qualifies."""
        return tuple(self.node_affinity.get(REQUIRED_AFFINITY, {}).get("nodeSelectorTerms", ()))

    def settings(self) -> Object | None:
        """Returns the fields that release 0.2.0 knows, for comparison with a pod's. Returns None if none is set.

        That release compares the whole value, so newer fields have their own entries in ``api.template.SETTINGS``.
        """
        found = {
            "digest": self.digest,
            PULL_SECRETS: list(self.pull_secrets),
            "labels": dict(self.labels),
            "annotations": dict(self.annotations),
            "priorityClassName": self.priority_class,
            "topologySpreadConstraints": [dict(entry) for entry in self.spread],
        }
        return {name: value for name, value in found.items() if value} or None

    def to_spec(self, selector: Mapping[str, str]) -> Object:
        """Returns the fields to merge into a pod's ``spec``.

        ``selector`` matches the cluster's members, and becomes the label selector of each topology spread constraint.
        """
        found: Object = {}
        if self.pull_secrets:
            found["imagePullSecrets"] = [{"name": name} for name in self.pull_secrets]
        if self.service_account:
            found["serviceAccountName"] = self.service_account
        if self.priority_class:
            found["priorityClassName"] = self.priority_class
        # The scheduler scores only nodes that have the keys of all soft constraints. On nodes without zones, the
        # default would therefore disable the user's own.
        replaced = any(
            e["topologyKey"] == LABEL_ZONE or e["whenUnsatisfiable"] == "ScheduleAnyway" for e in self.spread
        )
        default = () if replaced else (_ZONE_SPREAD,)
        counted = {"labelSelector": {"matchLabels": dict(selector)}}
        found["topologySpreadConstraints"] = [{**entry, **counted} for entry in (*self.spread, *default)]
        return found


@dataclass(frozen=True, slots=True)
class EvictionBudget:
    """The settings of the PodDisruptionBudget that depend on the state of the cluster."""

    max_unavailable: int
    unready_pods: bool = False
    """Whether an unready pod may always be evicted."""
    min_available: int = 0
    """If set, the budget allows its one eviction by this number of ready pods instead of ``maxUnavailable``."""
    min_available_denied: bool = field(default=False, compare=False)
    """Whether an admission policy has denied ``minAvailable``."""

    @property
    def limits(self) -> dict[str, int | None]:
        """The budget's two alternative fields, as a merge patch. The API server accepts only one of them."""
        if self.min_available:
            return {"minAvailable": self.min_available, "maxUnavailable": None}
        return {"minAvailable": None, "maxUnavailable": self.max_unavailable}


SERVICE_TRAFFIC_FIELDS = (
    "externalTrafficPolicy",
    "internalTrafficPolicy",
    "loadBalancerSourceRanges",
    "loadBalancerClass",
)
"""Fields of ``spec.service`` that are copied to the Service's spec."""


@dataclass(frozen=True, slots=True)
class ServiceSettings:
    """The parsed ``spec.service``, which configures the client Service."""

    type: str = "ClusterIP"
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    node_port: int = 0
    traffic: Mapping[str, Any] = field(default_factory=dict)
    """The ``SERVICE_TRAFFIC_FIELDS`` that are set."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Parses ``service`` from a whole validated ``spec``."""
        service = spec.get("service", {})
        return cls(
            service.get("type", "ClusterIP"),
            dict(service.get("labels", {})),
            dict(service.get("annotations", {})),
            service.get("nodePort", 0),
            {name: service[name] for name in SERVICE_TRAFFIC_FIELDS if name in service},
        )


@dataclass(frozen=True, slots=True)
class NetworkPolicySpec:
    """``spec.networkPolicy``. Each source is a Kubernetes NetworkPolicyPeer."""

    clients: tuple[Object, ...] = ()
    metrics: tuple[Object, ...] | None = None
    """Sources that may read metrics. None allows every source."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self | None:
        """Reads a whole validated ``spec``. Returns None if it asks for no policy."""
        policy = spec.get("networkPolicy")
        if policy is None or not policy.get("enabled", True):
            return None
        return cls(tuple(policy["clients"]), tuple(policy["metrics"]) if "metrics" in policy else None)
