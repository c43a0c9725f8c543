"""The Deployment controller and the archivers of the in-memory backup world."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace

from raftkv_operator.backups.archiving import Progress
from raftkv_operator.backups.probe import ProbeError
from raftkv_operator.observe.interfaces import DEPLOYMENTS, PODS, SECRETS


class Archivers:
    """An archiver makes progress while the storage accepts its keys. Variables keep the values of the pod's start."""

    def __init__(self, world):
        self._world = world
        self.accepted_key = None
        self.error = ""
        """If set, the error that blocks every archiver."""
        self.unreachable = False
        self.restorable = True
        self.drill_error = ""
        self.drills_hang = False
        self.starts = 0
        self.archived_at = None
        self._progress = Progress(51847)
        self._templates = {}
        self._keys_at_start = {}

    def rotate_key(self, key):
        """Changes the key in the storage and in the Secret ``keys``."""
        self.accepted_key = key
        secret = self._world.of(SECRETS).get("keys") or self._world.put(SECRETS, "keys", {})
        secret["data"] = {"AWS_SECRET_ACCESS_KEY": key}

    def run(self):
        """Replaces the pod of each Deployment whose template changed. Returns whether there was one."""
        world, moved = self._world, False
        for name, deployment in world.of(DEPLOYMENTS).items():
            template, pod_name = deployment["spec"]["template"], f"{name}-pod"
            if pod_name in world.of(PODS) and self._templates[name] == template:
                continue
            self._templates[name], self._keys_at_start[pod_name] = deepcopy(template), self._key()
            pulled = template["spec"]["containers"][0]["image"] not in world.unpullable
            state = {"running": {}} if pulled else {"waiting": {"reason": "ImagePullBackOff"}}
            statuses = [{"name": "archive", "state": state, "started": pulled}]
            owner = {"uid": deployment["metadata"]["uid"], "controller": True}
            body = {
                "metadata": {**template["metadata"], "ownerReferences": [owner]},
                "spec": template["spec"],
                "status": {"phase": "Running", "podIP": pod_name, "containerStatuses": statuses},
            }
            world.put(PODS, pod_name, body)
            self.starts, moved = self.starts + 1, True
        return moved

    def _key(self):
        return self._world.of(SECRETS).get("keys", {}).get("data", {}).get("AWS_SECRET_ACCESS_KEY")

    async def probe(self, host, _port):
        if self.unreachable:
            raise ProbeError("timed out")
        now, (container, *_) = self._world.now, self._world.of(PODS)[host]["spec"]["containers"]
        reloads = any(one["name"] == "RAFTKV_S3_CREDENTIALS_DIR" for one in container["env"])
        key = self._key() if reloads else self._keys_at_start[host]
        error = self.error or ("" if key == self.accepted_key else "storage: access denied")
        if not error:
            self.archived_at = now
        age = (now - self.archived_at).total_seconds() if self.archived_at and self.restorable else None
        drills = any(one.startswith("--drill-every=") for one in container["args"])
        if drills and not (error or self.drill_error or self.drills_hang):
            self._progress = replace(self._progress, drill_time=now, drill_revision=51847)
        return replace(self._progress, age_seconds=age, error=error, drill_error=self.drill_error)
