"""Controllers that bind, provision, reclaim and protect PersistentVolumes and their claims.

The default StorageClass ``standard`` simulates network disks. Each volume is a directory in the playground's state
directory that every node can access, whereas a ``hostPath`` stays on its node. A test can therefore move a pod's disk
to another node while its log buffer stays behind. The class ``local`` provides node-local disks, which node affinity
pins to the node where the pod was first scheduled. ``reclaimPolicy: Delete`` removes the directory.

Binding follows Kubernetes. A claim binds to a volume that is reserved for it, or else to the smallest suitable
available volume of its class. If there is none, a volume is provisioned. With ``WaitForFirstConsumer``, provisioning
waits until the scheduler has selected a node. When a bound volume's claim is deleted, the volume becomes ``Released``
and is deleted or retained according to its reclaim policy.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from raftkv_playground import client as api
from raftkv_playground.controllers.runtime import Controller, Informers
from raftkv_playground.controllers.scheduling import HOSTNAME, SELECTED_NODE, claim_names
from raftkv_playground.objects import (
    Key,
    Object,
    annotations_of,
    deleting,
    key_of,
    labels_of,
    pod_finished,
    quantity,
    selector_matches,
    status_of,
    uid_of,
)

PROVISIONER = "disk.playground.raftkv.dev"
"""Name of the provisioner and of its volumes' CSI driver. The volume handle is the name of the volume's directory."""
DEFAULT_CLASS = "standard"
LOCAL_CLASS = "local"
IS_DEFAULT = "storageclass.kubernetes.io/is-default-class"
PVC_PROTECTION = "kubernetes.io/pvc-protection"
PV_PROTECTION = "kubernetes.io/pv-protection"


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


def class_of(claim: Mapping[str, Any], classes: Iterable[Object]) -> str:
    """Returns the name of the claim's StorageClass.

    If ``storageClassName`` is unset (as opposed to empty), returns the newest default class, or "" if there is none.
    """
    name = claim["spec"].get("storageClassName")
    if name is not None:
        return str(name)
    defaults = [item for item in classes if annotations_of(item).get(IS_DEFAULT) == "true"]
    defaults.sort(key=lambda item: item["metadata"].get("creationTimestamp") or "")
    return str(defaults[-1]["metadata"]["name"]) if defaults else ""


def requested(claim: Mapping[str, Any]) -> str:
    return str(((claim["spec"].get("resources") or {}).get("requests") or {}).get("storage", "0"))


def _claimed_by(volume: Object, claim: Object) -> bool:
    """Returns True if the volume is bound to this claim or reserved for it."""
    reference = volume["spec"].get("claimRef") or {}
    if (reference.get("namespace"), reference.get("name")) != key_of(claim):
        return False
    return reference.get("uid") in (None, "", uid_of(claim))


def find_volume(claim: Object, class_name: str, volumes: Iterable[Object]) -> Object | None:
    """Returns the volume reserved for the claim, or else the smallest suitable free volume, or else None.

    Has no side effects.
    """
    matching = []
    for volume in volumes:
        spec = volume["spec"]
        if deleting(volume):
            continue
        if _claimed_by(volume, claim):
            return volume
        wanted = claim["spec"].get("volumeName")
        if spec.get("claimRef") or (wanted and wanted != volume["metadata"]["name"]):
            continue
        if status_of(volume).get("phase") not in (None, "", "Pending", "Available"):
            continue
        if not wanted and spec.get("storageClassName", "") != class_name:
            continue
        if not set(claim["spec"].get("accessModes") or []) <= set(spec.get("accessModes") or []):
            continue
        if quantity(spec["capacity"]["storage"]) < quantity(requested(claim)):
            continue
        selector = claim["spec"].get("selector")
        if selector is not None and not selector_matches(selector, labels_of(volume)):
            continue
        matching.append(volume)
    return min(
        matching, key=lambda v: (quantity(v["spec"]["capacity"]["storage"]), v["metadata"]["name"]), default=None
    )


def build_volume(claim: Object, storage_class: Object) -> Object:
    """Returns a new PersistentVolume for the claim: a network disk, or a local disk on the selected node."""
    metadata = claim["metadata"]
    name = f"pvc-{metadata['uid']}"
    affinity: Object = {}
    if (storage_class.get("parameters") or {}).get("reach") == "node":
        here = {"key": HOSTNAME, "operator": "In", "values": [annotations_of(claim)[SELECTED_NODE]]}
        affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}}
    return {
        "metadata": {
            "name": name,
            "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER},
            "finalizers": [PV_PROTECTION],
        },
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


class ClaimBinder(Controller):
    """Binds claims to volumes and provisions new volumes."""

    name = "persistentvolume-controller"
    primary = api.PERSISTENT_VOLUME_CLAIMS

    def __init__(self, client: api.ApiClient, informers: Informers, volumes_dir: Path) -> None:
        super().__init__(client, informers)
        self._volumes_dir = volumes_dir
        self.trigger(api.PERSISTENT_VOLUMES, self._claims_of_volume)
        self.trigger(api.STORAGE_CLASSES, lambda _item: self._pending())

    def _pending(self) -> list[Key]:
        claims = self.store(api.PERSISTENT_VOLUME_CLAIMS)
        return [key for key, claim in claims.items() if status_of(claim).get("phase") != "Bound"]

    def _claims_of_volume(self, volume: Object) -> list[Key]:
        reference = volume["spec"].get("claimRef")
        return [(reference["namespace"], reference["name"])] if reference else self._pending()

    async def sync(self, key: Key) -> float | None:
        claim = self.store(api.PERSISTENT_VOLUME_CLAIMS).get(key)
        if claim is None or deleting(claim):
            return None
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **claim}
        volumes = self.store(api.PERSISTENT_VOLUMES)
        if status_of(claim).get("phase") == "Bound":
            volume = volumes.get(("", claim["spec"]["volumeName"]))
            if volume is None:
                await self._lost(claim)
            elif quantity(requested(claim)) > quantity(status_of(claim)["capacity"]["storage"]):
                await self._grow(claim, volume)
            return None
        classes = self.store(api.STORAGE_CLASSES)
        class_name = class_of(claim, classes.values())
        volume = find_volume(claim, class_name, volumes.values())
        if volume is None:
            storage_class = classes.get(("", class_name))
            if not self._may_provision(claim, storage_class):
                return None
            assert storage_class is not None
            volume = await self._provision(claim, storage_class)
        await self._bind(claim, volume, class_name)
        return None

    def _may_provision(self, claim: Object, storage_class: Object | None) -> bool:
        if storage_class is None or storage_class["provisioner"] != PROVISIONER or claim["spec"].get("volumeName"):
            if status_of(claim).get("phase") != "Bound" and not claim["spec"].get("volumeName"):
                message = "no persistent volumes available for this claim and no storage class is set"
                if storage_class is None and claim["spec"].get("storageClassName"):
                    message = f'storageclass.storage.k8s.io "{claim["spec"]["storageClassName"]}" not found'
                self.events.record(claim, "Warning", "ProvisioningFailed", message)
            return False
        waits = storage_class.get("volumeBindingMode") == "WaitForFirstConsumer"
        return not waits or SELECTED_NODE in annotations_of(claim)

    async def _provision(self, claim: Object, storage_class: Object) -> Object:
        body = build_volume(claim, storage_class)
        name = body["metadata"]["name"]
        # Create the directory first, because a volume that exists must be mountable. A retry reuses a leftover
        # directory, because the name is deterministic.
        (self._volumes_dir / name).mkdir(mode=0o777, parents=True, exist_ok=True)
        try:
            volume = await self.client.create(api.PERSISTENT_VOLUMES, body)
        except api.ApiError as error:
            if not error.already_exists:
                raise
            volume = await self.client.get(api.PERSISTENT_VOLUMES, name)
        self.events.record(
            claim, "Normal", "ProvisioningSucceeded", f"Successfully provisioned volume {name} using {PROVISIONER}"
        )
        return volume

    async def _bind(self, claim: Object, volume: Object, class_name: str) -> None:
        """Binds a claim to a volume. The volume is updated before the claim, so a retry can finish after a crash."""
        metadata = claim["metadata"]
        reference = volume["spec"].get("claimRef") or {}
        if reference.get("uid") != metadata["uid"]:
            reference = build_volume(claim, {"metadata": {"name": class_name}})["spec"]["claimRef"]
            spec = {**volume["spec"], "claimRef": reference}
            volume = await self.client.replace(api.PERSISTENT_VOLUMES, {**volume, "spec": spec})
        if status_of(volume).get("phase") != "Bound":
            status = {**status_of(volume), "phase": "Bound"}
            volume = await self.client.replace(
                api.PERSISTENT_VOLUMES, {**volume, "status": status}, subresource="status"
            )
        annotations = {**annotations_of(claim), "pv.kubernetes.io/bind-completed": "yes"}
        if not claim["spec"].get("volumeName"):
            annotations["pv.kubernetes.io/bound-by-controller"] = "yes"
        spec = {**claim["spec"], "volumeName": volume["metadata"]["name"]}
        spec.setdefault("storageClassName", class_name)
        body = {**claim, "metadata": {**metadata, "annotations": annotations}, "spec": spec}
        claim = await self.client.replace(api.PERSISTENT_VOLUME_CLAIMS, body)
        status = {
            "phase": "Bound",
            "accessModes": volume["spec"]["accessModes"],
            "capacity": volume["spec"]["capacity"],
        }
        await self.client.replace(api.PERSISTENT_VOLUME_CLAIMS, {**claim, "status": status}, subresource="status")

    async def _grow(self, claim: Object, volume: Object) -> None:
        """Expands a volume. A directory has no size limit, so only the reported capacity changes."""
        capacity = {"storage": requested(claim)}
        if volume["spec"]["capacity"] != capacity:
            spec = {**volume["spec"], "capacity": capacity}
            await self.client.replace(api.PERSISTENT_VOLUMES, {**volume, "spec": spec})
        status = {**status_of(claim), "capacity": capacity}
        await self.client.replace(api.PERSISTENT_VOLUME_CLAIMS, {**claim, "status": status}, subresource="status")

    async def _lost(self, claim: Object) -> None:
        message = "Bound claim has lost its PersistentVolume. Any data on the volume is lost!"
        self.events.record(claim, "Warning", "ClaimLost", message)
        status = {**status_of(claim), "phase": "Lost"}
        await self.client.replace(api.PERSISTENT_VOLUME_CLAIMS, {**claim, "status": status}, subresource="status")


class VolumeReclaimer(Controller):
    """Updates the phase of volumes and reclaims them.

    An unbound volume is ``Available``. When its claim is deleted, it becomes ``Released`` and is then deleted or
    retained.
    """

    name = "persistentvolume-reclaimer"
    primary = api.PERSISTENT_VOLUMES

    def __init__(self, client: api.ApiClient, informers: Informers, volumes_dir: Path) -> None:
        super().__init__(client, informers)
        self._volumes_dir = volumes_dir
        informers.of(api.PERSISTENT_VOLUME_CLAIMS).add_handler(self._claim_changed)

    def _claim_changed(self, type: str, claim: Object) -> None:
        if type == "DELETED" and (name := claim["spec"].get("volumeName")):
            self.queue.add(("", name))

    async def sync(self, key: Key) -> float | None:
        volume = self.store(api.PERSISTENT_VOLUMES).get(key)
        if volume is None:
            return None
        reference = volume["spec"].get("claimRef")
        phase = status_of(volume).get("phase")
        if reference is None:
            if deleting(volume):
                await self._remove(volume)
            elif phase not in ("Available", "Bound"):
                await self._set_phase(volume, "Available")
            return None
        if not reference.get("uid") or await self._claim_exists(reference):
            return None
        if phase != "Released":
            volume = await self._set_phase(volume, "Released")
        if deleting(volume) or volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete":
            await self._remove(volume)
        return None

    async def _claim_exists(self, reference: Object) -> bool:
        """Returns True if the referenced claim still exists.

        A cache miss is confirmed with the API server, because a stale cache must not cause data loss.
        """
        claim = self.store(api.PERSISTENT_VOLUME_CLAIMS).get((reference["namespace"], reference["name"]))
        if claim is not None and uid_of(claim) == reference["uid"]:
            return True
        try:
            live = await self.client.get(api.PERSISTENT_VOLUME_CLAIMS, reference["name"], reference["namespace"])
        except api.ApiError as error:
            if error.not_found:
                return False
            raise
        return uid_of(live) == str(reference["uid"])

    async def _set_phase(self, volume: Object, phase: str) -> Object:
        status = {**status_of(volume), "phase": phase}
        return await self.client.replace(api.PERSISTENT_VOLUMES, {**volume, "status": status}, subresource="status")

    async def _remove(self, volume: Object) -> None:
        """Deletes a volume and removes its protection finalizer.

        If the playground provisioned the volume and its reclaim policy is ``Delete``, its directory is deleted first.
        """
        spec, metadata = volume["spec"], volume["metadata"]
        disk = spec.get("csi") or {}
        if disk.get("driver") == PROVISIONER and spec.get("persistentVolumeReclaimPolicy") == "Delete":
            handle = disk["volumeHandle"]
            if not handle or Path(handle).name != handle:
                raise ValueError(f"volume handle {handle!r} of {metadata['name']} is not a plain name")
            await asyncio.to_thread(_remove_directory, self._volumes_dir / handle)
        if not deleting(volume):
            await self.client.delete(api.PERSISTENT_VOLUMES, metadata["name"], uid=uid_of(volume))
        kept = [name for name in metadata.get("finalizers") or [] if name != PV_PROTECTION]
        if len(kept) != len(metadata.get("finalizers") or []):
            try:
                await self.client.patch(
                    api.PERSISTENT_VOLUMES, metadata["name"], None, {"metadata": {"finalizers": kept or None}}
                )
            except api.ApiError as error:
                if not error.not_found:
                    raise


def _remove_directory(path: Path) -> None:
    """Deletes a directory. It is renamed first, so that no pod can see partially deleted data."""
    tombstone = path.with_name(f".deleting-{path.name}")
    try:
        path.rename(tombstone)
    except FileNotFoundError:
        return
    shutil.rmtree(tombstone, ignore_errors=True)


class ClaimProtection(Controller):
    """Manages the finalizer that keeps a deleted claim until no pod uses it."""

    name = "pvc-protection-controller"
    primary = api.PERSISTENT_VOLUME_CLAIMS

    def __init__(self, client: api.ApiClient, informers: Informers) -> None:
        super().__init__(client, informers)
        self.trigger(api.PODS, lambda pod: [(pod["metadata"]["namespace"], name) for name in claim_names(pod)])

    async def sync(self, key: Key) -> float | None:
        claim = self.store(api.PERSISTENT_VOLUME_CLAIMS).get(key)
        if claim is None:
            return None
        finalizers = claim["metadata"].get("finalizers") or []
        if not deleting(claim):
            if PVC_PROTECTION not in finalizers:
                await self._write(claim, [*finalizers, PVC_PROTECTION])
            return None
        if PVC_PROTECTION in finalizers and not await self._in_use(key):
            await self._write(claim, [name for name in finalizers if name != PVC_PROTECTION])
        return None

    async def _in_use(self, key: Key) -> bool:
        pods = self.store(api.PODS).values()
        if any(_uses(pod, key) for pod in pods):
            return True
        # The informer may not have observed a new pod yet. A mistake would lose data, so confirm with the API server.
        live, _ = await self.client.list(api.PODS, key[0])
        return any(_uses(pod, key) for pod in live)

    async def _write(self, claim: Object, finalizers: list[str]) -> None:
        metadata = claim["metadata"]
        patch = {"metadata": {"finalizers": finalizers or None, "resourceVersion": metadata["resourceVersion"]}}
        await self.client.patch(api.PERSISTENT_VOLUME_CLAIMS, metadata["name"], metadata["namespace"], patch)


def _uses(pod: Object, key: Key) -> bool:
    if pod["metadata"]["namespace"] != key[0] or key[1] not in claim_names(pod):
        return False
    # Unscheduled and finished pods do not use their claims.
    return bool(pod["spec"].get("nodeName")) and not pod_finished(pod)
