"""Provisions `local` PersistentVolumes as directories of /mnt/volumes, which every host mounts.

The StorageClass parameter `reach` selects the volume's node affinity. With `node`, the volume is tied to the node of
its first pod, like a local disk. With `cluster`, every node can use it, like a network disk.

It runs on the control plane, with the standard library only.
"""

from __future__ import annotations

import json
import os
import shutil
import ssl
import time
import urllib.request
from pathlib import Path
from typing import Any

PROVISIONER = "volumes.test.raftkv.dev"
VOLUMES = Path("/mnt/volumes")
_PKI = "/etc/kubernetes/pki"
_POLL_SECONDS = 0.5
Object = dict[str, Any]


class Api:
    """The API server, called with its own client certificate."""

    def __init__(self, address: str) -> None:
        self._url = f"https://{address}:6443"
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.load_verify_locations(f"{_PKI}/ca.crt")
        self._context.load_cert_chain(f"{_PKI}/apiserver-kubelet-client.crt", f"{_PKI}/apiserver-kubelet-client.key")

    def call(self, method: str, path: str, body: Object | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self._url + path, data, {"Content-Type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=30, context=self._context) as answer:
            return json.load(answer)

    def by_name(self, path: str) -> dict[str, Object]:
        return {one["metadata"]["name"]: one for one in self.call("GET", path)["items"]}


def volume_for(claim: Object, storage_class: Object, node: str) -> Object:
    """The PersistentVolume for a claim whose first pod is scheduled to `node`."""
    metadata, spec = claim["metadata"], claim["spec"]
    name = f"pvc-{metadata['uid']}"
    key, value = ("hostname", node) if storage_class["parameters"]["reach"] == "node" else ("os", "linux")
    term = {"matchExpressions": [{"key": f"kubernetes.io/{key}", "operator": "In", "values": [value]}]}
    return {
        "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER}},
        "spec": {
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "accessModes": spec["accessModes"],
            "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
            "storageClassName": spec["storageClassName"],
            "local": {"path": str(VOLUMES / name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
        },
    }


def reconcile(api: Api) -> None:
    """Creates volumes for scheduled claims, and deletes released volumes."""
    volumes = api.by_name("/api/v1/persistentvolumes")
    for claim in api.call("GET", "/api/v1/persistentvolumeclaims")["items"]:
        annotations = claim["metadata"].get("annotations", {})
        node = annotations.get("volume.kubernetes.io/selected-node")
        ours = annotations.get("volume.kubernetes.io/storage-provisioner") == PROVISIONER
        if ours and node and not claim["spec"].get("volumeName") and f"pvc-{claim['metadata']['uid']}" not in volumes:
            storage_class = api.by_name("/apis/storage.k8s.io/v1/storageclasses")[claim["spec"]["storageClassName"]]
            volume = volume_for(claim, storage_class, node)
            # Like a new file system, the directory belongs to root. A pod requires fsGroup to write to it.
            Path(volume["spec"]["local"]["path"]).mkdir(mode=0o755, exist_ok=True)
            api.call("POST", "/api/v1/persistentvolumes", volume)
    for name, volume in volumes.items():
        ours = volume["metadata"].get("annotations", {}).get("pv.kubernetes.io/provisioned-by") == PROVISIONER
        released = volume["status"].get("phase") == "Released"
        if ours and released and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete":
            shutil.rmtree(VOLUMES / name, ignore_errors=True)
            api.call("DELETE", f"/api/v1/persistentvolumes/{name}")


def main() -> None:
    """Reconciles until an error occurs. The control plane's script then restarts the process."""
    api = Api(os.environ["CONTROL_PLANE"])
    while True:
        reconcile(api)
        time.sleep(_POLL_SECONDS)


if __name__ == "__main__":
    main()
