"""Lists the fields of a pod spec as paths, such as ``containers.node.resources.limits.memory``."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

from raftkv_operator.api.objects import Object

_LIST_KEYS: Final = {
    "containers": "name",
    "env": "name",
    "imagePullSecrets": "name",
    "volumes": "name",
    "volumeMounts": "mountPath",
}
_EXPANDED: Final = ("resources", "limits", "requests", "securityContext")
"""The objects whose fields are listed. Any other object counts as one field."""


def present_fields(value: Object, prefix: str = "") -> Iterator[str]:
    """Yields the fields of a pod spec, without empty and false ones, which the API server may drop."""
    for name, item in value.items():
        if name in _EXPANDED:
            yield from present_fields(item or {}, f"{prefix}{name}.")
        elif name in _LIST_KEYS:
            for entry in item or ():
                path = f"{prefix}{name}.{entry.get(_LIST_KEYS[name])}"
                yield from present_fields(entry, f"{path}.") if name == "containers" else (path,)
        elif item:
            yield f"{prefix}{name}"


def managed_fields(tree: Object, prefix: str = "") -> Iterator[str]:
    """Yields the fields in a ``fieldsV1`` tree, whose keys are ``f:FIELD`` and, for list entries, ``k:JSON``."""
    for key, children in tree.items():
        kind, _, name = key.partition(":")
        if kind in ("f", "k"):
            path = prefix + (name if kind == "f" else "/".join(map(str, json.loads(name).values())))
            yield path
            yield from managed_fields(children, f"{path}.")
