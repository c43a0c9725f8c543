"""Validates the names by which a spec refers to other objects.

The CRDs do not reject invalid names, so that a manifest that an earlier release accepted can still be applied.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

_SUBDOMAIN: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_REFERENCE: Final = re.compile(
    r"([sS]ecretName|\.claimName|ClassName|AccountName|\.backup|^spec\.cluster|(Ref|pullSecrets\[\d+\])\.name)$"
)
_MAPS: Final = ("labels", "annotations", "nodeSelector", "matchLabels")
"""Fields whose keys the user chooses, so that a key can resemble a reference."""


def invalid_references(value: Any, path: str = "spec") -> Iterator[str]:
    """Yields one message for each name in a spec that no Kubernetes object can have."""
    if isinstance(value, dict):
        for key in sorted(value.keys() - _MAPS):
            yield from invalid_references(value[key], f"{path}.{key}")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from invalid_references(item, f"{path}[{index}]")
    elif isinstance(value, str) and value and _REFERENCE.search(path) and not _SUBDOMAIN.fullmatch(value):
        yield f"{path} is {value!r}, which is not a valid object name. Use only lowercase letters, digits, '-' and '.'"
