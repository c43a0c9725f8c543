"""The defaults that close a cluster: clients need TLS and a login unless the spec opts out.

The defaults depend on ``spec.version`` alone. Upgrading the operator therefore changes no cluster, and the CRD can
require that the edit which crosses ``FIRST_CLOSED_VERSION`` states both fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from raftkv_operator.api.versions import older

FIRST_CLOSED_VERSION: Final = "0.9.0-0"
"""Includes the pre-releases of 0.9.0."""
APP: Final = "app"
"""The name of the default user, and of its role."""
DEFAULT_AUTH: Final[Mapping[str, Any]] = {
    "enabled": True,
    "roles": [{"name": APP, "permissions": [{"prefix": ""}]}],
    "users": [{"name": APP, "roles": [APP]}],
}


def is_closed_by_default(version: str) -> bool:
    """Returns whether members of this version get the defaults of this module, and a separate peer certificate."""
    return not older(version, FIRST_CLOSED_VERSION)


def unstated_access(spec: Mapping[str, Any]) -> frozenset[str]:
    """Returns those of the fields ``auth`` and ``tls.clients`` that a spec leaves unset."""
    stated = {"auth": "auth" in spec, "tls.clients": "clients" in spec.get("tls", {})}
    return frozenset(name for name, is_stated in stated.items() if not is_stated)
