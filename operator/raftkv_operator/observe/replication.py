"""Observed state of a replica cluster (``spec.bootstrap.follow``): its progress and its `raftkv follow` pod."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final, Literal

from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.api.follow import Follow, FollowerPlan

MAX_CUTOVER_ATTEMPTS: Final = 3
"""Maximum number of cutover attempts. If a cutover succeeded unexpectedly late, no client would have been
redirected."""
EXIT_FAILED: Final = 1
"""Exit code of `raftkv follow` after a failure that changed nothing, or whose changes were rolled back."""
PROGRESS_TIMEOUT_SECONDS: Final = 30
"""Seconds without a progress report after which replication counts as stalled.

`raftkv follow` reports every five seconds while it can reach both clusters.
"""
PROMOTION_MARK: Final = 1 << 62
"""Amount that `raftkv follow --promote` adds to the source's revision, to record that a promotion has begun."""
MISSED_WRITES: Final = "accepted writes after the takeover"
"""The part of the status message that marks a cutover with lost writes."""
_PROMOTE_HINT: Final = (
    "If the source is lost, set spec.bootstrap.follow.promote to true to accept writes here, without the writes that "
    "were not replicated"
)


class FollowPhase(Enum):
    """The replication phase recorded in the members' log. It mirrors the protocol's ``FollowPhase``."""

    NONE = 0
    LOADING = 1
    FOLLOWING = 2
    OPENED = 3
    TAKING_OVER = 4


@dataclass(frozen=True, slots=True)
class FollowState:
    """Replication progress as reported by the replica cluster's leader."""

    phase: FollowPhase
    revision: int = 0
    source_revision: int = 0
    silent_seconds: int = 0
    claims: int = 0
    """Number of cutover attempts that have started."""
    missed: range = range(0)
    """Revisions that the source wrote after the takeover, because something removed its fence."""
    is_marked: bool = False
    """Whether a promotion has begun at any time."""

    @property
    def is_promoting(self) -> bool:
        """Whether a promotion is unfinished. The cluster can then no longer follow its source."""
        return self.is_marked and self.phase in (FollowPhase.LOADING, FollowPhase.FOLLOWING)

    @property
    def has_own_data(self) -> bool:
        """Whether the cluster accepted writes before replication started. Such a cluster can never become a replica."""
        return self.phase is FollowPhase.NONE and self.revision > 1


@dataclass(frozen=True, slots=True)
class FollowerView:
    """Observed state of the `raftkv follow` Deployment and its pod."""

    uid: str
    resource_version: str
    plan: FollowerPlan
    outdated: bool = False
    """Whether the Deployment differs from the one that the spec now requires."""
    pod_error: str = ""
    """Why the pod is not running: what blocks its start, or its exit message. Empty if there is no problem."""
    failures: int = 0
    """The container's restart count if its last exit code was ``EXIT_FAILED``, and 0 otherwise."""
    last_failure: str = ""
    """The message of that last exit."""
    deleting: bool = False


@dataclass(frozen=True, slots=True)
class Following:
    """Replication progress together with the `raftkv follow` pod. ``state`` is None until a leader has reported it."""

    state: FollowState | None = None
    follower: FollowerView | None = None
    problem: str = ""
    """The error that prevents replication, from the members or from the API server. Empty if there is none."""

    @property
    def in_progress(self) -> bool:
        """Whether replication may still be needed: the state is unknown, or the cluster is not independent yet."""
        state = self.state
        return state is None or not (state.phase is FollowPhase.OPENED or state.has_own_data)

    def is_in(self, phase: FollowPhase) -> bool:
        """Returns whether the leader has reported ``phase``."""
        return self.state is not None and self.state.phase is phase


StagePhase = Literal[
    "Ignored",
    "Waiting",
    "Loading",
    "Following",
    "CuttingOver",
    "CutoverFailed",
    "TakingOver",
    "Promoting",
    "PromotionFailed",
    "Done",
]


@dataclass(frozen=True, slots=True)
class Stage:
    """Stage of a migration for the status: a phase name, and a message that tells the user what to do next."""

    phase: StagePhase
    text: str
    steady: bool = False
    """Whether this is a steady state: nothing is wrong, and nothing further happens without the user."""


def stage(follow: Follow | None, found: Following | None) -> Stage | None:
    """Returns the current stage of the migration, or None if none is requested or no state has been reported yet."""
    if found is None or found.state is None:
        problem = found.problem if found is not None and follow is not None else ""
        return Stage("Waiting", f"{follow.source} cannot be followed: {problem}") if follow and problem else None
    if found.state.has_own_data:
        text = "spec.bootstrap.follow is ignored: only an empty cluster can follow another cluster"
        return Stage("Ignored", text, steady=True) if follow is not None else None
    return _stage_of_phase(follow, found, found.state)


def _stage_of_phase(follow: Follow | None, found: Following, state: FollowState) -> Stage | None:
    source = follow.source if follow is not None else "its source"
    pod_error = found.follower.pod_error if found.follower is not None else ""
    silent = state.silent_seconds > PROGRESS_TIMEOUT_SECONDS
    if follow is not None and state.is_promoting:
        return _promoting(found.follower, source, pod_error)
    match state.phase:
        case FollowPhase.NONE if follow is not None and follow.promote:
            text = f"this cluster has no data to promote: remove spec.bootstrap.follow.promote to follow {source}"
            return Stage("PromotionFailed", text)
        case FollowPhase.NONE:
            text = f"waiting for a snapshot of {source}"
            return Stage("Waiting", _with_pod_error(text, pod_error)) if follow is not None else None
        case FollowPhase.LOADING:
            text = f"loading a snapshot of {source}. Members do not serve clients until it is loaded"
            if follow is not None and follow.promote:
                text += ". The promotion waits for the complete snapshot"
            return Stage("Loading", _with_pod_error(text, pod_error if silent else ""))
        case FollowPhase.FOLLOWING if follow is not None and follow.promote:
            return _promoting(found.follower, source, pod_error)
        case FollowPhase.FOLLOWING:
            return _following(follow, found, source, pod_error, silent)
        case FollowPhase.TAKING_OVER:
            text = _taking_over(follow, found.follower, source)
            return Stage("TakingOver", _with_pod_error(text + _missed_writes(state), pod_error))
        case FollowPhase.OPENED:
            return Stage("Done", f"this cluster has replaced {source}{_missed_writes(state)}", steady=True)


def _taking_over(follow: Follow | None, follower: FollowerView | None, source: str) -> str:
    text = (
        f"this cluster accepts writes, and {source} rejects them. Point the clients to this cluster, and "
        "then stop the source or close its client ports. Leases do not expire until then"
    )
    if follow is not None and not follow.source_is_closed:
        text += (
            ". A DNS failure or a timeout does not prove that the source is closed. "
            "When no client can reach it any more, set spec.bootstrap.follow.sourceIsClosed to true"
        )
    if follow is None and follower is None:
        text = (
            "this cluster accepts writes, but leases do not expire. "
            "Add spec.bootstrap.follow again to complete the cutover"
        )
    return text


def _missed_writes(state: FollowState) -> str:
    if not state.missed:
        return ""
    return (
        f". The source {MISSED_WRITES}: its revisions {state.missed[0]} to {state.missed[-1]} are missing here. Keep "
        f"the source's data, list them there with etcdctl watch --prefix '' --rev={state.missed[0]}, and repeat the "
        "writes that are still needed"
    )


def _promoting(follower: FollowerView | None, source: str, pod_error: str) -> Stage:
    if follower is not None and follower.plan.promote and follower.failures >= MAX_CUTOVER_ATTEMPTS:
        return Stage(
            "PromotionFailed",
            _with_pod_error("this cluster cannot be promoted and rejects writes", follower.last_failure),
        )
    text = f"this cluster is being promoted: keep clients away from {source}, which is not fenced"
    return Stage("Promoting", _with_pod_error(text, pod_error))


def _following(follow: Follow | None, found: Following, source: str, pod_error: str, silent: bool) -> Stage:
    plan = found.follower.plan if found.follower is not None else FollowerPlan()
    if follow is None:
        text = (
            "this cluster still rejects writes because it is a replica cluster. "
            "Add spec.bootstrap.follow again, with promote: true if the cluster should accept writes"
        )
        return Stage("Following", text, steady=True)
    if follow.cutover and plan.failed:
        text = (
            f"the cutover failed {MAX_CUTOVER_ATTEMPTS} times ({plan.failed}), and this cluster still follows {source}"
        )
        return Stage("CutoverFailed", text)
    if follow.cutover:
        text = f"cutting over: comparing all keys, after which {source} is fenced and writes pause briefly"
        if silent:
            text = f"the cutover is waiting for {source}, which is not responding. {_PROMOTE_HINT}"
        return Stage("CuttingOver", _with_pod_error(text, pod_error))
    if silent:
        text = (
            f"no replication progress from {source} has been reported recently. Check the log of the follower pod. "
            f"{_PROMOTE_HINT}"
        )
        return Stage("Following", _with_pod_error(text, pod_error))
    disarm_hint = (
        ". If the source still rejects writes after a canceled cutover, run etcdctl alarm disarm on the source"
    )
    text = (
        f"this cluster follows {source} and rejects writes. To switch over to it, set spec.bootstrap.follow.cutover "
        f"to true{disarm_hint if found.state is not None and found.state.claims else ''}"
    )
    return Stage("Following", text, steady=True)


def _with_pod_error(text: str, pod_error: str) -> str:
    return f"{text}. The follower pod reports: {pod_error}" if pod_error else text


def done(status: ClusterStatus) -> bool:
    """Returns whether the status records the migration as complete, in which case the members need not be queried."""
    return bool((status.get("follow") or {}).get("phase") == "Done")
