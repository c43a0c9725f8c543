"""Simulated image registries that require a login, for pods with ``imagePullSecrets``.

The playground never pulls images (see ``images``). A registry is therefore only a file that is named after the
registry's host and contains ``USER:PASSWORD``.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from raftkv_playground import client as api
from raftkv_playground.client import ApiClient, ApiError
from raftkv_playground.objects import Object

KEY = ".dockerconfigjson"


def _login(entry: Mapping[str, Any]) -> str:
    """Returns ``USER:PASSWORD`` from a Docker config entry's ``auth``, or from its ``username`` and ``password``."""
    if "auth" in entry:
        return base64.b64decode(entry["auth"], validate=True).decode()
    return f"{entry.get('username', '')}:{entry.get('password', '')}"


def logins(secret: Object, host: str) -> Iterator[str]:
    """Yields the login for ``host`` in a ``kubernetes.io/dockerconfigjson`` Secret, unless it is malformed."""
    try:
        known = json.loads(base64.b64decode((secret.get("data") or {}).get(KEY, "")))["auths"]
        if host in known:
            yield _login(known[host])
    except (ValueError, TypeError, KeyError):
        return


async def pull_denial(client: ApiClient, registries: Path, pod: Object, image: str) -> str:
    """Returns the error message if the registry denies the pod's image pull, and an empty string otherwise."""
    host = image.partition("/")[0]
    registry = registries / host
    if not registry.is_file():
        return ""
    wanted = registry.read_text().strip()
    for reference in pod["spec"].get("imagePullSecrets") or ():
        try:
            secret = await client.get(api.SECRETS, reference["name"], pod["metadata"]["namespace"])
        except ApiError:
            continue  # Like the real kubelet, skip a missing Secret.
        if wanted in logins(secret, host):
            return ""
    return f"pull access denied by {host}: authorization failed: 401 Unauthorized"
