"""Keys that identify the requests in ``spec.bootstrap``, and their encoding in an annotation of the claims."""

from __future__ import annotations

import json
import re
from typing import Final

from raftkv_operator.api.types import ClusterSpec, hex_id

NEW: Final = "New"
"""Key of ``identity: New`` without a restore."""
MAX_REQUESTS: Final = 32
"""Maximum number of keys on a claim. The oldest are dropped first."""

_ACCESS_DETAILS: Final = re.compile(r"\?[^ ,]*|, with Secret \S+$")


def restore_key(title: str) -> str:
    """The key of a restore with this ``Restore.title``. Other credentials or another endpoint give the same key."""
    return f"restore {_ACCESS_DETAILS.sub('', title)}"


def adopt_key(cluster_id: int) -> str:
    """The key of ``identity: Adopt CLUSTER-ID``."""
    return f"Adopt {hex_id(cluster_id)}"


def superseded_id(spec: ClusterSpec) -> int | None:
    """The ID in ``identity: Supersede CLUSTER-ID``; None for any other value."""
    word, _, cluster_id = spec.bootstrap_identity.partition(" ")
    return int(cluster_id, 16) if word == "Supersede" else None


def encode_requests(keys: tuple[str, ...]) -> str:
    """The value of the annotation."""
    return json.dumps(keys)


def decode_requests(text: str | None) -> tuple[str, ...] | None:
    """The keys in the annotation, oldest first; None if it is missing or invalid."""
    try:
        found = json.loads(text or "")
    except ValueError:
        return None
    return tuple(found) if isinstance(found, list) and all(isinstance(one, str) for one in found) else None
