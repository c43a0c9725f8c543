"""The registry of served kinds, and the hooks for kind-specific behaviour.

A ``Kind`` is one version of one resource. It holds the discovery data, the structural type (``Shape``) and a
``Strategy``, whose hooks implement kind-specific rules. Requests for all kinds pass through the same steps in
``resources``. A strategy that overrides nothing provides plain storage with metadata handling.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from raftkv_playground.apiserver.errors import FieldError, Object
from raftkv_playground.apiserver.schema.shapes import Shape
from raftkv_playground.apiserver.store import ResourceKey

if TYPE_CHECKING:
    from raftkv_playground.apiserver.crd.definition import CustomKind
    from raftkv_playground.apiserver.resources import Resources

ALL_VERBS = ("create", "delete", "deletecollection", "get", "list", "patch", "update", "watch")


class Strategy:
    """Hooks for kind-specific defaulting, admission and validation. ``resources`` calls them during each write."""

    name_form = "subdomain"
    """Required format of object names: subdomain, label, label1035 or path."""
    generation = False
    """Whether ``metadata.generation`` is incremented when the desired state changes."""
    unconditional_update = True
    """Whether PUT without a resourceVersion is allowed."""
    create_on_update = False
    """Whether PUT of an absent object creates it."""
    returns_deleted = False
    """Whether DELETE returns the object instead of a Status."""

    def default(self, item: Object) -> None:
        """Applies the API defaults. This is part of decoding, so the writer owns the defaulted fields."""

    def admit_create(self, item: Object, resources: Resources) -> None:
        """Mutates or rejects a new object, like an admission plugin. Runs after field ownership is computed."""

    def admit_update(self, item: Object, old: Object, resources: Resources) -> None:
        """Rejects an update that passed validation but is not permitted, like an admission plugin."""

    def prepare_create(self, item: Object, resources: Resources) -> None:
        """Sets server-controlled fields on a new object, and drops fields that clients may not set (status)."""
        item.pop("status", None)

    def prepare_update(self, item: Object, old: Object, subresource: str) -> None:
        """Resets the fields that this endpoint may not change to their values in ``old``."""
        if subresource == "status":
            status = item.get("status")
            metadata = item["metadata"]
            item.clear()
            item.update(old)
            item["metadata"] = metadata
            item.pop("status", None)
            if status is not None:
                item["status"] = status
        else:
            item.pop("status", None)
            if "status" in old:
                item["status"] = old["status"]

    def validate(self, item: Object) -> list[FieldError]:
        """Returns the validation errors of a new object. Metadata is validated separately."""
        return []

    def validate_update(self, item: Object, old: Object, subresource: str) -> list[FieldError]:
        """Returns the validation errors of an update. Metadata is validated separately."""
        return self.validate(item)

    def spec_changed(self, item: Object, old: Object) -> bool:
        """Returns True if the update should increment ``metadata.generation``."""
        return bool(item.get("spec") != old.get("spec"))

    def grace(self, item: Object, wanted: int | None) -> int:
        """Returns the deletion grace period in seconds. Another component is expected to remove the object."""
        return 0

    def warnings(self, item: Object) -> list[str]:
        return []


@dataclass(frozen=True, slots=True)
class Subresource:
    """A subresource, which discovery lists as ``plural/name``."""

    name: str
    kind: str
    verbs: tuple[str, ...] = ("get", "patch", "update")
    group: str | None = None
    version: str | None = None


@dataclass(slots=True, eq=False)
class Kind:
    """One served version of a resource."""

    group: str
    version: str
    plural: str
    kind: str
    namespaced: bool
    shape: Shape
    strategy: Strategy
    singular: str = ""
    list_kind: str = ""
    short_names: tuple[str, ...] = ()
    categories: tuple[str, ...] = ()
    verbs: tuple[str, ...] = ALL_VERBS
    subresources: dict[str, Subresource] = field(default_factory=dict)
    custom: CustomKind | None = None
    columns: list[Object] = field(default_factory=list)
    storage_key: ResourceKey | None = None
    """Store key of the objects if they are stored under another group's resource, as ``events.k8s.io`` Events are."""
    convert_in: Callable[[Object], Object] | None = None
    convert_out: Callable[[Object], Object] | None = None

    def __post_init__(self) -> None:
        self.singular = self.singular or self.kind.lower()
        self.list_kind = self.list_kind or self.kind + "List"

    @property
    def api_version(self) -> str:
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def key(self) -> ResourceKey:
        return self.storage_key or (self.group, self.plural)

    @property
    def storage_hash(self) -> str:
        """The ``storageVersionHash`` in discovery, which lets clients detect a change of the storage version."""
        text = f"{self.group}/{self.version}/{self.kind}"
        return base64.b64encode(hashlib.sha256(text.encode()).digest()[:8]).decode()

    @property
    def stored(self) -> bool:
        """True if objects of this kind are persisted. Reviews, for example, are evaluated but not stored."""
        return "get" in self.verbs

    def present(self, item: Object) -> Object:
        """Converts a stored object to this kind's API version."""
        if self.convert_out is not None:
            item = self.convert_out(item)
        if item.get("apiVersion") != self.api_version or item.get("kind") != self.kind:
            return {"kind": self.kind, "apiVersion": self.api_version, **_without_type(item)}
        return item


def _without_type(item: Object) -> Object:
    return {k: v for k, v in item.items() if k not in {"kind", "apiVersion"}}


class Registry:
    """All served kinds, indexed by group, version and plural name."""

    def __init__(self) -> None:
        self._kinds: dict[tuple[str, str, str], Kind] = {}
        self.generation = 0
        """Incremented whenever a kind is added or removed. It is the cache key for the OpenAPI documents."""

    def add(self, kind: Kind) -> None:
        self._kinds[kind.group, kind.version, kind.plural] = kind
        self.generation += 1

    def drop(self, group: str, version: str, plural: str) -> None:
        if self._kinds.pop((group, version, plural), None):
            self.generation += 1

    def find(self, group: str, version: str, plural: str) -> Kind | None:
        return self._kinds.get((group, version, plural))

    def all(self) -> list[Kind]:
        return list(self._kinds.values())

    def groups(self) -> dict[str, list[str]]:
        """Returns the versions of each group, in registration order. The core group's name is the empty string."""
        out: dict[str, list[str]] = {}
        for group, version, _ in self._kinds:
            versions = out.setdefault(group, [])
            if version not in versions:
                versions.append(version)
        return out

    def by_key(self, key: ResourceKey) -> Kind | None:
        """Returns any version of the resource that stores its objects under ``key``, or None if none is served."""
        return next((k for k in self._kinds.values() if k.key == key and k.storage_key is None), None)

    def by_kind(self, api_version: str, kind: str) -> Kind | None:
        return next((k for k in self._kinds.values() if k.api_version == api_version and k.kind == kind), None)


def setdefaults(target: Object, **defaults: Any) -> None:
    """Sets each key of ``defaults`` that is missing from ``target``."""
    for key, value in defaults.items():
        target.setdefault(key, value)
