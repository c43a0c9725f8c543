"""Reads and writes the NetworkPolicy of one cluster.

Policies are read by name on each fresh pass and are not watched. The operator therefore also starts where the API
server has no such resource, or where its role does not cover it.
"""

from __future__ import annotations

import os

from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.interfaces import NETWORK_POLICIES, Kube, KubeError
from raftkv_operator.observe.object_views import controller_uid
from raftkv_operator.resources.common import Owner
from raftkv_operator.resources.network_policy import OPERATOR_PODS_VARIABLE, network_policy, operator_peer, policy_name


class NetworkPolicyReconciler:
    """Compares the NetworkPolicy with ``spec.networkPolicy``, and applies the difference."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube
        self._operator = operator_peer(os.environ.get(OPERATOR_PODS_VARIABLE, ""))

    async def differs(self, spec: ClusterSpec, owner: Owner) -> bool:
        """Returns whether ``sync`` has work to do.

        Also returns True if a desired policy may not be read, so that ``sync`` reports the error.
        """
        desired = self._desired(spec, owner)
        try:
            actual = await self._read(owner)
        except KubeError as error:
            if error.code != 403:
                raise
            return desired is not None
        if actual is None or controller_uid(actual) != owner.uid:
            return desired is not None
        # Exact comparison, because any additional rule or source admits more traffic.
        return desired is None or actual["spec"] != desired["spec"]

    async def sync(self, spec: ClusterSpec, owner: Owner) -> None:
        """Creates, replaces or deletes the policy. Never changes a policy that has another owner."""
        namespace, name = owner.names.namespace, policy_name(owner.names)
        desired, actual = self._desired(spec, owner), await self._read(owner)
        owned = actual is not None and controller_uid(actual) == owner.uid
        if desired is None:
            if actual is not None and owned:
                await self._kube.delete(NETWORK_POLICIES, namespace, name, actual["metadata"]["uid"])
        elif actual is None:
            await self._kube.create(NETWORK_POLICIES, namespace, desired)
        elif owned:
            await self._kube.replace(NETWORK_POLICIES, namespace, name, {**actual, "spec": desired["spec"]})
        else:
            message = f"NetworkPolicy {name} belongs to another owner; delete it or remove spec.networkPolicy"
            raise KubeError(403, "Forbidden", message)

    def _desired(self, spec: ClusterSpec, owner: Owner) -> Object | None:
        return None if spec.network_policy is None else network_policy(owner, spec.network_policy, self._operator)

    async def _read(self, owner: Owner) -> Object | None:
        return await self._kube.get(NETWORK_POLICIES, owner.names.namespace, policy_name(owner.names))
