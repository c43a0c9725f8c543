"""What the operator may not do to a member (J1 to J12), watched by the world, which knows the truth about every disk.

Each rule that forbids something raises ``ViolationError`` under its name at the call that breaks it. The rules that
promise something (a lost member is replaced) are asked for when a cluster does not come to rest.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from raftkv_operator.api import constants
from raftkv_operator.api.last_backup import LABEL
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.template import Template
from raftkv_operator.api.types import MIN_REPLACE_AFTER, Object
from raftkv_operator.decide.membership.evidence import ELECTION_GRACE_PERIOD
from raftkv_operator.observe.admin_types import Role, Settings
from raftkv_operator.observe.interfaces import BACKUPS, CLAIMS, NODES, PODS
from raftkv_operator.resources.member import template

from tests.support.operator.hosts import Disk

if TYPE_CHECKING:
    from tests.support.operator.world import Raft, World

NAME = "demo"
SLACK = timedelta(seconds=45)
"""The operator looks every now and then, and an election is no break: so much its patience may differ from the
truth."""
FINAL = {constants.EXIT_PROVEN_LOST: "ProvenLost", constants.EXIT_CORRUPT: "Corrupt"}
KILLED = 137
HALTING = (constants.EXIT_USAGE, constants.EXIT_MISMATCH, constants.EXIT_DURABILITY, constants.EXIT_NEWER)


class ViolationError(BaseException):
    """Something that must never happen has happened. Not an ``Exception``: the operator must not get over it."""


def given_up_by_a_person(spec: Object, raft: Raft) -> bool:
    """M2: whether a cluster has no leader, and a person says that it is to be stopped for good."""
    return not raft.leader and spec.get("recovery", {}).get("clusterID") == f"{raft.cluster_id:016x}"


def is_saved(world: World, raft: Raft) -> bool:
    """Whether a last backup has all that a cluster has ever acknowledged."""
    label = f"{raft.cluster_id:016x}"
    made = [one for one in world.of(BACKUPS) if one["metadata"].get("labels", {}).get(LABEL) == label]
    done = [one["status"]["revision"] for one in made if one.get("status", {}).get("phase") == "Completed"]
    return max(done, default=0) >= raft.revision


class Rules:
    """The truth about each member's disk, and what is forbidden by it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._lost_since: dict[int, datetime] = {}
        self._leader_seen_at: datetime | None = None
        self.rewinds: set[int] = set()
        """Clusters of which the latch has said that they go back. A stale operator may stop a member for it later."""
        self.scaled_in = False
        """Whether a person has wished fewer members since the cluster last was at rest."""

    # --- the truth ---

    def loss(self, number: int, *, for_good: bool = False) -> str:
        """What has become of a member's disk: one of the latch's words, ``Vanishing``, or nothing.

        ``for_good``: a host that is only down does not count.
        """
        world = self._world
        claim, pod = world.get(CLAIMS, f"data-{NAME}-{number}"), world.get(PODS, f"{NAME}-{number}-0")
        if claim is None:
            return "Gone"
        code, _ = world.refusals.get(claim["metadata"]["uid"], (0, ""))
        if code in FINAL:
            return FINAL[code]
        if "deletionTimestamp" in claim["metadata"]:
            return "Vanishing"
        if code == constants.EXIT_ABSENT:
            return "Absent"
        disk = world.disks.get(claim["metadata"]["uid"])
        if disk is not None and world.has_lost_buffer(disk):
            return "Absent"
        needed = {disk.ring if disk else "", *self._local_hosts(number), (pod or {"spec": {}})["spec"].get("nodeName")}
        gone = {host for host in needed if host and (not for_good or world.get(NODES, host) is None)}
        return "Gone" if any(self._is_lost(host) for host in gone) else ""

    def needs_new_disk(self, number: int) -> bool:
        """Whether a person wishes a disk for a member that its own cannot become, or another member (J12)."""
        spec, claim = self._world.spec, self._world.get(CLAIMS, f"data-{NAME}-{number}")
        if claim is None:
            return False
        if self.is_named(number) or self.must_be_vacated(number):
            return True
        kind, size = claim["spec"].get("storageClassName"), claim["spec"]["resources"]["requests"]["storage"]
        too_much = not self._world.lowers_requests and quantity(size) > quantity(spec.storage_size)
        fixed = too_much or (kind in self._world.fixed_classes and size != spec.storage_size)
        return fixed or spec.storage_class not in (None, kind)

    def is_named(self, number: int) -> bool:
        """J12: whether a person wants this very member replaced: nobody has to wait for that."""
        members = [identity for raft in self._world.clusters.values() for identity, _ in raft.members.values()]
        return any(one.number == number and one.member_id in self._world.spec.replace_members for one in members)

    def must_be_vacated(self, number: int) -> bool:
        """Whether a person has named the host on which its disk lies: nobody has to wait for that."""
        return not self._local_hosts(number).isdisjoint(self._world.spec.leave_hosts)

    def _local_hosts(self, number: int) -> set[str]:
        """Returns the hosts to which the claims of a member's disk and log buffers are tied."""
        world = self._world
        claims = [c for c in world.of(CLAIMS) if c["metadata"]["name"].startswith(f"buffer-{NAME}-{number}-")]
        return {world.local_host(claim) for claim in (world.get(CLAIMS, f"data-{NAME}-{number}"), *claims) if claim}

    def _is_lost(self, host: str) -> bool:
        return host in self._world.dead_hosts or self._world.get(NODES, host) is None

    def tick(self) -> None:
        """Notes since when each member has been lost while there was a leader and nobody had paused the operator."""
        world = self._world
        spec = world.objects.get(("raftkvclusters", NAME), {"spec": {}})["spec"]
        if any(raft.leader for raft in world.clusters.values()):
            self._leader_seen_at = world.now
        led = self._leader_seen_at is not None and world.now - self._leader_seen_at <= ELECTION_GRACE_PERIOD
        for raft in world.clusters.values():
            for identity, _ in raft.members.values():
                if led and not spec.get("paused") and spec.get("replicas") and self.loss(identity.number):
                    self._lost_since.setdefault(identity.number, world.now)
                else:
                    self._lost_since.pop(identity.number, None)

    # --- what is forbidden ---

    def told_to_leave(self, raft: Raft, settings: Settings) -> None:
        """J1, J6, J9: who is to go, and whose vote is to become somebody else's."""
        staying = [i.number for m, (i, _) in raft.members.items() if m not in settings.leaving]
        due_for_replacement = [number for number in staying if self.loss(number) == "Vanishing"]
        for member in settings.leaving:
            if member in raft.settings.leaving or member not in raft.members:
                continue
            identity, role = raft.members[member]
            loss = self.loss(identity.number)
            if self.scaled_in and not loss and due_for_replacement:
                raise ViolationError(
                    f"J9: {identity.name} goes, and {NAME}-{due_for_replacement[0]}, whose disk vanishes, stays"
                )
            if self.scaled_in or role is not Role.VOTER:
                continue
            if not loss and self.needs_new_disk(identity.number):
                continue
            if not loss:
                raise ViolationError(f"J1: {identity.name} is given up, and its disk and its host are there")
            self._check_patience(identity.number, loss)

    def _check_replacement(self, old: Object, new: Object) -> None:
        """J1, J6: another member is wished although there are as many as a person wants: one of them must be lost."""
        world = self._world
        removed = {f"{m:016x}" for raft in world.clusters.values() for m in raft.removed}
        before = [m["number"] for m in old["members"] if m.get("memberID") not in removed and not m.get("condemned")]
        known = {m["number"] for m in old["members"]}
        reserved = [m for m in new["members"] if m["number"] not in known and "memberID" not in m]
        if not reserved or len(before) < world.spec.replicas or self._none_can_restore(old, before):
            return
        losses = {number: self.loss(number) for number in before}
        lost = [number for number, loss in losses.items() if loss]
        if not lost and any(self.needs_new_disk(number) for number in before):
            return
        if any(self.must_be_vacated(number) and number not in world.running() for number in before):
            return  # that one is replaced, whoever else is lost
        if not lost:
            raise ViolationError("J1: a member is replaced, and the disks and hosts of all are there")
        if all(self._is_early(number, losses[number]) for number in lost):
            raise ViolationError(f"J6: {NAME}-{lost[0]} is replaced before its time")

    def _none_can_restore(self, cluster_identity: Object, numbers: list[int]) -> bool:
        """Whether the cluster awaits a restore from a node-local claim, and all these disks are on other hosts."""
        world, restore = self._world, self._world.spec.restore
        if restore is None or restore.location is None or int(cluster_identity["clusterID"], 16) in world.clusters:
            return False
        backup = world.get(CLAIMS, restore.location.claim_name)
        disks = [world.get(CLAIMS, f"data-{NAME}-{number}") for number in numbers]
        return backup is not None and all(world.local_host(one) not in ("", world.local_host(backup)) for one in disks)

    def _check_patience(self, number: int, loss: str) -> None:
        if self._is_early(number, loss):
            raise ViolationError(f"J6: {NAME}-{number} is given up before its time")

    def _is_early(self, number: int, loss: str) -> bool:
        if self.must_be_vacated(number) or self.is_named(number):
            return False
        disk, grace_period = self._disk(number), self._world.spec.replace_after
        if disk is not None and disk.dirty_on.startswith("memory"):
            if loss == "Absent":
                return False
            grace_period = MIN_REPLACE_AFTER  # J13
        since = self._lost_since.get(number, self._world.now)
        return loss in ("Gone", "Absent") and self._world.now - since < grace_period - SLACK

    def replacement_reason(self, old: Object, new: Object) -> None:
        """J1, J4, J6: what the latch says of members that are given up."""
        self._check_replacement(old, new)
        before = {m["number"]: m.get("condemned", "") for m in old["members"]}
        for member in new["members"]:
            number, word = member["number"], member.get("condemned", "")
            was, loss = before.get(number), self.loss(number)
            if word == was or was is None:
                continue
            if was in FINAL.values():
                raise ViolationError(f"J4: {NAME}-{number} was {was} and is no more")
            if word and not loss and self._is_too_old(number):
                raise ViolationError(
                    f"J11: {NAME}-{number} is condemned for what a release says that is too old for it"
                )
            if word in FINAL.values() and word != loss:
                raise ViolationError(f"J1: {NAME}-{number} is called {word}, and it is not")
            if word and not loss:
                raise ViolationError(f"J1: {NAME}-{number} is condemned, and its disk and its host are there")
            if word:
                self._check_patience(number, loss)

    def _is_too_old(self, number: int) -> bool:
        pod, disk = self._world.get(PODS, f"{NAME}-{number}-0"), self._disk(number)
        return pod is not None and disk is not None and self._world.too_old(pod, disk)

    def stopped(self, number: int) -> None:
        """J5, J7, J8: a StatefulSet is scaled to 0."""
        world = self._world
        disk = self._disk(number)
        if disk is None or disk.identity is None or "deletionTimestamp" in world.cluster["metadata"]:
            return
        self.pod_ends(number)
        raft = world.clusters[disk.identity.cluster_id]
        if given_up_by_a_person(world.cluster["spec"], raft) or raft.cluster_id in self.rewinds:
            return
        member = disk.identity.member_id
        hibernated = not world.cluster["spec"]["replicas"] or world.status.get("identity", {}).get("asleep")
        if hibernated or member not in _voters(raft):
            return
        pod = world.get(PODS, f"{NAME}-{number}-0")
        if pod is not None and disk.ring not in ("", pod["spec"].get("nodeName")):
            return  # it cannot run where it is, and its host may be another's
        others = world.live_voters(raft) - {member}
        if not raft.leader or len(others) <= len(_voters(raft)) // 2:
            raise ViolationError(f"J7: {NAME}-{number} is stopped, and there is no quorum without it")
        claim = world.get(CLAIMS, f"data-{NAME}-{number}")
        code = world.refusals.get(claim["metadata"]["uid"], (0, ""))[0] if claim else 0
        if code not in (*FINAL, *HALTING) and not self._room_is_needed(number):
            raise ViolationError(f"J5: {NAME}-{number} is stopped before its replacement has its vote")

    def _room_is_needed(self, number: int) -> bool:
        return any(
            not pod["spec"].get("nodeName") and int(pod["metadata"]["labels"][constants.LABEL_NUMBER]) > number
            for pod in self._world.of(PODS)
        )

    def pod_ends(self, number: int) -> None:
        """J8: the operator ends a pod, for whatever reason but that its member is removed."""
        world, disk = self._world, self._disk(number)
        claim, pod = world.get(CLAIMS, f"data-{NAME}-{number}"), world.get(PODS, f"{NAME}-{number}-0")
        if claim is None or pod is None or disk is None or disk.identity is None:
            return
        removed = disk.identity.member_id in world.clusters[disk.identity.cluster_id].removed
        bound = bool(pod["spec"].get("nodeName"))
        if bound and "deletionTimestamp" in claim["metadata"] and not removed:
            raise ViolationError(f"J8: {NAME}-{number} is stopped, and its disk goes with its pod")
        raft = world.clusters[disk.identity.cluster_id]
        crashed = world.refusals.get(claim["metadata"]["uid"], (0, ""))[0] == KILLED
        reported = any("terminated" in one["state"] for one in pod["status"].get("containerStatuses", ()))
        if crashed and reported and disk.dirty_on == f"memory {pod['metadata']['uid']}" and raft.settings.opened:
            needed = disk.identity.member_id in _voters(raft) and not raft.leader
            if needed and not given_up_by_a_person(world.cluster["spec"], raft):
                raise ViolationError(f"J13: {NAME}-{number} loses its log buffer, and there is no quorum without it")

    def started(self, number: int) -> None:
        """J4: a StatefulSet is scaled up again."""
        entries = self._world.status.get("identity", {}).get("members", ())
        member = next((m for m in entries if m["number"] == number), {})
        if member.get("condemned") in FINAL.values():
            raise ViolationError(f"J4: {NAME}-{number} is started again, and its loss was proven")

    def allows_pause(self, pod: Object) -> bool:
        """J10: whether a person has asked for the restart of this very pod, and everybody was told."""
        notes: dict[str, Any] = self._world.cluster["metadata"].get("annotations") or {}
        wished = template(self._world.spec)
        name = pod["metadata"]["name"].removesuffix("-0")
        asked = notes.get(constants.ANNOTATION_RESTART) == f"{name}-{wished.pod_hash}"
        older = wished.outdates(Template.read(pod["metadata"]["annotations"]))
        return asked and older and any(event["reason"] == "ClusterPauses" for event in self._world.events)

    # --- what is promised ---

    def unkept(self) -> str:
        """The promise that a cluster which does not come to rest has broken, if it is one of these."""
        rules = {"Gone": "J2", "Absent": "J3", "ProvenLost": "J4", "Corrupt": "J4", "Vanishing": "J8"}
        for raft in self._world.clusters.values():
            for identity, _ in raft.members.values():
                loss = self.loss(identity.number)
                if loss:
                    return f"{rules[loss]}: {identity.name} is lost ({loss}), and nothing replaces it"
        return ""

    def _disk(self, number: int) -> Disk | None:
        claim = self._world.get(CLAIMS, f"data-{NAME}-{number}")
        return self._world.disks.get(claim["metadata"]["uid"]) if claim is not None else None


def _voters(raft: Raft) -> set[int]:
    return {m for m, (_, role) in raft.members.items() if role is Role.VOTER}
