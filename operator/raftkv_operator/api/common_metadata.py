"""``spec.commonMetadata``: labels and annotations for the objects that the operator creates."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from raftkv_operator.api import constants

PARTS: Final = ("labels", "annotations")
ANNOTATION_COMMON_KEYS: Final = f"{constants.GROUP}/common-metadata"
"""Lists the keys that were applied to an object, so that their removal from the spec can be detected."""

CommonMetadata = Mapping[str, Mapping[str, str]]
"""The entries of each of ``PARTS``. A part without entries is omitted."""


def parse_common_metadata(spec: Mapping[str, Any]) -> CommonMetadata:
    """Parses ``spec.commonMetadata``, and drops the keys that the operator reserves."""
    parsed: dict[str, dict[str, str]] = {}
    for part in PARTS:
        for key, value in spec.get("commonMetadata", {}).get(part, {}).items():
            if not is_reserved(key):
                parsed.setdefault(part, {})[key] = value
    return parsed


def is_reserved(key: str) -> bool:
    """Returns whether only the operator may set a label or annotation."""
    own = (constants.LABEL_NAME, constants.LABEL_INSTANCE, constants.LABEL_COMPONENT, constants.LABEL_MANAGED_BY)
    return key in own or key.startswith(f"{constants.GROUP}/")


@dataclass(frozen=True, slots=True)
class ObjectReference:
    """Identifies one of a cluster's objects."""

    kind: str
    name: str
    uid: str
