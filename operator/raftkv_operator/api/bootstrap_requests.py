"""Keys that identify the requests in ``spec.bootstrap``, and their encoding in an annotation of the claims."""

from __future__ import annotations

import json
import re
from typing import Final

from raftkv_operator.api.types import ClusterSpec, hex_id

NEW: Final = "New"
"""Key of ``identity: New`` without a restore."""
ADOPT: Final = "Adopt "
"""Prefix of the keys of ``identity: Adopt CLUSTER-ID``."""
MAX_REQUESTS: Final = 32
"""Maximum number of keys on a claim. The oldest are dropped first."""

_ACCESS_DETAILS: Final = re.compile(r"\?[^ ,]*|, with Secret \S+$")


def restore_key(title: str) -> str:
    """Returns the key of the restore that has this ``Restore.title``.

    The key does not depend on the credentials or the endpoint.
    """
    return f"restore {_ACCESS_DETAILS.sub('', title)}"


def adopt_key(cluster_id: int) -> str:
    """Returns the key of ``identity: Adopt CLUSTER-ID``."""
    return ADOPT + hex_id(cluster_id)


def superseded_id(spec: ClusterSpec) -> int | None:
    """Returns the ID in ``identity: Supersede CLUSTER-ID``, or None for any other value."""
    word, _, cluster_id = spec.bootstrap_identity.partition(" ")
    return int(cluster_id, 16) if word == "Supersede" else None


def encode_requests(keys: tuple[str, ...]) -> str:
    """Encodes the keys as the value of the claim annotation."""
    return json.dumps(keys)


def decode_requests(text: str | None) -> tuple[str, ...] | None:
    """Returns the keys in the claim annotation, oldest first, or None if it is missing or invalid."""
    try:
        found = json.loads(text or "")
    except ValueError:
        return None
    return tuple(found) if isinstance(found, list) and all(isinstance(key, str) for key in found) else None
