"""Builds the objects that a cluster's members share: the admin Secret, the Services and the PodDisruptionBudget."""

from __future__ import annotations

import base64
from dataclasses import dataclass

from raftkv_operator.api import constants
from raftkv_operator.api.pods import SERVICE_TRAFFIC_FIELDS, EvictionBudget, ServiceSettings
from raftkv_operator.api.types import Object, hex_id
from raftkv_operator.observe.interfaces import DISRUPTION_BUDGETS, SECRETS, SERVICES, Resource
from raftkv_operator.resources import common


@dataclass(frozen=True, slots=True)
class Shared:
    """One shared object: the key that identifies it in decisions, its resource type, and its desired state."""

    key: str
    resource: Resource
    body: Object

    @property
    def name(self) -> str:
        """The object's ``metadata.name``."""
        return str(self.body["metadata"]["name"])


def shared_objects(owner: common.Owner, token: str, service: ServiceSettings | None = None) -> tuple[Shared, ...]:
    """Returns the shared objects in the order in which they are created.

    ``token`` is the admin token for a new Secret. An existing Secret keeps its token. ``service`` holds the user's
    settings for the client Service.
    """
    settings = service or ServiceSettings()
    names = owner.names

    def meta(name: str) -> Object:
        return {
            "name": name,
            "namespace": names.namespace,
            "labels": common.labels(owner),
            "ownerReferences": [common.owner_reference(owner)],
        }

    pods = common.selector(names.cluster)
    pods_of_this_id = {**pods, constants.LABEL_CLUSTER_ID: hex_id(owner.cluster_id)}
    secret: Object = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": meta(names.admin_secret),
        "type": "Opaque",
        "data": {constants.TOKEN_KEY: base64.b64encode(token.encode()).decode()},
    }
    peers: Object = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": meta(names.peer_service),
        "spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": True,
            "selector": pods,
            "ports": [
                _port("client", constants.CLIENT_PORT),
                _port("peer", constants.PEER_PORT),
                _port("metrics", constants.METRICS_PORT),
            ],
        },
    }
    fields = {constants.ANNOTATION_SERVICE_FIELDS: ",".join(settings.traffic)} if settings.traffic else {}
    node_port = {"nodePort": settings.node_port} if settings.node_port else {}
    client: Object = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            **meta(names.client_service),
            **common.custom_metadata(owner, settings.labels, {**settings.annotations, **fields}),
        },
        "spec": {
            "type": settings.type,
            "selector": pods_of_this_id,
            "ports": [{**_port("client", constants.CLIENT_PORT), **node_port}],
            **settings.traffic,
        },
    }
    budget: Object = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": meta(names.disruption_budget),
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": pods}},
    }
    return (
        Shared(f"Secret {names.admin_secret}", SECRETS, secret),
        Shared(f"Service {names.peer_service}", SERVICES, peers),
        Shared(f"Service {names.client_service}", SERVICES, client),
        Shared(f"PodDisruptionBudget {names.disruption_budget}", DISRUPTION_BUDGETS, budget),
    )


def managed_service_fields(service: Object) -> list[str]:
    """Returns the optional fields of a Service's spec that the operator has set."""
    recorded = (service["metadata"].get("annotations") or {}).get(constants.ANNOTATION_SERVICE_FIELDS, "").split(",")
    return [name for name in SERVICE_TRAFFIC_FIELDS if name in recorded]


def in_place(actual: Object | None, desired: Shared) -> bool:
    """Returns whether an object exists and matches its desired state.

    The Secret only needs to contain a token, because the token is generated once. The PodDisruptionBudget may have
    any limit that the operator uses, because the limit is decided separately.
    """
    if actual is None:
        return False
    if desired.resource is SECRETS:
        return bool((actual.get("data") or {}).get(constants.TOKEN_KEY))
    spec = desired.body["spec"]
    if desired.resource is DISRUPTION_BUDGETS and (allowed := evictions(actual)) is not None:
        spec = {**spec, **allowed.limits}
    return common.covers(actual.get("spec"), spec) and not common.metadata_patch(actual, desired.body)


def evictions(budget: Object | None) -> EvictionBudget | None:
    """Returns the evictions that a budget allows, or None if it has a limit that the operator never uses."""
    spec, meta = (budget or {}).get("spec", {}), (budget or {}).get("metadata", {})
    minimum = spec["minAvailable"] if isinstance(spec.get("minAvailable"), int) else 0
    if not minimum and spec.get("maxUnavailable") not in (0, 1):
        return None
    return EvictionBudget(
        spec.get("maxUnavailable", 1),
        spec.get("unhealthyPodEvictionPolicy") == "AlwaysAllow",
        minimum,
        constants.ANNOTATION_BUDGET_DENIED in (meta.get("annotations") or {}),
    )


def read_token(secret: Object) -> str:
    """Returns the admin token in a Secret, or an empty string if it has none."""
    return base64.b64decode((secret.get("data") or {}).get(constants.TOKEN_KEY, "")).decode()


def _port(name: str, port: int) -> Object:
    return {"name": name, "port": port, "targetPort": port, "protocol": "TCP"}
