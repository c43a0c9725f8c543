"""The ``decide`` function and the ordered list of rules that it evaluates.

Theory of operation
-------------------
Each rule inspects the spec and the whole observed state. It returns an action, a wait, a stall or nothing. A rule that
covers several members yields one result for each member that needs one. The operator performs the first action in rule
order and then observes the cluster again, so no rule acts on state that an earlier action has just changed. If no rule
has an action, the first stall is the decision, and otherwise the first wait. If there is neither, the cluster matches
its spec. A member that cannot start therefore never blocks the reconciliation of the others.

A failing action does not block the others either. While it is backing off (``Observed.set_aside``), it is skipped and
the next action runs. The exception is an action marked ``founding``, which writes the cluster identity or records it on
a claim. Its failure ends the search, because all later steps depend on that write.

Safety depends on each rule's preconditions and not on the order of the rules. Each rule states what must be observed
before its side effect. Each side effect is either idempotent or conditional on the observed state (a resourceVersion, a
uid or a configuration index). The rules maintain the invariants M1 to M17 in docs/internals/membership-rules.md.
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
    """Returns the next step for a cluster. This function is pure."""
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
    """Yields the results of the rules in order. A rule is evaluated only when its results are needed."""
    for rule in rules:
        found = rule(picture)
        for answer in (found,) if isinstance(found, Answer) else found or ():
            yield from budget.first_hold(picture, answer)
