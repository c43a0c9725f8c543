"""``decide``: the rules in their order.

Theory of operation
-------------------
Every rule looks at the whole picture and answers with an action, with something to wait for, with a stall, or with
nothing; a rule about several members gives an answer for each that needs one. The first action in the order of the
rules is taken and everything is observed anew, so that no rule ever acts on what an earlier one has just changed. Only
if no rule has an action, the first stall counts, then the first wait; and if there is none of them either, all is as
wished. A member that cannot start therefore never keeps the others from being cared for.

Nor does an action that fails: while it is set aside (``Observed.set_aside``) it is passed over, and the next one is
taken. Only what is *founding*, a write of the latch or of an identity on a claim, ends the search, since all that comes
behind it rests on it.

Safety rests on the conditions of the single rules, not on their order: each states what must be *seen* before its side
effect, and each side effect is idempotent or bound to what was seen (a resourceVersion, a uid, a configuration index).
The rules M1 to M17 they keep are those of docs/internals/membership-rules.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide import (
    accounts,
    budget,
    claims,
    deletion,
    disks,
    encryption,
    following,
    formation,
    founding,
    hibernation,
    identity,
    membership,
    moving,
    network_policy,
    preparing,
    reapplied,
    recovery,
    replacement,
    restarts,
    restore_placement,
    rewinding,
    secret_owners,
    upkeep,
)
from raftkv_operator.decide.actions import Answer, Decision, Rest, Wait
from raftkv_operator.decide.choice import first
from raftkv_operator.decide.picture import Picture
from raftkv_operator.decide.workloads import misplaced, workloads
from raftkv_operator.observe.views import Observed

Rule = Callable[[Picture], Answer | Iterable[Answer] | None]

RULES: Final[tuple[Rule, ...]] = (
    upkeep.shared_objects,
    network_policy.sync,
    upkeep.token,
    secret_owners.adopt,
    encryption.certificates,
    budget.hold,
    formation.numbers,
    recovery.tried,
    recovery.note,
    recovery.forget_declined,
    recovery.stamp,
    rewinding.prepare,
    founding.note_origin,
    reapplied.record,
    founding.note_steps,
    upkeep.stamps,
    upkeep.witnesses,
    upkeep.orphans,
    claims.protect,
    claims.correct_access_mode,
    replacement.pardon,
    workloads,
    misplaced,
    membership.clean_up,
    replacement.condemn,
    replacement.missing,
    moving.held,
    membership.recall,
    formation.bind,
    restore_placement.change_first_member,
    preparing.prepare,
    formation.bootstrap,
    membership.leader_stays,
    membership.remove,
    membership.join,
    membership.add,
    membership.settings,
    formation.open_cluster,
    disks.grow,
    disks.shrinking,
    accounts.accounts,
    secret_owners.retain,
    following.follower,
    budget.release,
    restarts.revive,
    restarts.restart,
    upkeep.failing,
    replacement.postponed,
    membership.leader_wished,
    membership.roles_reached,
    upkeep.all_ready,
    disks.growing,
)


def decide(spec: ClusterSpec, seen: Observed) -> Decision:
    """The one next thing to do for a cluster; pure."""
    if seen.deleting_since is not None:
        return deletion.decide_deletion(spec, seen)
    if spec.paused:
        return Wait("Paused", "paused by spec.paused")
    stalled = identity.conflict(seen)
    if stalled is not None:
        return stalled
    if seen.latch is None:
        return Rest() if spec.hibernates else first(seen, [identity.establish(spec, seen)])
    picture = Picture(spec, seen, seen.latch)
    if spec.hibernates:
        return first(seen, answers(picture, (secret_owners.adopt, *hibernation.ASLEEP, secret_owners.retain)))
    if recovery.wanted(picture):
        return first(seen, answers(picture, recovery.RULES))
    return first(seen, answers(picture, hibernation.WAKING if seen.latch.asleep else RULES))


def answers(picture: Picture, rules: Sequence[Rule]) -> Iterator[Answer]:
    """What the rules say, one after the other, each asked only when it is its turn."""
    for rule in rules:
        found = rule(picture)
        for answer in (found,) if isinstance(found, Answer) else found or ():
            yield from budget.first_hold(picture, answer)
