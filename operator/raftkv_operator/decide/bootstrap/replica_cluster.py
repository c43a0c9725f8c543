"""Rules for the follower Deployment, which replicates a source cluster into a replica cluster and runs the cutover.

The follower runs only while it has work to do. Its progress is stored in the replica cluster's own log, so no step is
repeated even if the status is lost. The follower may be stopped at any time, with one exception. Once the replica
cluster accepts writes, the follower must run until it reports completion, because no lease expires before then.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftkv_operator.api.follow import FollowerPlan
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Answer, Stall, Wait
from raftkv_operator.observe.replication import TRIES, FollowerView, Following, FollowPhase, stage

FOLLOWING: Final = "Following"
"""The ``Wait.kind`` of a replica cluster that is following its source."""


@dataclass(frozen=True, slots=True)
class RunFollower(Action):
    """Creates or re-creates the follower's Deployment."""

    plan: FollowerPlan
    present: FollowerView | None = None

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        if self.present is not None and self.present.plan == self.plan:
            return "restarting the follower with changed settings or credentials"
        if self.plan.promote:
            return "promoting this replica cluster"
        return "starting the cutover" if self.plan.cutover else "starting to follow the source"


@dataclass(frozen=True, slots=True)
class StopFollower(Action):
    """Deletes the follower's Deployment."""

    uid: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return "removing the follower, which has nothing more to do"


def follower(picture: Picture) -> Iterator[Answer]:
    """Creates, updates or deletes the follower's Deployment, and reports the replication stage as a wait or a stall."""
    found = picture.seen.following
    if found is None or picture.cluster_identity.phase != "Opened":
        return
    present, wished = found.follower, _plan(picture, found)
    if wished is None and present is not None:
        yield StopFollower(present.uid)
    elif wished is not None and (present is None or present.plan != wished or present.outdated):
        yield RunFollower(wished, present)
    now = stage(picture.spec.follow, found)
    if now is None or now.rests:
        return
    yield Stall(now.word, now.text) if now.word in ("CutoverFailed", "PromotionFailed") else Wait(FOLLOWING, now.text)


def hibernated(picture: Picture) -> Action | None:
    """Deletes the follower's Deployment while the cluster hibernates."""
    found = picture.seen.following
    return StopFollower(found.follower.uid) if found is not None and found.follower is not None else None


def _plan(picture: Picture, found: Following) -> FollowerPlan | None:
    """Returns the desired configuration of the follower, or None if no follower should run."""
    follow, state, view = picture.spec.follow, found.state, found.follower
    present = view.plan if view is not None else None
    if state is None:
        return present  # the replication state is unknown, so change nothing
    if not found.under_way:
        return None
    takes_over = state.phase is FollowPhase.TAKING_OVER
    if follow is None:
        return present if takes_over else None
    if follow.promote and state.phase is FollowPhase.NONE:
        # A manifest that still has promote must not copy a live source and then accept writes beside it.
        return None
    if follow.promote and not takes_over:
        # Only the running pod has the rest of a snapshot that is being loaded, so it finishes that first.
        return FollowerPlan(members=_members(picture, present), promote=state.phase is FollowPhase.FOLLOWING)
    failed = ""
    if follow.cutover and not takes_over and view is not None:
        failed = view.plan.failed
        if view.plan.cutover and view.refusals >= TRIES:
            failed = view.refusal or "it has not said why"
    return FollowerPlan(takes_over or (follow.cutover and not failed), _members(picture, present), failed)


def _members(picture: Picture, present: FollowerPlan | None) -> tuple[int, ...]:
    """Returns the numbers of the members that the follower connects to.

    A change restarts the follower, so the list changes only when a listed member is gone and not when members are
    added. During a cutover, the list is kept as long as one listed member remains.
    """
    there = tuple(m.number for m in picture.sound if m.entry.bound)
    if present is None or not present.members:
        return there
    left = [number in there for number in present.members]
    return present.members if all(left) or (present.cutover and any(left)) else there
