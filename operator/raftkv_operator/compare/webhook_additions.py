"""Distinguishes the additions of mutating webhooks from manual edits.

The operator reverts a port, an ingress rule or a DNS name that someone adds to one of its objects. It cannot revert
what a webhook adds, because the webhook also runs for the correction. The response to a write shows those additions.
As long as the object keeps that spec, it is presented to the comparisons as it was sent.

The responses are kept only in memory. A restarted operator writes each affected object once more, without effect.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any, Final

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import CERTIFICATES, NETWORK_POLICIES, SERVICES, Kube, Resource
from raftkv_operator.resources.common import includes

_STRICTLY_COMPARED: Final = (CERTIFICATES, NETWORK_POLICIES, SERVICES)
"""The comparisons of all other kinds ignore additions."""


class WebhookAdditions:
    """Wraps one cluster's ``Kube``. It hides the fields that were added to a spec during the operator's last write."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube
        self._last_writes: dict[tuple[Resource, str], tuple[Object, Object]] = {}
        """The sent spec and the stored spec of each object, by resource and name."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._kube, name)

    def hide(self, resource: Resource, actual: Object | None) -> Object | None:
        """Returns the object with the spec that the operator sent, unless the spec has been edited since."""
        if actual is None or resource not in _STRICTLY_COMPARED:
            return actual
        sent, stored = self._last_writes.get((resource, actual["metadata"]["name"]), (None, None))
        is_unedited = stored is not None and actual.get("spec") == stored
        return {**actual, "spec": deepcopy(sent)} if is_unedited else actual

    async def get(self, resource: Resource, namespace: str, name: str) -> Object | None:
        """Returns the object without the additions, or None if it does not exist."""
        return self.hide(resource, await self._kube.get(resource, namespace, name))

    async def create(self, resource: Resource, namespace: str, body: Object) -> Object:
        """Creates an object, and records the additions."""
        return self._record(resource, body, await self._kube.create(resource, namespace, body))

    async def replace(self, resource: Resource, namespace: str, name: str, body: Object) -> Object:
        """Replaces an object, and records the additions."""
        return self._record(resource, body, await self._kube.replace(resource, namespace, name, body))

    async def merge(
        self, resource: Resource, namespace: str, name: str, patch: Object, subresource: str = ""
    ) -> Object:
        """Applies a merge patch, and records the additions. A patch of the spec must hold the whole desired spec."""
        return self._record(resource, patch, await self._kube.merge(resource, namespace, name, patch, subresource))

    def _record(self, resource: Resource, request: Object, response: Object) -> Object:
        if resource in _STRICTLY_COMPARED and "spec" in request:
            sent = {field: value for field, value in request["spec"].items() if value is not None}
            stored = response["spec"]
            is_harmful = resource is NETWORK_POLICIES and _defeats_policy(stored, sent)
            if includes(stored, sent) and not is_harmful:
                self._last_writes[resource, response["metadata"]["name"]] = deepcopy((sent, stored))
        return response


def _defeats_policy(stored: Object, sent: Object) -> bool:
    """Returns whether additions leave the members unprotected or disconnected, which must be reported."""
    selects_other_pods = stored.get("podSelector") != sent.get("podSelector")
    blocks_all_egress = "Egress" in stored.get("policyTypes", ()) and not stored.get("egress")
    return selects_other_pods or blocks_all_egress
