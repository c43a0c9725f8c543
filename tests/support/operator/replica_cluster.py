"""A simulated replica cluster and its `raftkv follow` pod, as strict as the real member and command."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import DEPLOYMENTS
from raftkv_operator.observe.replication import SOURCE_IS_RUNNING, FollowPhase, FollowState, SourceState

from tests.support.operator.rules import NAME, ViolationError

if TYPE_CHECKING:
    from tests.support.operator.world import World

SOURCE = "http://etcd-1:2379"


@dataclass
class Move:
    """The state of replication from a source cluster that has 100 revisions."""

    phase: FollowPhase = FollowPhase.NONE
    revision: int = 1
    claims: int = 0
    silent_seconds: int = 0
    closed: bool = False
    """Whether the source's client ports are closed."""
    fails: str = ""
    """If set, the error with which a cutover fails after undoing its changes."""
    slow: bool = False
    """Whether the snapshot keeps loading."""
    refusals: int = 0
    """How often the current pod has exited with that error."""
    cutovers: int = 0
    missed: range = range(0)
    is_marked: bool = False
    """Whether a promotion has begun."""

    source_state: SourceState = SourceState.UNWATCHED
    source_serves: bool = False
    """Whether the source serves reads during a promotion."""
    reports: dict[str, Any] = field(default_factory=dict)
    """Further fields of the state, which the follower has reported."""

    def state(self) -> FollowState:
        fields = (self.phase, self.revision, 100, self.silent_seconds, self.claims, self.missed, self.is_marked)
        return FollowState(*fields, source_state=self.source_state, **self.reports)

    def check(self, world: World, body: Object | None) -> None:
        """Checks that the follow Deployment may be created, updated or, if `body` is None, deleted."""
        self.refusals = 0
        follow = world.cluster["spec"].get("bootstrap", {}).get("follow")
        if body is None:
            if self.phase is FollowPhase.TAKING_OVER and world.cluster["spec"]["replicas"]:
                raise ViolationError("the follower is removed, and no lease would ever end")
            return
        if follow is None:
            raise ViolationError("nobody has asked to follow anybody")
        if self.phase is FollowPhase.OPENED and self.source_state is not SourceState.UNWATCHED:
            if follow.get("sourceIsClosed"):
                raise ViolationError("a follower could fence a source that was declared closed")
            return
        if self.phase is FollowPhase.OPENED or (self.phase is FollowPhase.NONE and self.revision > 1):
            raise ViolationError("a follower for a cluster of its own")
        if self.is_marked and not self._promotes(body):
            raise ViolationError("a promotion that has begun can only be finished")
        may_promote = self.is_marked or (follow.get("promote") and self.phase is FollowPhase.FOLLOWING)
        if self._promotes(body) and not may_promote:
            raise ViolationError("a promotion that nobody requested, or of a cluster without complete data")
        if self._cuts_over(body) and not follow.get("cutover") and self.phase is not FollowPhase.TAKING_OVER:
            raise ViolationError("nobody has asked for a cutover")

    def _cuts_over(self, body: Object) -> bool:
        return "--cutover" in body["spec"]["template"]["spec"]["containers"][0]["args"]

    def _promotes(self, body: Object) -> bool:
        return "--promote" in body["spec"]["template"]["spec"]["containers"][0]["args"]

    def tick(self, world: World) -> None:
        """Runs the follow pod for one second."""
        body = world.get(DEPLOYMENTS, f"{NAME}-follow")
        if body is None or not body["spec"] or not any(raft.leader for raft in world.clusters.values()):
            return
        cuts_over = self._cuts_over(body)
        declared_closed = "--source-is-closed" in body["spec"]["template"]["spec"]["containers"][0]["args"]
        closed = self.closed or declared_closed
        if self.phase is FollowPhase.NONE:
            self.phase = FollowPhase.LOADING
        elif self.phase is FollowPhase.LOADING:
            if not self.slow:
                self.phase, self.revision = FollowPhase.FOLLOWING, 100
        elif self.phase is FollowPhase.FOLLOWING and self._promotes(body):
            self._promote(declared_closed)
        elif self.phase is FollowPhase.FOLLOWING and cuts_over:
            self.claims += 1
            if self.fails:
                self.refusals += 1
            else:
                self.phase, self.cutovers = FollowPhase.TAKING_OVER, self.cutovers + 1
        elif self.phase is FollowPhase.TAKING_OVER and cuts_over and closed:
            self.phase = FollowPhase.OPENED

    def _promote(self, declared_closed: bool) -> None:
        if self.fails or (self.source_serves and not declared_closed and not self.is_marked):
            self.refusals += 1
        elif self.is_marked:
            self.phase = FollowPhase.OPENED
        else:
            self.phase, self.is_marked = FollowPhase.LOADING, True
            self.source_state = SourceState.UNWATCHED if declared_closed else SourceState.LOST

    def pods(self) -> list[Any]:
        """Returns the pods of the follow Deployment."""
        ended = {"terminated": {"exitCode": 1, "message": f"a line\nraftkv follow: {self.fails or SOURCE_IS_RUNNING}"}}
        container = {"restartCount": self.refusals, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
        container |= {"name": "follow", "lastState": ended if self.refusals else {}}
        sidecar = {"name": "a-proxy", "restartCount": 0, "state": {"running": {}}}
        status = {"phase": "Running", "containerStatuses": [sidecar, container]}
        return [{"metadata": {"name": f"{NAME}-follow-x"}, "status": status}]
