"""Observes which objects are labelled for deletion protection, and whether the API server enforces the label.

Enforcement is tested by a dry-run deletion of the admin Secret. That needs no cluster-wide permission, and also detects
a policy that is unbound or only warns.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api.deletion_protection import ENABLED, LABEL, protection_label
from raftkv_operator.api.types import Names, Object
from raftkv_operator.observe.interfaces import (
    CLAIMS,
    NAMESPACES,
    PERSISTENT_VOLUMES,
    SCHEDULES,
    SECRETS,
    Kube,
    KubeError,
    Resource,
)
from raftkv_operator.observe.secrets import SecretView

PROBE_INTERVAL: Final = timedelta(minutes=1)
PERMANENT_NAMESPACES: Final = ("default", "kube-public", "kube-system")
"""The API server rejects the deletion of these namespaces."""
_NO_POLICY: Final = (
    "no admission policy rejects deletions. Set the chart's value deletionProtection.enabled, or apply "
    "deploy/deletion-protection.yaml"
)


@dataclass(frozen=True, slots=True)
class Protectable:
    """A claim, Secret or backup schedule of the cluster, with the value of its label."""

    resource: Resource
    name: str
    resource_version: str
    label: str


@dataclass(frozen=True, slots=True)
class NamespaceView:
    """Observed state of a protected cluster's namespace."""

    deleting: bool = False
    unretained_volumes: tuple[str, ...] = ()
    """The cluster's volumes that are not known to outlive their claims. They are read only during a deletion."""
    error: str = ""
    """Why a volume could not be read."""


@dataclass(frozen=True, slots=True)
class Protection:
    """Observed state of a cluster's deletion protection."""

    objects: tuple[Protectable, ...] = ()
    """The claims, then the Secrets and schedules. Empty if protection is not requested and no claim is labelled."""
    problem: str = ""
    """Why the label is not known to be enforced. Empty if it is, and before the first test."""
    namespace: NamespaceView = NamespaceView()


def is_denial(error: KubeError) -> bool:
    """Returns whether the admission policy rejected a deletion. Its message names the label."""
    return error.code == 403 and LABEL in error.message


class ProtectionReader:
    """Reads one cluster's deletion protection."""

    def __init__(self, kube: Kube, names: Names) -> None:
        self._kube, self._names = kube, names
        self._probed_at: datetime | None = None
        self.found = Protection()

    async def read(
        self, requested: bool, claims: Sequence[Object], secrets: Iterable[SecretView], now: datetime
    ) -> None:
        """Updates ``found``. A cluster that does not use the protection causes no request."""
        objects = [_view(CLAIMS, claim) for claim in claims]
        if not requested and all(claim.label != ENABLED for claim in objects):
            self.found, self._probed_at = Protection(), None
            return
        objects += [Protectable(SECRETS, s.name, s.resource_version, s.protection) for s in secrets if s.controlled]
        problem = self.found.problem
        if (admin := await self._kube.get(SECRETS, self._names.namespace, self._names.admin_secret)) is not None:
            objects.append(_view(SECRETS, admin))
            due = self._probed_at is None or abs(now - self._probed_at) >= PROBE_INTERVAL
            if requested and due and protection_label(admin) == ENABLED:
                problem, self._probed_at = await self._probe(), now
        objects += await self._schedules()
        at_risk = requested and self._names.namespace not in PERMANENT_NAMESPACES
        self.found = Protection(tuple(objects), problem, await self._namespace(claims) if at_risk else NamespaceView())

    async def _schedules(self) -> list[Protectable]:
        try:
            schedules = await self._kube.select(SCHEDULES, self._names.namespace, "")
        except KubeError as error:
            if error.code not in (403, 404):
                raise
            return []  # The backup CRDs and their permissions are optional.
        return [_view(SCHEDULES, raw) for raw in schedules if raw["spec"]["cluster"] == self._names.cluster]

    async def _namespace(self, claims: Sequence[Object]) -> NamespaceView:
        try:
            raw = await self._kube.get(NAMESPACES, "", self._names.namespace)
        except KubeError:
            return self.found.namespace  # An operator that is limited to namespaces loses its Role in a deletion.
        if raw is None or "deletionTimestamp" not in raw["metadata"]:
            return NamespaceView()
        names = sorted(filter(None, (claim["spec"].get("volumeName") for claim in claims)))
        try:
            volumes = filter(None, [await self._kube.get(PERSISTENT_VOLUMES, "", name) for name in names])
        except KubeError as error:
            return NamespaceView(deleting=True, unretained_volumes=tuple(names), error=str(error))
        unretained = (v for v in volumes if v["spec"].get("persistentVolumeReclaimPolicy") != "Retain")
        return NamespaceView(deleting=True, unretained_volumes=tuple(v["metadata"]["name"] for v in unretained))

    async def _probe(self) -> str:
        try:
            await self._kube.dry_run_delete(SECRETS, self._names.namespace, self._names.admin_secret)
        except KubeError as error:
            return "" if is_denial(error) else f"the test of the admission policy failed: {error}"
        return _NO_POLICY


def _view(resource: Resource, raw: Object) -> Protectable:
    return Protectable(resource, raw["metadata"]["name"], raw["metadata"]["resourceVersion"], protection_label(raw))
