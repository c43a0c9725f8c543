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
from raftkv_operator.decide import deletion, hibernation, maintenance
from raftkv_operator.decide.bootstrap import (
    disk_preparation,
    from_backup,
    identity,
    new_cluster,
    repeated_requests,
    replica_cluster,
    restore_placement,
)
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Answer, Decision, Rest, Wait
from raftkv_operator.decide.membership import reconfiguration, relocation, replacement
from raftkv_operator.decide.recovery import quorum_loss, restore_in_place
from raftkv_operator.decide.rollout import disruption_budget, restarts
from raftkv_operator.decide.security import network_policy, secret_owners, tls_modes, users
from raftkv_operator.decide.selection import first
from raftkv_operator.decide.storage import claims, resize
from raftkv_operator.decide.workloads import misplaced, workloads
from raftkv_operator.observe.state import Observed

Rule = Callable[[Picture], Answer | Iterable[Answer] | None]

RULES: Final[tuple[Rule, ...]] = (
    maintenance.shared_objects,
    network_policy.sync,
    maintenance.token,
    secret_owners.adopt,
    tls_modes.certificates,
    disruption_budget.hold,
    new_cluster.numbers,
    quorum_loss.tried,
    quorum_loss.note,
    quorum_loss.forget_declined,
    quorum_loss.stamp,
    restore_in_place.prepare,
    from_backup.note_origin,
    repeated_requests.record,
    from_backup.note_steps,
    maintenance.stamps,
    maintenance.witnesses,
    maintenance.orphans,
    claims.protect,
    claims.correct_access_mode,
    replacement.pardon,
    workloads,
    misplaced,
    reconfiguration.clean_up,
    replacement.condemn,
    replacement.missing,
    relocation.held,
    reconfiguration.recall,
    new_cluster.bind,
    restore_placement.change_first_member,
    disk_preparation.prepare,
    new_cluster.bootstrap,
    reconfiguration.leader_stays,
    reconfiguration.remove,
    reconfiguration.join,
    reconfiguration.add,
    reconfiguration.settings,
    new_cluster.open_cluster,
    resize.grow,
    resize.shrinking,
    users.accounts,
    secret_owners.retain,
    replica_cluster.follower,
    disruption_budget.release,
    restarts.revive,
    restarts.restart,
    maintenance.failing,
    replacement.postponed,
    reconfiguration.leader_wished,
    reconfiguration.roles_reached,
    maintenance.all_ready,
    resize.growing,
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
    if seen.cluster_identity is None:
        return Rest() if spec.hibernates else first(seen, [identity.establish(spec, seen)])
    picture = Picture(spec, seen, seen.cluster_identity)
    if spec.hibernates:
        return first(seen, answers(picture, (secret_owners.adopt, *hibernation.ASLEEP, secret_owners.retain)))
    if quorum_loss.wanted(picture):
        return first(seen, answers(picture, quorum_loss.RULES))
    return first(seen, answers(picture, hibernation.WAKING if seen.cluster_identity.hibernated else RULES))


def answers(picture: Picture, rules: Sequence[Rule]) -> Iterator[Answer]:
    """Yields the results of the rules in order. A rule is evaluated only when its results are needed."""
    for rule in rules:
        found = rule(picture)
        for answer in (found,) if isinstance(found, Answer) else found or ():
            yield from disruption_budget.first_hold(picture, answer)
