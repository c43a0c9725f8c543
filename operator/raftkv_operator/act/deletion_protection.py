"""Writes the deletion protection label, and deletes protected objects that the cluster no longer needs.

The admission policy does not exempt the operator. One policy therefore suits any number of operators, and each of them
can test it with its own credentials.
"""

from __future__ import annotations

from raftkv_operator.api.deletion_protection import ENABLED, LABEL
from raftkv_operator.decide.deletion_protection import SetDeletionProtection
from raftkv_operator.observe.deletion_protection import is_denial
from raftkv_operator.observe.interfaces import Kube, KubeError, Resource


async def set_protection(kube: Kube, namespace: str, action: SetDeletionProtection) -> None:
    """Adds or removes the label, unless the object has changed since it was read."""
    target = action.target
    metadata = {"resourceVersion": target.resource_version, "labels": {LABEL: ENABLED if action.enabled else None}}
    await kube.merge(target.resource, namespace, target.name, {"metadata": metadata})


async def delete_protected(
    kube: Kube, resource: Resource, namespace: str, name: str, uid: str, version: str = ""
) -> None:
    """Like ``Kube.delete``, but removes the label if the policy rejects the deletion. The preconditions still apply."""
    try:
        await kube.delete(resource, namespace, name, uid, version)
    except KubeError as error:
        if not is_denial(error):
            raise
        metadata = {"uid": uid, "labels": {LABEL: None}, **({"resourceVersion": version} if version else {})}
        patched = await kube.merge(resource, namespace, name, {"metadata": metadata})
        await kube.delete(resource, namespace, name, uid, patched["metadata"]["resourceVersion"] if version else "")
