"""The CA and the password with which the page's load generator connects to a cluster."""

from __future__ import annotations

import base64
import ssl
from dataclasses import dataclass, field
from functools import cached_property

from raftkv_playground import client as api
from raftkv_playground.client import ApiClient
from raftkv_playground.page.cluster_state import Cluster

USER = "root"
"""The only user that may write the page's keys whatever ``spec.auth`` declares."""


@dataclass(frozen=True)
class Credentials:
    """``ca`` is empty for a cluster without TLS, and ``password`` for one without users."""

    host: str
    """The name that the members' certificate must have. The page dials an IP address."""
    ca: str
    password: str = field(repr=False)

    @cached_property
    def tls(self) -> ssl.SSLContext | None:
        """The context that verifies the members, or None for plaintext."""
        return ssl.create_default_context(cadata=self.ca) if self.ca else None


async def read_credentials(client: ApiClient, cluster: Cluster) -> Credentials:
    """Reads the cluster's Secrets. Raises ApiError."""
    secrets, _ = await client.list(api.SECRETS, cluster.namespace)
    data = {secret["metadata"]["name"]: secret.get("data") or {} for secret in secrets}

    def value(suffix: str, key: str) -> str:
        return base64.b64decode(data.get(f"{cluster.name}-{suffix}", {}).get(key, "")).decode(errors="replace")

    host = f"{cluster.name}.{cluster.namespace}.svc"
    return Credentials(host, value("tls-client", "ca.crt"), value(f"user-{USER}", "password"))
