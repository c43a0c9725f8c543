"""Random sequences of edits and faults, applied to a simulated cluster."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from hypothesis import HealthCheck
from hypothesis import strategies as st
from raftkv_operator.act.executor import ActionDeniedError, Executor, NameTakenError
from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.decide.decisions import Action
from raftkv_operator.decide.rules import decide
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import CLAIMS, NODES, PODS, STATEFUL_SETS, KubeError, MemberError

from tests.support.operator.hosts import HOSTS
from tests.support.operator.log_buffers import BUFFERS
from tests.support.operator.spec_cases import on_claim
from tests.support.operator.status_claims import StatusClaims
from tests.support.operator.webhooks import OVERRIDES
from tests.support.operator.world import STATED_DEFAULTS, OperatorCrash, World, quorum, raft_voters

LOG_BUFFERS = (*BUFFERS.values(), on_claim(storageClassName="standard"))
MEMBER = st.integers(0, 6)
OPERATIONS = st.one_of(
    st.tuples(st.just("pass"), st.integers(1, 12)),
    st.tuples(st.just("scale"), st.integers(1, 5)),
    st.tuples(st.just("hibernate"), st.just(0)),
    st.tuples(st.just("lose_status"), st.just(0)),
    st.tuples(st.just("kill_pod"), MEMBER),
    st.tuples(st.just("fail"), MEMBER),
    st.tuples(st.just("heal"), MEMBER),
    st.tuples(st.just("lose"), MEMBER),
    st.tuples(st.just("edit"), st.integers(1, 3)),
    st.tuples(st.just("roll_back"), st.just(0)),
    st.tuples(st.just("crash_before"), st.integers(1, 6)),
    st.tuples(st.just("crash_after"), st.integers(1, 6)),
    st.tuples(st.just("decide_and_suspend"), st.just(0)),
    st.tuples(st.just("act_late"), st.just(0)),
    st.tuples(st.just("install_webhook"), st.integers(0, len(OVERRIDES) - 1)),
    st.tuples(st.just("label"), st.integers(0, 2)),
    st.tuples(st.just("request_fails"), st.integers(1, 3)),
)


@dataclass
class ClusterHistory:
    """A world, its active operator, and an action that a second operator has decided on but not yet executed."""

    world: World
    loop: ClusterLoop
    late: tuple[Executor, Action] | None = None

    def __post_init__(self) -> None:
        self._claims = StatusClaims(self.world)

    def do(self, operation: tuple[str, int]) -> None:
        """Applies one operation: a user's edit, a fault, or the passage of time."""
        name, value = operation
        getattr(self, f"_{name}")(value)

    def _pass(self, times: int) -> None:
        for _ in range(times):
            try:
                if not self.world.step(self.loop).error:
                    self._claims.check()
            except OperatorCrash:
                self.world.crash_at = None
                self.loop = self.world.operator()

    def _scale(self, replicas: int) -> None:
        self.world.scale(replicas)

    def _hibernate(self, _: int) -> None:
        self.world.scale(0)

    def _lose_status(self, _: int) -> None:
        """Drops the status, as restoring the resource does. An unopened cluster is skipped, as it cannot recover."""
        if self.world.status.get("identity", {}).get("phase") == "Opened":
            self.world.cluster.pop("status")
            self.world.touch(self.world.cluster)

    def _orphan(self, collector_first: int) -> None:
        """Deletes the resource with ``--cascade=orphan``, and applies it again."""
        world, deletions = self.world, self.world.deletions
        if world.status.get("identity", {}).get("phase") != "Opened":
            return
        deletions.delete_with_orphans()
        if collector_first:
            deletions.orphan_dependents()
        before = len(world.writes)
        self._pass(2)
        assert all("status" in write or "Event" in write for write in world.writes[before:])
        if not collector_first:
            deletions.orphan_dependents()
        deletions.reapply()
        self.loop, self.late = world.operator(), None

    def _delete_namespace(self, drained: int) -> None:
        """Deletes the namespace, re-creates the claims and the resource, and follows the status."""
        world, deletions = self.world, self.world.deletions
        if world.status.get("identity", {}).get("phase") != "Opened":
            return
        spec = deletions.delete_namespace(drained)
        deletions.recreate_claims()
        world.apply(spec)
        self.loop, self.late = world.operator(), None
        self._pass(12)
        deletions.confirm_adoption()

    def _protect(self, enabled: int) -> None:
        self.world.deletions.has_policy = True
        self.world.apply({**self.world.cluster["spec"], "deletionProtection": bool(enabled)})

    def _edit(self, patch: int) -> None:
        self.world.apply({**self.world.cluster["spec"], "version": f"0.10.{patch + 1}"})

    def _roll_back(self, _: int) -> None:
        """Rolls back to release 0.1.0, which the operator must never start."""
        self.world.apply({**self.world.cluster["spec"], "version": "0.1.0"})

    def _kill_pod(self, which: int) -> None:
        pods = self.world.of(PODS)
        if pods and self._may_delete_pod(pods[which % len(pods)]):
            self.world.end_pod(pods[which % len(pods)])

    def _claim_uid(self, which: int) -> str | None:
        claims = self._disk_claims()
        return claims[which % len(claims)]["metadata"]["uid"] if claims else None

    def _disk_claims(self) -> list[Object]:
        return [claim for claim in self.world.of(CLAIMS) if constants.LABEL_NUMBER in claim["metadata"]["labels"]]

    def _change_buffer(self, which: int) -> None:
        self.world.apply({**self.world.cluster["spec"], "logBuffer": LOG_BUFFERS[which]})

    def _force_delete_pod(self, which: int) -> None:
        """Deletes a pod without giving its member time to drain the log buffer."""
        pods = self.world.of(PODS)
        if pods and self._may_delete_pod(pods[which % len(pods)]):
            self.world.end_pod(pods[which % len(pods)], clean=False)

    def _fail(self, which: int) -> None:
        uid = self._claim_uid(which)
        if uid is not None:
            self.world.refusals.setdefault(uid, (137, "killed"))

    def _heal(self, which: int) -> None:
        failing = [uid for uid, (code, _) in self.world.refusals.items() if code == 137]
        if failing:
            self.world.refusals.pop(failing[which % len(failing)])
            self.world.tick()  # the pod's status is updated before the operator observes it

    def _lose(self, which: int) -> None:
        """Makes a member report that its log buffer is provably lost."""
        uid = self._claim_uid(which)
        if uid is not None and self._can_be_spared(uid):
            self.world.refusals[uid] = (constants.EXIT_PROVEN_LOST, "raftkv: lost")

    def _report_missing_buffer(self, which: int) -> None:
        """Makes a member report that its log buffer is missing."""
        uid = self._claim_uid(which)
        if uid is not None and self._can_be_spared(uid):
            self.world.refusals.setdefault(uid, (constants.EXIT_ABSENT, "raftkv: the log buffer is missing"))

    def _lose_directory(self, which: int) -> None:
        """Makes the directory of a running member's disk vanish."""
        running = sorted(self.world.running())
        pod = self.world.pod_of(running[which % len(running)]) if running else None
        if pod is not None and self._can_be_spared(self.world.claim_uid(pod)):
            self.world.lose_directory(pod, buffer=False)

    def _can_be_spared(self, uid: str) -> bool:
        """Returns whether a quorum of intact voters remains without this disk. Otherwise no repair is possible."""
        world, disk = self.world, self.world.disks.get(uid)
        if disk is None or disk.identity is None or not world.clusters:
            return False
        raft = world.clusters[disk.identity.cluster_id]
        numbers = {m: identity.number for m, (identity, _) in raft.members.items()}
        lost = {m for m, n in numbers.items() if n == disk.identity.number or world.rules.loss(n, for_good=True)}
        # A change of voters may be decided but not yet applied, in which case any member may be needed.
        voters = len(raft_voters(raft) - lost) >= quorum(raft)
        return raft.settings.opened and voters and len(numbers) - len(lost) >= len(numbers) // 2 + 1

    def _may_delete_pod(self, pod: Object) -> bool:
        """Returns whether a fault may delete this pod. It may not if that would also delete a terminating claim."""
        claim = self.world.claim_of(pod)
        return claim is None or "deletionTimestamp" not in claim["metadata"]

    def _wait(self, minutes: int) -> None:
        for _ in range(minutes):
            self.world.now += timedelta(minutes=1)
            self._pass(1)

    def _edit_badly(self, _: int) -> None:
        self.world.bad_versions.add("0.10.9")
        self.world.apply({**self.world.cluster["spec"], "version": "0.10.9"})

    def _share_hosts(self, _: int) -> None:
        self.world.apply({**self.world.cluster["spec"], "scheduling": {"antiAffinity": "Preferred"}})

    def _host(self, which: int) -> str:
        nodes = self.world.of(NODES)
        return str(nodes[which % len(nodes)]["metadata"]["name"])

    def _drain(self, which: int) -> None:
        host = self._host(which)
        if all(self._may_delete_pod(pod) for pod in self.world.pods_on(host)):
            self.world.drain(host)

    def _evict(self, which: int) -> None:
        """Evicts the pods of a host, as far as the disruption budget allows."""
        for pod in self.world.pods_on(self._host(which)):
            if self.world.may_evict(pod):
                self.world.end_pod(pod)

    def _drain_within_budget(self, which: int) -> None:
        self.world.cordon(self._host(which))
        self._evict(which)

    def _shut_down(self, which: int) -> None:
        self.world.shut_down(self._host(which))

    def _boot_all(self, _: int) -> None:
        for node in self.world.of(NODES):
            if node["metadata"]["name"] in self.world.dead_hosts:
                self.world.boot(node["metadata"]["name"])

    def _annotate(self, value: int) -> None:
        self.world.apply({**self.world.cluster["spec"], "pod": {"annotations": {"edit": str(value)}}})

    def _uncordon(self, which: int) -> None:
        self.world.cordon(self._host(which), unschedulable=False)

    def _leave_host(self, which: int) -> None:
        """Requests that all members leave a host."""
        spec = self.world.cluster["spec"]
        wished = {**spec.get("scheduling", {}), "leaveHosts": [self._host(which)]}
        self.world.apply({**spec, "scheduling": wished})

    def _name_member(self, which: int) -> None:
        """Requests the replacement of one member, and a leadership transfer to the next one."""
        spec, status = self.world.cluster["spec"], self.world.cluster.get("status", {})
        ids = [one["id"] for one in status.get("members", ()) if "id" in one]
        if ids:
            move = {"memberID": ids[(which + 1) % len(ids)], "term": status.get("term", 1)}
            named = sorted({*spec.get("replaceMembers", ()), ids[which % len(ids)]})
            consensus = {**spec.get("consensus", {}), "moveLeader": move}
            self.world.apply({**spec, "replaceMembers": named, "consensus": consensus})

    def _host_dies(self, which: int) -> None:
        self.world.dead_hosts.add(self._host(which))

    def _host_returns(self, which: int) -> None:
        host = self._host(which)
        if all(self._may_delete_pod(pod) for pod in self.world.pods_on(host)):
            self.world.dead_hosts.discard(host)

    def _remove_host(self, which: int) -> None:
        """Removes a host permanently, with the data on it."""
        world, host = self.world, self._host(which)
        uids = [claim["metadata"]["uid"] for claim in world.of(CLAIMS) if world.place_of(claim) == host]
        spared = all(self._may_delete_pod(pod) for pod in world.pods_on(host)) and all(map(self._can_be_spared, uids))
        if len(world.of(NODES)) > 2 and spared:
            world.remove_host(host)

    def _destroy_host(self, which: int) -> None:
        """Removes a host permanently, even if the quorum needs it."""
        if len(self.world.of(NODES)) > 1:
            self.world.remove_host(self._host(which))

    def _report(self, which: int, **findings: Any) -> None:
        disk = self.world.disks.get(self._claim_uid(which) or "")
        if disk is not None and disk.identity is not None:
            disk.integrity = replace(disk.integrity, **findings)

    def _damage(self, which: int) -> None:
        self._report(which, damage="a checksum failed")

    def _damage_repeatedly(self, which: int) -> None:
        self._report(which, damage="a checksum failed", repeated_damage=True)

    def _repair_all(self, _: int) -> None:
        for disk in self.world.disks.values():
            if disk.integrity.damage:
                disk.integrity = replace(disk.integrity, damage="", repairs=disk.integrity.repairs + 1)

    def _toggle_corrupt_alarm(self, _: int) -> None:
        self.world.alarms ^= {("CORRUPT", 0)}

    def _follow_advice(self, _: int) -> None:
        """Requests the forced recovery that the status offers, if any."""
        report = self.world.status.get("recovery") or {}
        if "member" in report:
            request = {name: report[name] for name in ("clusterID", "member")}
            self.world.apply({**self.world.cluster["spec"], "recovery": request})

    def _delete_claim(self, which: int) -> None:
        claims = self._disk_claims()
        if claims and self._can_be_spared(claims[which % len(claims)]["metadata"]["uid"]):
            self.world.end_claim(claims[which % len(claims)])

    def _change_storage_class(self, kind: int) -> None:
        """Changes the storage class, so that every member needs a new disk."""
        spec = self.world.cluster["spec"]
        self.world.apply({**spec, "storage": {**spec["storage"], "storageClassName": f"class-{kind}"}})

    def _pause(self, paused: bool) -> None:
        self.world.apply({**self.world.cluster["spec"], "paused": paused})

    def _stop_manually(self, which: int) -> None:
        workloads = self.world.of(STATEFUL_SETS)
        if workloads:
            workload = workloads[which % len(workloads)]
            pod = self.world.get(PODS, f"{workload['metadata']['name']}-0")
            if pod is None or self._may_delete_pod(pod):
                workload["spec"]["replicas"] = 0
                self.world.touch(workload)

    def _crash_before(self, at: int) -> None:
        self.world.crash_at = (self.world.side_effects + at, "before")

    def _crash_after(self, at: int) -> None:
        self.world.crash_at = (self.world.side_effects + at, "after")

    def _install_webhook(self, which: int) -> None:
        resource, webhook = OVERRIDES[which]
        self.world.webhooks[resource] = webhook
        for body in self.world.of(resource):
            self.world.touch(body)

    def _label(self, count: int) -> None:
        labels = {f"label-{number}": str(count) for number in range(count)}
        self.world.apply({**self.world.cluster["spec"], "commonMetadata": {"labels": labels}})

    def _request_fails(self, times: int) -> None:
        self.world.fail_next = [KubeError(500, "InternalError", "x")] * times

    def _decide_and_suspend(self, _: int) -> None:
        """A second operator observes and decides, and is then suspended (SIGSTOP)."""
        executor = asyncio.run(self.world.observe())
        if isinstance(decision := decide(executor.spec, executor.observed), Action):
            self.late = executor, decision

    def _act_late(self, _: int) -> None:
        """The suspended operator resumes and executes its stale action."""
        if self.late is None:
            return
        executor, action = self.late
        self.late = None
        self.world.tick()
        try:
            asyncio.run(executor.run(action))
        except (KubeError, MemberError, NameTakenError, ActionDeniedError):
            pass
        except OperatorCrash:
            self.world.crash_at = None

    def check_convergence(self) -> None:
        """Stops injecting faults, and checks that the cluster converges to its spec."""
        self._act_late(0)
        world = self.world
        world.crash_at, world.fail_next = None, []
        for uid, (code, _) in list(world.refusals.items()):
            if code == 137:
                world.refusals.pop(uid)
        world.dead_hosts &= set(HOSTS) - {node["metadata"]["name"] for node in world.of(NODES)}
        world.bad_versions.clear()
        world.webhooks.clear()
        self._repair_all(0)
        for node in world.of(NODES):
            node["spec"]["unschedulable"] = False
        for number in range(7 - len(world.of(NODES))):
            world.add_host(f"spare{number}", {})
        world.tick()  # the pods report that they run again before the operator observes them
        if world.spec.paused:
            self._pause(False)
        if not world.spec.replicas:
            world.scale(3)
        if world.spec.version == "0.1.0":
            self._edit(0)
        self.loop = self._settle_or_adopt()
        world.settle(self.loop)
        world.check_settled()

    def _settle_or_adopt(self) -> ClusterLoop:
        """Lets the cluster converge. If the claims do not prove its identity, adopts it as a user would (M3)."""
        world = self.world
        for _ in range(20):
            self._pass(1)
        stalled = [c for c in world.status.get("conditions", ()) if c["type"] == "Stalled" and c["status"] == "True"]
        if stalled and stalled[0]["reason"] == "IdentityConflict":
            (cluster_id,) = world.clusters
            world.apply({**world.cluster["spec"], "bootstrap": {"identity": f"Adopt {cluster_id:016x}"}})
            for _ in range(3):
                self._pass(1)
        if "keeps the former access" in (world.status.get("remedy") or {}).get("instruction", ""):
            world.apply({**world.cluster["spec"], **STATED_DEFAULTS})
        return world.settle(self.loop)


SETTINGS: dict[str, Any] = {
    "deadline": None,
    "suppress_health_check": [HealthCheck.too_slow, HealthCheck.data_too_large],
}
