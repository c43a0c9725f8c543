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
MISSED_WRITES: Final = "missing here"
"""The part of the status message that marks writes or changes of users that only the source has."""
TWO_WRITERS: Final = "both accept writes"
"""The part of the status message that marks a promoted cluster whose source has no fence."""
SOURCE_IS_RUNNING: Final = "the source is still running"
"""The part of the exit message with which `raftkv follow` refuses a promotion."""
_POD_REPORTS: Final = ". The follower pod reports: "
_CLOSE_HINT: Final = "When the source is permanently stopped, set spec.bootstrap.follow.sourceIsClosed to true"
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


class SourceState(Enum):
    """The state of a promoted cluster's source. It mirrors the protocol's ``FormerSource.State``."""

    UNWATCHED = 0
    LOST = 1
    FENCED = 2
    RUNNING = 3
    CLOSED = 4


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
    missed_users: str = ""
    """The users and roles that changed in the source after the takeover, as a phrase."""
    source_state: SourceState = SourceState.UNWATCHED
    has_two_writers: bool = False
    """Whether the source of this promoted cluster had no fence when it last answered."""
    source_error: str = ""
    """Why `raftkv follow` cannot use the source. Empty if it has reported no problem since its last progress."""
    is_source_unreachable: bool = False
    """Whether that error means that no endpoint responded."""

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
    reported_refusal: str = ""
    """The refusal of a promotion that the status reports."""

    @property
    def recorded_refusal(self) -> str:
        """Why the promotion is no longer attempted. The status keeps it while hibernation has deleted the follower."""
        return self.follower.plan.refusal if self.follower is not None else self.reported_refusal

    @property
    def in_progress(self) -> bool:
        """Whether replication may still be needed: the state is unknown, or the cluster is not independent yet."""
        state = self.state
        return state is None or not (state.phase is FollowPhase.OPENED or state.has_own_data)

    @property
    def is_switching(self) -> bool:
        """Whether the cluster may begin to accept writes at any moment, and will then need its users at once."""
        plan = self.follower.plan if self.follower is not None else FollowerPlan()
        if self.state is None or self.state.phase not in (FollowPhase.LOADING, FollowPhase.FOLLOWING):
            return False
        return plan.promote or (plan.cutover and not self.state.source_error)

    def watches_source(self, follow: Follow | None) -> bool:
        """Returns whether the cluster was promoted, and its follower must stay in case the source returns."""
        if follow is None or follow.source_is_closed or self.state is None or not self.is_in(FollowPhase.OPENED):
            return False
        return self.state.source_state not in (SourceState.UNWATCHED, SourceState.CLOSED)

    def needs_follower(self, follow: Follow | None) -> bool:
        """Returns whether the follower may still have work to do."""
        return self.in_progress or self.watches_source(follow)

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
    warns: bool = False
    """Whether the user must know the text although the cluster is independent of its source."""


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
        return _promoting(found, source, pod_error)
    source_error = _source_error(state)
    match state.phase:
        case FollowPhase.NONE if follow is not None and follow.promote:
            text = f"this cluster has no data to promote: remove spec.bootstrap.follow.promote to follow {source}"
            return Stage("PromotionFailed", text)
        case FollowPhase.NONE:
            text = f"waiting for a snapshot of {source}"
            text = _with_pod_error(text, pod_error or state.source_error)
            return Stage("Waiting", text) if follow is not None else None
        case FollowPhase.LOADING:
            text = f"loading a snapshot of {source}. Members do not serve clients until it is loaded"
            if follow is not None and follow.promote:
                text += ". The promotion waits for the complete snapshot"
            return Stage("Loading", _with_pod_error(text, pod_error if silent else ""))
        case FollowPhase.FOLLOWING if follow is not None and follow.promote:
            return _promoting(found, source, pod_error)
        case FollowPhase.FOLLOWING:
            return _following(follow, found, pod_error, source_error, silent)
        case FollowPhase.TAKING_OVER:
            text = _taking_over(follow, found.follower, source)
            return Stage("TakingOver", _with_pod_error(text + _missed_writes(state), pod_error))
        case FollowPhase.OPENED:
            return _done(follow, found, state, f"this cluster has replaced {source}{_missed_writes(state)}", pod_error)


def _done(follow: Follow | None, found: Following, state: FollowState, text: str, pod_error: str) -> Stage:
    if follow is None or not found.watches_source(follow):
        return Stage("Done", text, steady=True)
    error = pod_error or state.source_error
    text = _with_pod_error(f"{text}. {_lost_source(follow, state)}. {_CLOSE_HINT}", error)
    return Stage("Done", text, steady=True, warns=bool(state.has_two_writers or state.missed or error))


def _lost_source(follow: Follow, state: FollowState) -> str:
    if state.has_two_writers:
        return (
            f"This cluster and the source {TWO_WRITERS}. The source was not fenced, because it may have kept running. "
            "Unless this is a drill, fence it with the source's credentials, for example in its toolbox: raftkv "
            f"snapshot save source.db --stop-writes --endpoints={','.join(follow.endpoints)}"
        )
    if state.source_state is SourceState.LOST:
        return "If the source returns, it is fenced or reported as a second writer"
    return "The source has returned and is fenced"


def _source_error(state: FollowState) -> str:
    """Returns the sentences about a source that the follower cannot use. Only an unreachable one may be lost."""
    if not state.source_error:
        return ""
    is_lost = state.is_source_unreachable and state.silent_seconds > PROGRESS_TIMEOUT_SECONDS
    return _with_pod_error("", state.source_error) + (f". {_PROMOTE_HINT}" if is_lost else "")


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
    text, when = "", "before it was fenced" if state.is_marked else "after the takeover"
    if state.missed:
        text += (
            f". The source accepted writes {when}: its revisions {state.missed[0]} to {state.missed[-1]} are "
            f"{MISSED_WRITES}. Keep the source's data, list them there with etcdctl watch --prefix '' "
            f"--rev={state.missed[0]}, and repeat the writes that are still needed"
        )
    if state.missed_users:
        text += (
            f". The source's users or roles changed after the takeover, and the change is {MISSED_WRITES}: "
            f"{state.missed_users}. Repeat it in this cluster"
        )
    return text


def _promoting(found: Following, source: str, pod_error: str) -> Stage:
    follower = found.follower
    if found.recorded_refusal:
        text = (
            f"the promotion was refused, and this cluster still follows {source}. To lose no write, replace promote "
            "with cutover in spec.bootstrap.follow. For a drill, set sourceIsClosed to true, which leaves the source "
            "alone. If the source has failed since, set promote to false and then to true"
        )
        return Stage("PromotionFailed", _with_pod_error(text, found.recorded_refusal))
    if follower is not None and follower.plan.promote and follower.failures >= MAX_CUTOVER_ATTEMPTS:
        return Stage(
            "PromotionFailed",
            _with_pod_error("this cluster cannot be promoted and rejects writes", follower.last_failure),
        )
    text = f"this cluster is being promoted: keep clients away from {source}"
    return Stage("Promoting", _with_pod_error(text, pod_error))


def _following(follow: Follow | None, found: Following, pod_error: str, source_error: str, silent: bool) -> Stage:
    plan = found.follower.plan if found.follower is not None else FollowerPlan()
    if follow is None:
        text = (
            "this cluster still rejects writes because it is a replica cluster. "
            "Add spec.bootstrap.follow again, with promote: true if the cluster should accept writes"
        )
        return Stage("Following", text, steady=True)
    source = follow.source
    if follow.cutover and plan.failed:
        text = (
            f"the cutover failed {MAX_CUTOVER_ATTEMPTS} times ({plan.failed}), and this cluster still follows {source}"
        )
        return Stage("CutoverFailed", text + source_error)
    if follow.cutover:
        text = f"cutting over: comparing all keys, after which {source} is fenced and writes pause briefly"
        if source_error:
            return Stage("CuttingOver", f"the cutover cannot use {source}{source_error}")
        return Stage("CuttingOver", _with_pod_error(text, pod_error))
    if silent:
        text = f"no replication progress from {source} has been reported recently. Check the log of the follower pod"
        return Stage("Following", text + source_error if source_error else _with_pod_error(text, pod_error))
    disarm_hint = (
        ". If the source still rejects writes after a canceled cutover, run etcdctl alarm disarm on the source"
    )
    text = (
        f"this cluster follows {source} and rejects writes. To switch over to it, set spec.bootstrap.follow.cutover "
        f"to true{disarm_hint if found.state is not None and found.state.claims else ''}"
    )
    return Stage("Following", text, steady=True)


def _with_pod_error(text: str, pod_error: str) -> str:
    return f"{text}{_POD_REPORTS}{pod_error}" if pod_error else text


def reported_refusal(status: ClusterStatus) -> str:
    """Returns the follower's message if the status reports a promotion as refused beside a running source."""
    follow = status.get("follow") or {}
    message = follow.get("message", "").partition(_POD_REPORTS)[2]
    return message if follow.get("phase") == "PromotionFailed" and SOURCE_IS_RUNNING in message else ""


def done(status: ClusterStatus) -> bool:
    """Returns whether the status records the migration as complete, in which case the members need not be queried."""
    follow = status.get("follow") or {}
    return follow.get("phase") == "Done" and not follow.get("source")
