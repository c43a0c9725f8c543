"""Rules J1 to J12, which limit what the operator may do to a member, checked against the true state of every disk.

A safety rule raises ``ViolationError`` with the rule's name at the call that breaks it. The liveness rules, for example
that a lost member is replaced, are checked when a cluster fails to converge.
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
from raftkv_operator.observe.interfaces import BACKUPS, CLAIMS, NODES, PODS, STATEFUL_SETS
from raftkv_operator.observe.timestamps import parse_time
from raftkv_operator.resources.member import template

from tests.support.operator.hosts import Disk

if TYPE_CHECKING:
    from tests.support.operator.world import Raft, World

NAME = "demo"
SLACK = timedelta(seconds=45)
"""Tolerance for grace periods, because the operator only polls and an election does not reset its timers."""
FINAL = {constants.EXIT_PROVEN_LOST: "ProvenLost", constants.EXIT_CORRUPT: "Corrupt"}
KILLED = 137
HALTING = (constants.EXIT_USAGE, constants.EXIT_MISMATCH, constants.EXIT_DURABILITY, constants.EXIT_NEWER)


class ViolationError(BaseException):
    """An invariant was violated. This is not an ``Exception``, so that the operator cannot catch it and continue."""


def is_abandoned_by_user(spec: Object, raft: Raft) -> bool:
    """M2: returns whether the cluster has no leader and the user has requested that it be abandoned."""
    return not raft.leader and spec.get("recovery", {}).get("clusterID") == f"{raft.cluster_id:016x}"


def is_saved(world: World, raft: Raft) -> bool:
    """Returns whether a final backup contains every write that the cluster has acknowledged."""
    label = f"{raft.cluster_id:016x}"
    made = [one for one in world.of(BACKUPS) if one["metadata"].get("labels", {}).get(LABEL) == label]
    done = [one["status"]["revision"] for one in made if one.get("status", {}).get("phase") == "Completed"]
    return max(done, default=0) >= raft.revision


class Rules:
    """Tracks the true state of each member's disk, and checks the operator's actions against it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._lost_since: dict[int, datetime] = {}
        self._leader_seen_at: datetime | None = None
        self.restored_in_place: set[int] = set()
        """Clusters whose identity has recorded an in-place restore. A stale operator may stop a member for it later."""
        self.scaled_in = False
        """Whether the user has scaled in since the cluster last converged."""

    # --- true state ---

    def loss(self, number: int, *, for_good: bool = False) -> str:
        """Returns how a member's disk is lost: a replacement reason, ``Vanishing``, or an empty string if it is not.

        With ``for_good``, a host that is only down does not count.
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
        directories = {claim["spec"].get("volumeName"), *(world.directories(pod) if pod else ())}
        if code == constants.EXIT_ABSENT or not directories.isdisjoint(world.lost_directories):
            return "Absent"
        disk = world.disks.get(claim["metadata"]["uid"])
        if disk is not None and world.has_lost_buffer(disk):
            return "Absent"
        needed = {disk.ring if disk else "", *self._local_hosts(number), (pod or {"spec": {}})["spec"].get("nodeName")}
        gone = {host for host in needed if host and (not for_good or world.get(NODES, host) is None)}
        return "Gone" if any(self._is_lost(host) for host in gone) else ""

    def needs_new_disk(self, number: int) -> bool:
        """Returns whether the spec requires a disk that this member's cannot become, or its replacement (J12)."""
        spec, claim = self._world.spec, self._world.get(CLAIMS, f"data-{NAME}-{number}")
        if claim is None:
            return False
        if self.is_named(number) or self.must_be_vacated(number) or self.has_failing_disk(number):
            return True
        kind, size = claim["spec"].get("storageClassName"), claim["spec"]["resources"]["requests"]["storage"]
        too_much = not self._world.lowers_requests and quantity(size) > quantity(spec.storage_size)
        # The operator learns that a class allows expansion only from its next request.
        is_refused = constants.ANNOTATION_CANNOT_GROW in claim["metadata"].get("annotations", {})
        capacity = claim.get("status", {}).get("capacity", {}).get("storage", size)
        is_too_small = quantity(capacity) < quantity(spec.storage_size)
        fixed = is_too_small and (too_much or is_refused or kind in self._world.fixed_classes)
        return fixed or spec.storage_class not in (None, kind)

    def has_failing_disk(self, number: int) -> bool:
        """J15: returns whether this member's data was damaged repeatedly."""
        disk = self._disk(number)
        return disk is not None and disk.integrity.repeated_damage

    def is_named(self, number: int) -> bool:
        """J12: returns whether the spec lists this member for replacement, which needs no grace period."""
        members = [identity for raft in self._world.clusters.values() for identity, _ in raft.members.values()]
        return any(one.number == number and one.member_id in self._world.spec.replace_members for one in members)

    def must_be_vacated(self, number: int) -> bool:
        """Returns whether ``leaveHosts`` lists the host of this member's disk, which needs no grace period."""
        return not self._local_hosts(number).isdisjoint(self._world.spec.leave_hosts)

    def _local_hosts(self, number: int) -> set[str]:
        """Returns the hosts to which the claims of a member's disk and log buffers are tied."""
        world = self._world
        claims = [c for c in world.of(CLAIMS) if c["metadata"]["name"].startswith(f"buffer-{NAME}-{number}-")]
        return {world.local_host(claim) for claim in (world.get(CLAIMS, f"data-{NAME}-{number}"), *claims) if claim}

    def _is_lost(self, host: str) -> bool:
        return host in self._world.dead_hosts or self._world.get(NODES, host) is None

    def tick(self) -> None:
        """Records since when each member has been lost, counting only time with a leader and an unpaused operator."""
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

    # --- safety rules ---

    def check_leaving(self, raft: Raft, settings: Settings) -> None:
        """J1, J6, J9: checks the members that the new settings mark as leaving, and whose votes therefore move."""
        staying = [i.number for m, (i, _) in raft.members.items() if m not in settings.leaving]
        due_for_replacement = [number for number in staying if self.loss(number) == "Vanishing"]
        for member in settings.leaving:
            if member in raft.settings.leaving or member not in raft.members:
                continue
            identity, role = raft.members[member]
            loss = self.loss(identity.number)
            if self.scaled_in and not loss and due_for_replacement and not self.is_named(identity.number):
                raise ViolationError(
                    f"J9: {identity.name} goes, and {NAME}-{due_for_replacement[0]}, whose disk vanishes, stays"
                )
            if self.scaled_in or role is not Role.VOTER:
                continue
            if self.has_failing_disk(identity.number) or (not loss and self.needs_new_disk(identity.number)):
                continue
            if not loss:
                raise ViolationError(f"J1: {identity.name} is given up, and its disk and its host are there")
            self._check_grace_period(identity.number, loss)

    def removed(self, raft: Raft, member_id: int) -> None:
        """J15: checks that a running member with a failing disk is removed only while all voters have good copies."""
        number = raft.members[member_id][0].number if member_id in raft.members else 0
        failing = self.has_failing_disk(number) and not self.is_named(number) and number in self._world.running()
        if failing and not _voters(raft) <= self._world.good_copies(raft):
            raise ViolationError(f"J15: {NAME}-{number} is removed, and a voter has no verified copy")

    def _check_replacement(self, old: Object, new: Object) -> None:
        """J1, J6: a member may be added to a cluster that has its desired size only if another one is lost."""
        world = self._world
        removed = {f"{m:016x}" for raft in world.clusters.values() for m in raft.removed}
        before = [m["number"] for m in old["members"] if m.get("memberID") not in removed and not m.get("condemned")]
        known = {m["number"] for m in old["members"]}
        reserved = [m for m in new["members"] if m["number"] not in known and "memberID" not in m]
        if not reserved or len(before) < world.spec.replicas or self._none_can_restore(old, before):
            return
        losses = {number: self.loss(number) for number in before}
        lost = [number for number, loss in losses.items() if loss]
        if any(map(self.has_failing_disk, before)) or (not lost and any(map(self.needs_new_disk, before))):
            return
        if any(self.must_be_vacated(number) and number not in world.running() for number in before):
            return  # that member is replaced regardless of other losses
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

    def _check_grace_period(self, number: int, loss: str) -> None:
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
        """J1, J4, J6: checks the replacement reasons that the new cluster identity records."""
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
                self._check_grace_period(number, loss)

    def _is_too_old(self, number: int) -> bool:
        pod, disk = self._world.get(PODS, f"{NAME}-{number}-0"), self._disk(number)
        return pod is not None and disk is not None and self._world.too_old(pod, disk)

    def stopped(self, number: int) -> None:
        """J5, J7, J8: checks that a member's StatefulSet may be scaled to 0."""
        world = self._world
        disk = self._disk(number)
        if disk is None or disk.identity is None or "deletionTimestamp" in world.cluster["metadata"]:
            return
        self.pod_ends(number)
        raft = world.clusters[disk.identity.cluster_id]
        if is_abandoned_by_user(world.cluster["spec"], raft) or raft.cluster_id in self.restored_in_place:
            return
        member = disk.identity.member_id
        hibernated = not world.cluster["spec"]["replicas"] or world.status.get("identity", {}).get("asleep")
        if hibernated or member not in _voters(raft):
            return
        pod = world.get(PODS, f"{NAME}-{number}-0")
        if pod is not None and disk.ring not in ("", pod["spec"].get("nodeName")):
            return  # the member cannot run on this host, which another member may need
        others = world.live_voters(raft) - {member}
        if not raft.leader or len(others) <= len(_voters(raft)) // 2:
            raise ViolationError(f"J7: {NAME}-{number} is stopped, and there is no quorum without it")
        claim = world.get(CLAIMS, f"data-{NAME}-{number}")
        code = world.refusals.get(claim["metadata"]["uid"], (0, ""))[0] if claim else 0
        if code not in (*FINAL, *HALTING) and not self._newer_pod_is_unscheduled(number):
            raise ViolationError(f"J5: {NAME}-{number} is stopped before its replacement has its vote")

    def _newer_pod_is_unscheduled(self, number: int) -> bool:
        return any(
            not pod["spec"].get("nodeName") and int(pod["metadata"]["labels"][constants.LABEL_NUMBER]) > number
            for pod in self._world.of(PODS)
        )

    def pod_ends(self, number: int) -> None:
        """J8: checks that the operator may delete a member's pod. A removed member is exempt."""
        world, disk = self._world, self._disk(number)
        claim, pod = world.get(CLAIMS, f"data-{NAME}-{number}"), world.get(PODS, f"{NAME}-{number}-0")
        if claim is None or pod is None or disk is None or disk.identity is None:
            return
        removed = disk.identity.member_id in world.clusters[disk.identity.cluster_id].removed
        bound = bool(pod["spec"].get("nodeName"))
        if bound and "deletionTimestamp" in claim["metadata"] and not removed:
            raise ViolationError(f"J8: {NAME}-{number} is stopped, and its disk goes with its pod")
        raft = world.clusters[disk.identity.cluster_id]
        known = any(m["number"] == number and "cannotRestart" in m for m in world.status.get("members", ()))
        approval = world.cluster["metadata"].get("annotations", {}).get(constants.ANNOTATION_RESTART, "")
        requested = "recovery" in world.cluster["spec"] or approval.startswith(f"{NAME}-{number}-")
        if known and number in world.running() and not (removed or requested):
            raise ViolationError(f"J16: {NAME}-{number} is stopped, and could not start again")
        crashed = world.refusals.get(claim["metadata"]["uid"], (0, ""))[0] == KILLED
        reported = any("terminated" in one["state"] for one in pod["status"].get("containerStatuses", ()))
        if crashed and reported and disk.dirty_on == f"memory {pod['metadata']['uid']}" and raft.settings.opened:
            needed = disk.identity.member_id in _voters(raft) and not raft.leader
            if needed and not is_abandoned_by_user(world.cluster["spec"], raft):
                raise ViolationError(f"J13: {NAME}-{number} loses its log buffer, and there is no quorum without it")

    def deletion_forced(self, pod: Object) -> None:
        """M10: checks that a pod may disappear although its member may still run, on a host that is only cut off."""
        world, meta = self._world, pod["metadata"]
        number = int(meta["labels"][constants.LABEL_NUMBER])
        if any(one.number == number for raft in world.clusters.values() for one, _ in raft.members.values()):
            raise ViolationError(f"M10: the deletion of {meta['name']} is forced before its member's removal")
        deadline = parse_time(meta.get("deletionTimestamp"))
        if deadline is None or world.now <= deadline:
            raise ViolationError(f"M10: the deletion of {meta['name']} is forced within its grace period")
        workload = world.get(STATEFUL_SETS, f"{NAME}-{number}")
        if workload is not None and "deletionTimestamp" not in workload["metadata"]:
            raise ViolationError(f"M10: a second {meta['name']} could start on the disk of the first")

    def started(self, number: int) -> None:
        """J4: checks that a member's StatefulSet may be scaled up again."""
        entries = self._world.status.get("identity", {}).get("members", ())
        member = next((m for m in entries if m["number"] == number), {})
        if member.get("condemned") in FINAL.values():
            raise ViolationError(f"J4: {NAME}-{number} is started again, and its loss was proven")

    def allows_pause(self, pod: Object) -> bool:
        """J10: returns whether the user requested a restart of this exact pod, and an Event announced the pause."""
        notes: dict[str, Any] = self._world.cluster["metadata"].get("annotations") or {}
        wished = template(self._world.spec)
        name = pod["metadata"]["name"].removesuffix("-0")
        asked = notes.get(constants.ANNOTATION_RESTART) == f"{name}-{wished.pod_hash}"
        older = wished.outdates(Template.read(pod["metadata"]["annotations"]))
        return asked and older and any(event["reason"] == "ClusterPauses" for event in self._world.events)

    # --- liveness rules ---

    def violated_liveness_rule(self) -> str:
        """Returns the liveness rule that a non-converging cluster violates, or an empty string if none applies."""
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
