"""What brings a new cluster after a living one, and has it take over: run as long as there is something to do.

How far the cluster is stands in its own log, so that nothing is done twice, whatever becomes of the status. A follower
may be ended at any moment, but for one rule: once the cluster takes writes, it is run until it says that all is done,
since no lease ends before that.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftkv_operator.api.follow import FollowerPlan
from raftkv_operator.decide.actions import Action, Answer, Stall, Wait
from raftkv_operator.decide.picture import Picture
from raftkv_operator.observe.following import TRIES, FollowerView, Following, FollowPhase, stage

FOLLOWING: Final = "Following"
"""What a cluster waits for that follows another one, in a word."""


@dataclass(frozen=True, slots=True)
class RunFollower(Action):
    """Makes the follower's Deployment, or makes it anew."""

    plan: FollowerPlan
    present: FollowerView | None = None

    def describe(self) -> str:
        """One sentence."""
        if self.present is not None and self.present.plan == self.plan:
            return "restarting the follower with changed settings or credentials"
        if self.plan.promote:
            return "promoting this replica cluster"
        return "starting the cutover" if self.plan.cutover else "starting to follow the source"


@dataclass(frozen=True, slots=True)
class StopFollower(Action):
    """Deletes it."""

    uid: str

    def describe(self) -> str:
        """One sentence."""
        return "removing the follower, which has nothing more to do"


def follower(picture: Picture) -> Iterator[Answer]:
    """Puts the follower in place, or takes it away, and says what is awaited."""
    found = picture.seen.following
    if found is None or picture.latch.phase != "Opened":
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


def asleep(picture: Picture) -> Action | None:
    """No follower runs beside a cluster that sleeps."""
    found = picture.seen.following
    return StopFollower(found.follower.uid) if found is not None and found.follower is not None else None


def _plan(picture: Picture, found: Following) -> FollowerPlan | None:
    """What the follower is to do; None: there is to be none."""
    follow, state, view = picture.spec.follow, found.state, found.follower
    present = view.plan if view is not None else None
    if state is None:
        return present  # nobody says how far the cluster is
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
    """Whom it speaks to: it is not started anew for members that come, only where one of its own has gone. In a cutover
    one that is left is enough."""
    there = tuple(m.number for m in picture.sound if m.entry.bound)
    if present is None or not present.members:
        return there
    left = [number in there for number in present.members]
    return present.members if all(left) or (present.cutover and any(left)) else there
