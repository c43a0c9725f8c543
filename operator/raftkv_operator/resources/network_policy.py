"""The optional NetworkPolicy of a cluster (``spec.networkPolicy``). It covers ingress to members and helper pods."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from raftkv_operator.api import constants
from raftkv_operator.api.pods import NetworkPolicySpec
from raftkv_operator.api.types import Names, Object
from raftkv_operator.resources import common

OPERATOR_PODS_VARIABLE: Final = "RAFTKV_OPERATOR_PODS"
"""Identifies the operator's own pods as ``NAMESPACE/LABEL=VALUE,...``. The chart and ``deploy/`` set it."""

_OMITTED_IF_EMPTY: Final = frozenset({"matchLabels", "matchExpressions", "values", "except"})


def policy_name(names: Names) -> str:
    """Returns the name of a cluster's NetworkPolicy."""
    return f"{names.cluster}-members"


def operator_peer(text: str) -> Object | None:
    """Parses ``OPERATOR_PODS_VARIABLE`` into a NetworkPolicyPeer.

    Returns None if the text is empty. Raises ``ValueError`` if it is malformed.
    """
    if not text:
        return None
    namespace, _, selector = text.partition("/")
    pairs = [item.split("=") for item in selector.split(",")]
    if not namespace or "=" in namespace or not all(len(pair) == 2 and pair[0] for pair in pairs):
        raise ValueError(f"{OPERATOR_PODS_VARIABLE} is {text!r}; write it as NAMESPACE/LABEL=VALUE,LABEL=VALUE")
    return {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "podSelector": {"matchLabels": dict(pairs)},
    }


def network_policy(owner: common.Owner, policy: NetworkPolicySpec, operator: Object | None) -> Object:
    """Builds the NetworkPolicy in the form that the API server returns. ``operator`` is from ``operator_peer``."""
    names = owner.names
    members = {"matchLabels": common.selector(names.cluster)}
    members_and_helpers = {
        "matchLabels": {constants.LABEL_MANAGED_BY: constants.MANAGED_BY, constants.LABEL_INSTANCE: names.cluster}
    }
    operators = [operator] if operator is not None else []
    ingress = [
        _rule(constants.PEER_PORT, [{"podSelector": members}]),
        _rule(constants.CLIENT_PORT, [{"podSelector": members_and_helpers}, *operators, *policy.clients]),
    ]
    # Kubernetes reads an empty "from" as every source, so an empty list of sources must produce no rule.
    if policy.metrics is None or policy.metrics:
        ingress.append(_rule(constants.METRICS_PORT, policy.metrics or ()))
    # An operator that no selector matches, for example on the host network, is listed among the clients.
    operators += [source for source in policy.clients if operator is None or "ipBlock" in source]
    if policy.metrics is None or policy.metrics or operators:
        ingress.append(_rule(constants.HELPER_PORT, () if policy.metrics is None else (*operators, *policy.metrics)))
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {
            "name": policy_name(names),
            "namespace": names.namespace,
            "labels": common.labels(owner),
            "ownerReferences": [common.owner_reference(owner)],
        },
        "spec": {"podSelector": members_and_helpers, "policyTypes": ["Ingress"], "ingress": ingress},
    }


def _rule(port: int, sources: Iterable[Object]) -> Object:
    peers = [_as_stored(source) for source in sources]
    return {"ports": [{"port": port, "protocol": "TCP"}], **({"from": peers} if peers else {})}


def _as_stored(value: Any) -> Any:
    """Drops the empty fields that the API server drops, so that a stored policy compares equal to the desired one."""
    if isinstance(value, list):
        return [_as_stored(item) for item in value]
    if isinstance(value, dict):
        return {
            key: _as_stored(item) for key, item in value.items() if item not in ([], {}) or key not in _OMITTED_IF_EMPTY
        }
    return value
