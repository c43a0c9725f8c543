"""Write requests to the Kubernetes API, as values. ``act.writes`` sends them for clusters, backups and schedules."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import Resource


@dataclass(frozen=True, slots=True)
class Create:
    """Creates an object. If the name already exists, the next pass checks who owns that object."""

    resource: Resource
    body: Object


@dataclass(frozen=True, slots=True)
class Replace:
    """Replaces an object, if it still has the resourceVersion in ``body``."""

    resource: Resource
    body: Object


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes an object, if it still has this uid."""

    resource: Resource
    name: str
    uid: str
    version: str = ""
    """If set, the object is deleted only if it still has this resourceVersion."""


@dataclass(frozen=True, slots=True)
class Patch:
    """Applies a merge patch. A uid or resourceVersion in the patch's metadata is a precondition."""

    resource: Resource
    name: str
    body: Object


Write = Create | Replace | Delete | Patch
