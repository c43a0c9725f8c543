"""Compares the NetworkPolicy of one cluster with ``spec.networkPolicy``.

Policies are read by name on each fresh pass and are not watched. The operator therefore also starts where the API
server has no such resource, or where its role does not cover it.
"""

from __future__ import annotations

import os

from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.interfaces import NETWORK_POLICIES, Kube, KubeError
from raftkv_operator.observe.object_views import controller_uid
from raftkv_operator.resources.common import Owner
from raftkv_operator.resources.network_policy import OPERATOR_PODS_VARIABLE, network_policy, operator_peer, policy_name
from raftkv_operator.resources.writes import Create, Delete, Replace, Write


async def policy_correction(kube: Kube, spec: ClusterSpec, owner: Owner) -> Write | KubeError | None:
    """Returns the write that corrects the policy, the error that prevents this, or None if the policy is correct.

    The error is reported as the failure of the action, so that the members are still reconciled.
    """
    name = policy_name(owner.names)
    try:
        actual = await kube.get(NETWORK_POLICIES, owner.names.namespace, name)
    except KubeError as error:
        if error.code != 403:
            raise
        return error if spec.network_policy is not None else None
    owned = actual is not None and controller_uid(actual) == owner.uid
    if spec.network_policy is None:
        if actual is None or not owned or "deletionTimestamp" in actual["metadata"]:
            return None
        return Delete(NETWORK_POLICIES, name, actual["metadata"]["uid"])
    desired = network_policy(owner, spec.network_policy, operator_peer(os.environ.get(OPERATOR_PODS_VARIABLE, "")))
    if actual is None:
        return Create(NETWORK_POLICIES, desired)
    if not owned:
        message = f"NetworkPolicy {name} belongs to another owner; delete it or set spec.networkPolicy.enabled to false"
        return KubeError(403, "Forbidden", message)
    # Exact comparison, because any additional rule or source admits more traffic.
    return Replace(NETWORK_POLICIES, {**actual, "spec": desired["spec"]}) if actual["spec"] != desired["spec"] else None
