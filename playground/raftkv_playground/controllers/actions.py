"""API side effects represented as values. Pure functions return them, and ``perform`` executes them."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from raftkv_playground.client import ApiClient, ApiError, PatchType, Resource
from raftkv_playground.events import EventRecorder

log = logging.getLogger(__name__)

Object = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Create:
    """Creates ``body`` with the namespace and name in its metadata."""

    resource: Resource
    body: Object

    def describe(self) -> str:
        metadata = self.body["metadata"]
        return f"create {self.resource.kind} {metadata.get('name') or metadata.get('generateName')}"


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes an object, with its uid as a precondition. An object that is already gone counts as success."""

    resource: Resource
    namespace: str
    name: str
    uid: str
    propagation: Literal["Background", "Foreground", "Orphan"] = "Background"

    def describe(self) -> str:
        return f"delete {self.resource.kind} {self.name}"


@dataclass(frozen=True, slots=True)
class Replace:
    """Replaces an object with ``body``. The resourceVersion in ``body`` prevents overwriting a newer state."""

    resource: Resource
    body: Object
    subresource: str | None = None

    def describe(self) -> str:
        return f"replace {self.resource.kind} {self.body['metadata']['name']} {self.subresource or ''}".rstrip()


@dataclass(frozen=True, slots=True)
class Patch:
    resource: Resource
    namespace: str
    name: str
    patch: Object
    type: PatchType = "merge"
    subresource: str | None = None

    def describe(self) -> str:
        return f"patch {self.resource.kind} {self.name} {self.subresource or ''}".rstrip()


@dataclass(frozen=True, slots=True)
class Record:
    """Records an Event for ``item``."""

    item: Mapping[str, Any] = field(repr=False)
    type: Literal["Normal", "Warning"]
    reason: str
    message: str

    def describe(self) -> str:
        return f"event {self.reason}: {self.message}"


Action = Create | Delete | Replace | Patch | Record


async def perform(client: ApiClient, recorder: EventRecorder, actions: Iterable[Action]) -> list[Object]:
    """Executes the actions in order and returns the created objects. The first failure raises ``ApiError``."""
    created: list[Object] = []
    for action in actions:
        log.debug("%s", action.describe())
        match action:
            case Create(resource, body):
                created.append(await client.create(resource, body, body["metadata"].get("namespace")))
            case Delete(resource, namespace, name, uid, propagation):
                try:
                    await client.delete(resource, name, namespace, uid=uid, propagation=propagation)
                except ApiError as error:
                    if not (error.not_found or error.conflict):
                        raise
            case Replace(resource, body, subresource):
                await client.replace(resource, body, subresource=subresource)
            case Patch(resource, namespace, name, patch, type, subresource):
                await client.patch(resource, name, namespace, patch, type, subresource=subresource)
            case Record(item, type, reason, message):
                recorder.record(item, type, reason, message)
    return created
