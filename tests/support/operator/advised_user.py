"""A simulated user who knows only the status, and does exactly what its remedy says (J18)."""

from __future__ import annotations

import json
import re
import shlex

from raftkv_operator.api import reasons
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.types import Object
from raftkv_operator.decide import Action, Rest
from raftkv_operator.observe.interfaces import CLAIMS, NODES, PERSISTENT_VOLUMES, PODS, STATEFUL_SETS

from tests.support.operator.fakes import _merge
from tests.support.operator.incidents import IncidentWorld
from tests.support.operator.world import NAME, NAMESPACE, copy_of, highest_level, quorum, raft_voters

MAX_MESSAGE_CHARACTERS = 600
MAX_PASSES = 600
READING_PASSES = 3
"""The user acts on a remedy once it has been shown for this many passes."""
SNAPSHOT = {"s3": {"bucket": "rescue", "path": "demo.db"}}


class AdvisedUser:
    """Runs the operator, and checks each message and each step against the true state of the world."""

    def __init__(self, world: IncidentWorld) -> None:
        self.world, self.loop = world, world.operator()
        self.steps: list[str] = []
        self._cluster_id = world.status.get("clusterID")
        self._loss_announced = False

    def watch(self, passes: int = 12) -> bool:
        """Runs passes without acting. Returns whether the last one found the cluster reconciled and Ready."""
        world = self.world
        for _ in range(passes):
            decision = world.step(self.loop).decision
            if not isinstance(decision, Action):
                world.tick(9)
            self._check_message()
        return isinstance(decision, Rest) and world.condition("Ready")["status"] == "True"

    def reach_ready(self) -> list[str]:
        """Follows the remedies until the cluster is Ready, and returns their actions."""
        world, shown = self.world, []
        world.tick()
        for _ in range(MAX_PASSES):
            if self.watch(1):
                world.check_settled()
                assert world.status["clusterID"] == self._cluster_id or self._loss_announced
                return self.steps
            remedy = world.status.get("remedy")
            shown = [*shown, remedy] if remedy and shown[-1:] in ([], [remedy]) else []
            if len(shown) == READING_PASSES:
                self._follow(remedy)
                shown = []
        raise AssertionError(f"not Ready after {self.steps}: {world.status['message']}")

    def _check_message(self) -> None:
        message, remedy = self.world.status["message"], self.world.status.get("remedy")
        if remedy:
            assert remedy["action"] in reasons.REMEDIES
            assert message.endswith(remedy.get("command") or remedy.get("dataLoss") or remedy["instruction"]), message
            assert message.count("kubectl ") <= 1 and len(message) <= MAX_MESSAGE_CHARACTERS, message

    def _follow(self, remedy: Object) -> None:
        self.steps.append(remedy["action"])
        assert self.steps.count(remedy["action"]) <= 5, f"{self.steps} do not help: {self.world.status['message']}"
        if remedy["action"] in ("Recover", "Salvage", "RestoreBackup"):
            self._check_abandonment(remedy)
        if "command" in remedy:
            self.run(remedy["command"])
        else:
            getattr(self, re.sub("(?=[A-Z])", "_", remedy["action"]).lower())(remedy)

    def _check_abandonment(self, remedy: Object) -> None:
        """A cluster is abandoned once, with a warning, and only if no quorum of usable disks is left."""
        world = self.world
        raft = world.clusters[int(world.status["clusterID"], 16)]
        disks = [world.disks.get(claim["metadata"]["uid"]) for claim in world.of(CLAIMS)]
        disks = [disk for disk in disks if disk and disk.identity and disk.identity.member_id in raft_voters(raft)]
        intact = [disk for disk in disks if not (disk.integrity.damage or disk.integrity.cannot_restart)]
        usable = [disk for disk in intact if not (disk.volume_full and world.fixed_classes)]
        message = f"{self.steps}: {world.status['message']}"
        assert len(usable) < quorum(raft), f"the quorum could return without a loss: {message}"
        assert remedy["action"] != "RestoreBackup" or not disks, f"a disk still holds newer writes: {message}"
        assert remedy.get("dataLoss") and not self._loss_announced, message
        self._loss_announced = True

    def run(self, command: str) -> None:
        """Runs a command from the status."""
        world = self.world
        match shlex.split(command.replace(f" -n {NAMESPACE}", "")):
            case ["kubectl", "patch", "rkv", name, "--type", "merge", "-p", patch] if name == NAME:
                self.patch(json.loads(patch)["spec"])
            case ["kubectl", "patch", "pv", *names, "-p", patch]:
                for name in names:
                    _merge(world.get(PERSISTENT_VOLUMES, name), json.loads(patch))
            case ["kubectl", "raftkv", "restart", name] if name == NAME:
                world.edit_annotation()
            case ["kubectl", "delete", "pod", name, "--force"]:
                del world.objects[PODS.plural, name]
            case ["kubectl", "uncordon", host]:
                world.cordon(host, unschedulable=False)
            case _:
                raise AssertionError(f"unknown command: {command}")

    def patch(self, change: Object) -> None:
        spec = copy_of(self.world.cluster["spec"])
        _merge(spec, change)
        self.world.apply(spec)

    def _add_node(self, _: Object) -> None:
        self.world.add_host(f"added-{self.world.next()}", {})

    def _admit_pods(self, _: Object) -> None:
        self.world.forbidden = ""

    def _start_members(self, remedy: Object) -> None:
        """Repairs the hosts of the named members. It cannot repair a disk."""
        world = self.world
        for name in re.findall(rf"{NAME}-\d+", remedy["instruction"]):
            host = world.local_host(world.get(CLAIMS, f"data-{name}"))
            if world.get(NODES, host) is not None:
                world.dead_hosts.discard(host)
                world.cordon(host, unschedulable=False)

    def _overwrite_keys(self, _: Object) -> None:
        assert all(highest_level(pod) >= 4 for pod in self.world.of(PODS)), "this can stop release 0.4.0"
        for _pod, disk in self.world.members():
            self.world.heal(disk)

    def _salvage(self, remedy: Object) -> None:
        """The procedure in docs/salvage.md."""
        self.patch({"paused": True})
        for workload in self.world.of(STATEFUL_SETS):
            workload["spec"]["replicas"] = 0
            self.world.touch(workload)
        self.watch(3)
        self._restore_backup(remedy)

    def _restore_backup(self, _: Object) -> None:
        self.world.backups.places.add(BackupLocation.parse(SNAPSHOT).place())
        recovery = {"clusterID": self.world.status["clusterID"]}
        self.patch({"paused": False, "recovery": recovery, "bootstrap": {"restore": {"from": SNAPSHOT}}})
