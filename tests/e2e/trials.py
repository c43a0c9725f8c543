"""A cluster that something is done to while a client writes, and what must be true of it meanwhile and in the end."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.host_control import pod_processes
from tests.e2e.kube import START_SECONDS, Kubectl, ScenarioError, cluster, member_pods, settled, wait_until
from tests.e2e.load import Load, under_load

REPLACE_AFTER_SECONDS = 60.0
"""`nodeLossPolicy.replaceAfter` of all trials: the shortest that the operator takes."""
PAST_PATIENCE_SECONDS = REPLACE_AFTER_SECONDS + 15
"""After so long whoever is given up for not running has been given up."""
MEND_SECONDS = 480.0
ALL_START_SECONDS = 3 * START_SECONDS
"""All trials begin at once, with some twenty members on two processors: that tells "hangs" from "works"."""
_LOOK_SECONDS = 1.0
RING = {
    "medium": "PersistentMemory",
    "size": "8Mi",
    "minimumDurability": "process",
    "source": {"hostPath": {"path": "/mnt/pmem0/raftkv"}},
}
DISK = {"medium": "Disk", "minimumDurability": "process"}


class Trial:
    """One cluster under a writer. ``hosts`` is the label of the hosts that it may use, one member on each; without it
    all may be used, also by several members."""

    def __init__(self, kubectl: Kubectl, name: str, hosts: str = "", replicas: int = 3, **spec: Any) -> None:
        self.kubectl, self.name, self.replicas = kubectl, name, replicas
        self.disks: dict[str, str] = {}
        """The claims of the beginning: name and uid."""
        self._load: Load | None = None
        place = {"antiAffinity": "Required", "nodeSelector": {hosts: "yes"}} if hosts else {"antiAffinity": "Preferred"}
        self.resource = {
            "apiVersion": "raftkv.dev/v1alpha1",
            "kind": "RaftKVCluster",
            "metadata": {"name": name},
            "spec": {
                "replicas": replicas,
                # Calm, since many members share the machine.
                "consensus": {"heartbeatInterval": "300ms", "electionTimeout": "3s", "promoteAfter": "15s"},
                "logBuffer": RING,
                "storage": {"retentionPolicy": {"whenDeleted": "Delete", "whenScaled": "Delete"}},
                "nodeLossPolicy": {"replaceAfter": f"{REPLACE_AFTER_SECONDS:.0f}s"},
                "scheduling": place,
                **spec,
            },
        }

    @contextmanager
    def under_writes(self, **options: Any) -> Iterator[Load]:
        """Founds the cluster. In the end it must be as wished, and every member have every acknowledged write.

        The options are those of ``under_load``.
        """
        self.found()
        with self.under_more_writes(**options) as load:
            yield load

    def make(self) -> None:
        """Applies the custom resource."""
        self.kubectl.apply(self.resource)

    def found(self) -> None:
        """Makes the cluster, and waits for its members."""
        self.make()
        self.wait("members", self.as_wished, ALL_START_SECONDS)

    @contextmanager
    def under_more_writes(self, **options: Any) -> Iterator[Load]:
        """The same for a cluster that is there."""
        self.disks = self.claims()
        with under_load(self.kubectl, self.name, **options) as self._load:
            yield self._load
            self.wait("state as wished", self.as_wished)

    def remove(self) -> None:
        """Deletes the cluster, and waits until nothing of it runs."""
        self.kubectl.run("delete", "rkv", self.name, "--ignore-not-found", "--timeout=180s")
        selector = f"raftkv.dev/cluster={self.name}"
        wait_until(f"{self.name}: no pods", lambda: not self.kubectl.pods(selector), START_SECONDS)

    # -- what is seen

    def status(self) -> dict[str, Any]:
        found: dict[str, Any] = cluster(self.kubectl, self.name)["status"]
        return found

    def as_wished(self) -> bool:
        return settled(self.kubectl, self.replicas, self.name) and len(self.claims()) == self.replicas

    def claims(self) -> dict[str, str]:
        """Returns the name and uid of each claim for a member's disk that is not being deleted."""
        items = self.kubectl.get("pvc", "-l", f"raftkv.dev/cluster={self.name},raftkv.dev/number")["items"]
        return {
            one["metadata"]["name"]: one["metadata"]["uid"]
            for one in items
            if not one["metadata"].get("deletionTimestamp")
        }

    def leader(self) -> str:
        """The leader's pod."""
        self.wait("leader", lambda: bool(self.status().get("leader")))
        return f"{self.status()['leader']}-0"

    def followers(self) -> list[str]:
        """The pods of the others."""
        leader = self.leader()
        return sorted(pod for pod in member_pods(self.kubectl, self.name) if pod != leader)

    def pods(self) -> dict[str, str]:
        """Name to uid of those that are not being deleted: one that was made anew has another."""
        pods = self.kubectl.pods(f"raftkv.dev/cluster={self.name}")
        return {
            pod["metadata"]["name"]: pod["metadata"]["uid"]
            for pod in pods
            if not pod["metadata"].get("deletionTimestamp")
        }

    def host_of(self, pod: str) -> str:
        return str(self.kubectl.get("pod", pod)["spec"]["nodeName"])

    def says(self, *words: str) -> bool:
        """Whether the status tells people this."""
        text = json.dumps(self.status())
        return all(word in text for word in words)

    def account(self) -> str:
        """For a failure: what the operator says."""
        status = self.status()
        brief = {key: status.get(key) for key in ("phase", "message", "quorum", "members", "identity")}
        return f"{json.dumps(brief, indent=1)}\n{self.events()}"

    def events(self) -> str:
        """A line for each. Unlike the status they still tell of what took a moment only."""
        events = self.kubectl.get("events", "--field-selector", f"involvedObject.name={self.name}")["items"]
        return "\n".join(f"{one['lastTimestamp']} {one['reason']}: {one['message']}" for one in events)

    # -- what must be

    def wait(self, what: str, condition: Any, seconds: float = MEND_SECONDS) -> None:
        try:
            wait_until(f"{self.name}: {what}", condition, seconds)
        except ScenarioError as error:
            raise ScenarioError(f"{error}\n{self.account()}") from error

    def wait_for_writes(self) -> None:
        assert self._load is not None
        try:
            self._load.wait_for_writes()
        except ScenarioError as error:
            raise ScenarioError(f"{error}\n{self.account()}") from error

    def check_nobody_given_up(self) -> None:
        """All disks of the beginning are there, and no other member was made in anybody's place."""
        identity = self.status()["identity"]
        condemned = {one["number"]: one["condemned"] for one in identity["members"] if one.get("condemned")}
        if condemned or self.claims() != self.disks or len(identity["members"]) != self.replicas:
            raise ScenarioError(f"{self.name}: a healthy member was given up: {condemned}\n{self.account()}")

    def check_kept(self, *numbers: int) -> None:
        """These members have the disks of the beginning."""
        claims = self.claims()
        for name in (f"data-{self.name}-{number}" for number in numbers):
            if claims.get(name) != self.disks[name]:
                raise ScenarioError(f"{self.name}: the disk {name} was given up\n{self.account()}")

    def bear(self, seconds: float = PAST_PATIENCE_SECONDS) -> None:
        """Time passes, longer than the operator's patience, and nobody is given up."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.check_nobody_given_up()
            time.sleep(_LOOK_SECONDS)

    def signal(self, pod: str, number: int) -> None:
        """A signal to the member's process, where pods are processes here."""
        member = pod.removesuffix("-0")
        pids = pod_processes(self.kubectl, pod, rf"raftkv node .*--name[= ]{member} ")
        if not pids:
            raise ScenarioError(f"no process of {member}")
        for pid in pids:
            os.kill(pid, number)

    def volume_of(self, pod: str) -> Path:
        """The folder of the member's disk, where disks are folders here."""
        claim = self.kubectl.get("pvc", f"data-{pod.removesuffix('-0')}")
        return self.kubectl.folder / "state" / "volumes" / str(claim["spec"]["volumeName"])

    def scale(self, replicas: int) -> None:
        """Another size, by ``kubectl scale``."""
        self.replicas = replicas
        self.kubectl.run("scale", f"rkv/{self.name}", f"--replicas={replicas}")

    def patch(self, spec: dict[str, Any]) -> None:
        """``kubectl patch`` of the custom resource."""
        self.kubectl.run("patch", "rkv", self.name, "--type=merge", "-p", json.dumps({"spec": spec}))
