"""Detects changes in the Secrets of a long-running helper pod.

A process never sees a new value in an environment variable. A digest of the Secrets in the pod template makes the
Deployment replace its pod when one of them changes.
"""

from __future__ import annotations

import hashlib
import json
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import SECRETS, Kube

ANNOTATION_CREDENTIALS: Final = f"{constants.GROUP}/credentials"


def secret_names(pod_spec: Object) -> list[str]:
    """Returns the names of the Secrets that a pod mounts or reads into environment variables."""
    names = {volume["secret"]["secretName"] for volume in pod_spec.get("volumes", ()) if "secret" in volume}
    for container in pod_spec["containers"]:
        references = (variable.get("valueFrom", {}).get("secretKeyRef") for variable in container.get("env", ()))
        names.update(reference["name"] for reference in references if reference)
    return sorted(names)


async def digest(kube: Kube, namespace: str, pod_spec: Object) -> str | None:
    """Returns a digest of the data in a pod's Secrets, or None if a Secret is missing.

    On None, the caller keeps the previous digest: the running pod may still work, and a new one could not start.
    """
    parts = []
    for name in secret_names(pod_spec):
        secret = await kube.get(SECRETS, namespace, name)
        if secret is None:
            return None
        # The uid is a salt, so that a reader of the pod cannot test password guesses against the digest.
        parts.append([secret["metadata"]["uid"], secret.get("data") or {}])
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:16]
