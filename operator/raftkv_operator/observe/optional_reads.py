"""Keeps the errors of reads without which a pass continues, so that the status can quote them (J20)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta
from typing import Final, TypeVar

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import EVENTS, KubeError, KubeReader, Resource
from raftkv_operator.observe.object_views import one_line

ERROR_TTL: Final = timedelta(minutes=3)
"""How long an error is kept if the read is not repeated. The readers cache a failure for up to two minutes."""

V = TypeVar("V")


class OptionalReads:
    """A ``KubeReader`` that remembers the last error for each kind of object, until a read of that kind succeeds."""

    def __init__(self, kube: KubeReader, clock: Callable[[], datetime]) -> None:
        self._kube = kube
        self._clock = clock
        self._errors: dict[str, tuple[str, datetime]] = {}

    @property
    def errors(self) -> tuple[str, ...]:
        """One message for each kind of object that cannot be read."""
        return tuple(text for text, failed_at in sorted(self._errors.values()) if self._clock() - failed_at < ERROR_TTL)

    async def get(self, resource: Resource, namespace: str, name: str) -> Object | None:
        """Returns the object, or None if it does not exist."""
        return await self._read(resource, namespace, self._kube.get(resource, namespace, name))

    async def select(self, resource: Resource, namespace: str, selector: str) -> list[Object]:
        """Lists the objects that match a label selector."""
        return await self._read(resource, namespace, self._kube.select(resource, namespace, selector))

    async def events(self, namespace: str, uid: str) -> list[Object]:
        """Returns the Events about an object."""
        return await self._read(EVENTS, namespace, self._kube.events(namespace, uid))

    async def _read(self, resource: Resource, namespace: str, request: Awaitable[V]) -> V:
        self._errors.pop(resource.kind, None)
        try:
            return await request
        except KubeError as error:
            if namespace or error.code != 403:  # a namespaced Role excludes cluster-scoped objects on purpose
                text = f"the operator cannot read {resource.kind}s: {one_line(str(error))}"
                self._errors[resource.kind] = text, self._clock()
            raise
