"""Compares the claims in a cluster's status and Events with the true state of the simulated world."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from datetime import datetime, timedelta

from raftkv_operator import metrics
from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import CLAIMS, NODES, PODS

from tests.support.operator.rules import FINAL, NAME, ViolationError
from tests.support.operator.world import NAMESPACE, Raft, World, quorum, raft_voters

MAX_LAG_PASSES = 4
MAX_LAG = timedelta(seconds=20)
"""A claim may be outdated for this time or for ``MAX_LAG_PASSES``, because the operator polls and caches hosts."""
OUTAGE_TIME = timedelta(minutes=2)
"""Time for which all writes must have failed before the outage has to be visible (J23)."""
_MISWORDED = re.compile(rf"\b{NAME.capitalize()}-\d|\bSpec\.|\b1 (members|voters)\b")


class StatusClaims:
    """Raises ``ViolationError`` for a misworded message, and for a claim that stays false."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._false_at: dict[str, list[datetime]] = {}
        self._checked_events = 0
        self._failing_since: datetime | None = None
        self._hidden_passes = 0
        self._may_be_lost = False
        """Whether anything since the last leader could have been a permanent loss, as far as an observer can know."""

    def check(self) -> None:
        """Checks the status after a reconcile pass."""
        world = self._world
        text = str([world.status, [event["message"] for event in world.events[self._checked_events :]]])
        self._checked_events = len(world.events)
        if found := _MISWORDED.search(text):
            raise ViolationError(f"misworded: {text[max(0, found.start() - 60) : found.end() + 60]}")
        raft = world.clusters.get(int(world.status.get("clusterID", "0"), 16))
        claims = self._false_claims(raft, text) if raft is not None and raft.settings.opened else ()
        self._false_at = {claim: [*self._false_at.get(claim, ()), world.now] for claim in claims}
        for claim, times in self._false_at.items():
            if len(times) > MAX_LAG_PASSES and times[-2] - times[1] > MAX_LAG:
                raise ViolationError(f"the status claims that {claim}: {world.status['message']}")

        self._check_outage(raft)

    def _check_outage(self, raft: Raft | None) -> None:
        """J23: an outage is not reported as healthy, raises an alert, and the message names a part that failed."""
        world = self._world
        if raft is None or self._is_pause_intended(raft) or world.serves_writes(raft):
            self._failing_since, self._hidden_passes = None, 0
            return
        self._failing_since = self._failing_since or world.now
        flaw = self._outage_flaw(raft) if world.now - self._failing_since >= OUTAGE_TIME else ""
        self._hidden_passes = self._hidden_passes + 1 if flaw else 0
        if self._hidden_passes > MAX_LAG_PASSES:
            raise ViolationError(f"J23: all writes fail, but {flaw}: {world.status['message']}")

    def _is_pause_intended(self, raft: Raft) -> bool:
        spec, is_deleted = self._world.spec, "deletionTimestamp" in self._world.cluster["metadata"]
        return bool(not raft.settings.opened or is_deleted or spec.hibernates or spec.follow or spec.recovery)

    def _outage_flaw(self, raft: Raft) -> str:
        world = self._world
        available = world.condition("Available")["status"]
        if "True" in (available, world.condition("Ready")["status"]):
            return "the status is healthy"
        if not _is_alert_pending():
            return "no alert is pending"
        is_named = any(re.search(part, world.status["message"]) for part in world.failed_parts(raft))
        return "" if is_named or available == "Unknown" else "the message names no failed part"

    def _false_claims(self, raft: Raft, text: str) -> Iterator[str]:
        world, status = self._world, self._world.status
        leader = f"{raft.leader:016x}"
        if any(member.get("role") == "Leader" and member["id"] != leader for member in status["members"]):
            yield "another member leads"
        has_endpoint = any({"type": "Ready", "status": "True"} in p["status"]["conditions"] for p in world.of(PODS))
        if world.condition("Available")["status"] == "True" and not has_endpoint:
            yield "clients are served"
        if raft.leader and has_endpoint and status["quorum"] == "Lost" and world.can_commit(raft):
            yield "the quorum is lost"
        if not raft.leader and len(raft_voters(raft)) > 1 and status["phase"] in ("Running", "Updating", "Scaling"):
            yield "the cluster works as planned"
        for number in re.findall(rf"for {NAME}-(\d+) to wipe", text):
            if self._cannot_return(int(number)):
                yield f"member {number} can wipe its disk"
        for member in status["members"]:
            if "mount it" in member.get("message", "") and self._lost_memory(member["number"]):
                yield "a buffer in memory can be mounted"
        for number, disk in world.running().items():
            if disk.identity and bool(disk.integrity.damage) != (
                f"{NAME}-{number} is repairing" in str(status["conditions"])
            ):
                yield f"the data of member {number} is {'intact' if disk.integrity.damage else 'damaged'}"
        request = world.spec.recovery
        succeeded = request and f"{request.cluster_id:016x}" == status.get("identity", {}).get("givenUp")
        if succeeded and "spec.recovery is ignored" in text:
            yield "a recovery had no effect"
        yield from self._hidden_members(raft)
        yield from self._false_advice(raft)

    def _hidden_members(self, raft: Raft) -> Iterator[str]:
        """J22: the message of a stalled cluster names each member that is down."""
        world = self._world
        is_meant_to_run = not world.spec.hibernates and "deletionTimestamp" not in world.cluster["metadata"]
        if world.status["phase"] != "Stalled" or not is_meant_to_run:
            return
        for member in world.status["members"]:
            is_down = int(member.get("id", "0"), 16) in raft.members and member["number"] not in world.running()
            if is_down and not re.search(rf"{member['name']}\b", world.status["message"]):
                yield f"{member['name']} is not missing"

    def _false_advice(self, raft: Raft) -> Iterator[str]:
        world = self._world
        voters = {raft.members[member][0].number for member in raft_voters(raft)}
        running, report = voters & world.running().keys(), world.status.get("recovery") or {}
        harmless = all(self._only_waits(number, len(voters)) for number in voters - running)
        self._may_be_lost = not raft.leader and (self._may_be_lost or not harmless)
        if "command" in report and not self._may_be_lost:
            yield "a forced recovery may be needed"
        if promise := re.search(r"resumes automatically[^.]*", report.get("message", "")):
            named = set(map(int, re.findall(rf"{NAME}-(\d+)", promise[0])))
            if any(map(self._cannot_return, named)) or named & running or len(named | running) < quorum(raft):
                yield "the named members can return and restore the quorum"

    def _only_waits(self, number: int, voter_count: int) -> bool:
        """Returns whether an intact member evidently waits for a cordoned host or an image."""
        world, pod = self._world, self._world.get(PODS, f"{NAME}-{number}-0")
        if pod is None or world.dead_hosts & {*world.used_hosts} or world.spec.leave_hosts or world.spec.recovery:
            return False
        if world.rules.loss(number) or self._exit_code(number) or world.fails_to_start(pod):
            return False
        has_home = world.local_host(world.claim_of(pod)) or world.buffer_of(pod).startswith("hostPath")
        return bool(has_home or pod["spec"].get("nodeName")) or voter_count == world.spec.replicas == 1

    def _exit_code(self, number: int) -> int:
        pod = self._world.get(PODS, f"{NAME}-{number}-0") or {"status": {}}
        states = (container["state"] for container in pod["status"].get("containerStatuses", ()))
        return next((state["terminated"]["exitCode"] for state in states if "terminated" in state), 0)

    def _lost_memory(self, number: int) -> bool:
        world, pod = self._world, self._world.get(PODS, f"{NAME}-{number}-0")
        if pod is None or self._exit_code(number) != constants.EXIT_ABSENT:
            return False
        disk = world.disks.get(world.claim_uid(pod))
        return disk is not None and all(kind.startswith("memory") for kind in (disk.dirty_on, world.buffer_of(pod)))

    def _cannot_return(self, number: int) -> bool:
        """Returns whether a stopped member's data is gone. Only the member can reveal the loss of its log buffer."""
        world, claim = self._world, self._world.get(CLAIMS, f"data-{NAME}-{number}")
        if claim is None or self._lost_memory(number):
            return True
        host = world.place_of(claim) if self._exit_code(number) == constants.EXIT_ABSENT else world.local_host(claim)
        proven = self._exit_code(number) in FINAL and world.rules.loss(number) in FINAL.values()
        return proven or (bool(host) and world.get(NODES, host) is None)


def _is_alert_pending() -> bool:
    """Evaluates the conditions of RaftKVQuorumLost, RaftKVQuorumUnknown and RaftKVMembersNotReady."""

    def gauge(name: str, **labels: str) -> float:
        labels |= {"namespace": NAMESPACE, "cluster": NAME}
        value = metrics.REGISTRY.get_sample_value(f"raftkv_operator_cluster_{name}", labels)
        return math.nan if value is None else value

    is_lost = gauge("quorum_margin") < 0 and gauge("quorum_expected") != 0
    is_unknown = gauge("condition", type="Available", status="Unknown") == 1
    return is_lost or is_unknown or gauge("ready_replicas") < gauge("spec_replicas")
