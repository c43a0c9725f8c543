"""Provisions, expands and deletes volumes as directories, as a CSI driver would. Kubernetes binds and releases them.

The default StorageClass ``standard`` simulates network disks. Each volume is a directory in the playground's state
directory that every node can access, whereas a ``hostPath`` stays on its node. A test can therefore move a pod's disk
to another node while its log buffer stays behind. The class ``local`` provides node-local disks, which node affinity
pins to the node where the pod was first scheduled. ``reclaimPolicy: Delete`` removes the directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

from raftkv_playground import client as api
from raftkv_playground.client import ApiClient, ApiError, Backoff, Informer
from raftkv_playground.objects import Object, annotations_of, deleting, quantity, status_of, uid_of

log = logging.getLogger(__name__)

PROVISIONER = "disk.playground.raftkv.dev"
"""Name of the provisioner and of its volumes' CSI driver. The volume handle is the name of the volume's directory."""
DEFAULT_CLASS = "standard"
LOCAL_CLASS = "local"
IS_DEFAULT = "storageclass.kubernetes.io/is-default-class"
HOSTNAME = "kubernetes.io/hostname"
SELECTED_NODE = "volume.kubernetes.io/selected-node"
REQUESTED_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
"""Annotation that Kubernetes sets on a claim when no existing volume fits and a new one is due."""


def storage_classes() -> list[Object]:
    return [
        {
            "metadata": {"name": name, **({"annotations": {IS_DEFAULT: "true"}} if name == DEFAULT_CLASS else {})},
            "provisioner": PROVISIONER,
            "parameters": {"reach": "cluster" if name == DEFAULT_CLASS else "node"},
            "reclaimPolicy": "Delete",
            "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": True,
        }
        for name in (DEFAULT_CLASS, LOCAL_CLASS)
    ]


def requested(claim: Mapping[str, Any]) -> str:
    return str(claim["spec"]["resources"]["requests"]["storage"])


def _is_local(storage_class: Object) -> bool:
    return bool((storage_class.get("parameters") or {}).get("reach") == "node")


def build_volume(claim: Object, storage_class: Object) -> Object:
    """Returns a new PersistentVolume for the claim: a network disk, or a local disk on the selected node."""
    metadata = claim["metadata"]
    name = f"pvc-{metadata['uid']}"
    affinity: Object = {}
    if _is_local(storage_class):
        here = {"key": HOSTNAME, "operator": "In", "values": [annotations_of(claim)[SELECTED_NODE]]}
        affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}}
    return {
        "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER}},
        "spec": {
            "capacity": {"storage": requested(claim)},
            "accessModes": list(claim["spec"].get("accessModes") or []),
            "volumeMode": claim["spec"].get("volumeMode", "Filesystem"),
            "persistentVolumeReclaimPolicy": storage_class.get("reclaimPolicy", "Delete"),
            "storageClassName": storage_class["metadata"]["name"],
            "csi": {"driver": PROVISIONER, "volumeHandle": name},
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": metadata["namespace"],
                "name": metadata["name"],
                "uid": metadata["uid"],
            },
            **affinity,
        },
    }


def disposable_directory(volume: Object) -> str | None:
    """Returns the name of the directory to delete with the volume, or None if the volume's data must stay."""
    disk = volume["spec"].get("csi") or {}
    if disk.get("driver") != PROVISIONER or volume["spec"].get("persistentVolumeReclaimPolicy") != "Delete":
        return None
    handle = str(disk["volumeHandle"])
    is_plain_name = "/" not in handle and not handle.startswith(".")
    return handle if is_plain_name else None


class Provisioner:
    """Keeps one subdirectory of ``directory`` for each volume."""

    def __init__(self, client: ApiClient, directory: Path) -> None:
        self._client = client
        self._directory = directory
        self._changed = asyncio.Event()
        self._claims, self._volumes, self._classes = (
            Informer(client, resource, lambda _type, _item: self._changed.set())
            for resource in (api.PERSISTENT_VOLUME_CLAIMS, api.PERSISTENT_VOLUMES, api.STORAGE_CLASSES)
        )
        self._volumes.add_handler(self._remove_directory)

    async def install(self) -> None:
        """Creates the CSIDriver and the StorageClasses in a new cluster. Raises ApiError."""
        driver = {"metadata": {"name": PROVISIONER}, "spec": {"attachRequired": False}}
        await self._client.create(api.CSI_DRIVERS, driver)
        for storage_class in storage_classes():
            await self._client.create(api.STORAGE_CLASSES, storage_class)

    async def run(self) -> None:
        """Serves claims until cancelled."""
        backoff = Backoff()
        async with asyncio.TaskGroup() as group:
            for informer in (self._claims, self._volumes, self._classes):
                group.create_task(informer.run())
            while await self._changed.wait():
                self._changed.clear()
                if await self._reconcile():
                    backoff.reset()
                else:
                    await backoff.wait()
                    self._changed.set()

    async def _reconcile(self) -> bool:
        """Visits every claim and volume. Returns False if a step must be retried."""
        steps: list[tuple[Callable[[Object], Awaitable[None]], Object]]
        steps = [(self._provision, claim) for claim in self._claims.store.values()]
        steps += [(self._expand, claim) for claim in self._claims.store.values()]
        steps += [(self._reclaim, volume) for volume in self._volumes.store.values()]
        complete = True
        for step, item in steps:
            try:
                await step(item)
            except (ApiError, OSError) as error:
                # Conflicts and restarts of the API server are routine, but only the user can repair the disk.
                level = logging.INFO if isinstance(error, ApiError) else logging.WARNING
                log.log(level, "cannot provide the volume of %s: %s", item["metadata"]["name"], error)
                complete = False
        return complete

    async def _provision(self, claim: Object) -> None:
        name = f"pvc-{uid_of(claim)}"
        is_due = annotations_of(claim).get(REQUESTED_PROVISIONER) == PROVISIONER and not deleting(claim)
        has_volume = claim["spec"].get("volumeName") or self._volumes.get(name)
        storage_class = self._classes.get(claim["spec"].get("storageClassName") or "")
        if not is_due or has_volume or storage_class is None:
            return
        if _is_local(storage_class) and SELECTED_NODE not in annotations_of(claim):
            return
        # Create the directory first, because a volume that exists must be mountable.
        (self._directory / name).mkdir(mode=0o777, parents=True, exist_ok=True)
        try:
            await self._client.create(api.PERSISTENT_VOLUMES, build_volume(claim, storage_class))
        except ApiError as error:
            if not error.already_exists:
                raise

    async def _expand(self, claim: Object) -> None:
        """Expands a claim's volume. A directory has no size limit, so only the reported capacity changes."""
        volume = self._volumes.get(claim["spec"].get("volumeName") or "")
        size = (status_of(claim).get("capacity") or {}).get("storage")
        is_ours = volume is not None and (volume["spec"].get("csi") or {}).get("driver") == PROVISIONER
        if not is_ours or size in (None, requested(claim)) or quantity(requested(claim)) <= quantity(size):
            return
        capacity = {"capacity": {"storage": requested(claim)}}
        await self._client.patch(api.PERSISTENT_VOLUMES, claim["spec"]["volumeName"], None, {"spec": capacity})
        resized = {**claim, "status": status_of(claim) | capacity}
        await self._client.replace(api.PERSISTENT_VOLUME_CLAIMS, resized, subresource="status")

    async def _reclaim(self, volume: Object) -> None:
        """Deletes a released volume. The precondition protects a volume whose reclaim policy has just changed."""
        if status_of(volume).get("phase") == "Released" and disposable_directory(volume) and not deleting(volume):
            name, version = volume["metadata"]["name"], volume["metadata"]["resourceVersion"]
            await self._client.delete(api.PERSISTENT_VOLUMES, name, resource_version=version)

    def _remove_directory(self, type: str, volume: Object) -> None:
        """Deletes the data of a deleted volume. It is renamed first, so that no pod can see partial data."""
        if type == "DELETED" and (name := disposable_directory(volume)):
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree((self._directory / name).rename(self._directory / f".{name}"), ignore_errors=True)
