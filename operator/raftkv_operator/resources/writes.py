"""Write requests to the Kubernetes API, as values. ``act.writes`` sends them for clusters, backups and schedules."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, cast

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import Resource


@dataclass(frozen=True, slots=True)
class _Request:
    """The attributes by which ``act.backoff`` tracks a request like an ``Action``."""

    founding: ClassVar[bool] = False
    subject: ClassVar[str] = ""
    resource: Resource

    @property
    def task(self) -> str:
        """The key under which failures are tracked."""
        return self.describe()

    def describe(self) -> str:
        """Returns the description for logs and the status."""
        verb = "creating" if isinstance(self, Create) else "deleting" if isinstance(self, Delete) else "updating"
        write = cast(Write, self)
        name = write.body["metadata"]["name"] if isinstance(write, Create | Replace) else write.name
        return f"{verb} {self.resource.kind} {name}"


@dataclass(frozen=True, slots=True)
class Create(_Request):
    """Creates an object. If the name already exists, the next pass checks who owns that object."""

    body: Object


@dataclass(frozen=True, slots=True)
class Replace(_Request):
    """Replaces an object, if it still has the resourceVersion in ``body``."""

    body: Object


@dataclass(frozen=True, slots=True)
class Delete(_Request):
    """Deletes an object, if it still has this uid."""

    name: str
    uid: str
    version: str = ""
    """If set, the object is deleted only if it still has this resourceVersion."""


@dataclass(frozen=True, slots=True)
class Patch(_Request):
    """Applies a merge patch. A uid or resourceVersion in the patch's metadata is a precondition."""

    name: str
    body: Object


Write = Create | Replace | Delete | Patch
