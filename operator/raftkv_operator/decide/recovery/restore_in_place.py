"""In-place restore of a healthy cluster to a backup or to a point in an archive (``spec.recovery.backTo``).

The restore discards all later writes, so they are saved first:

1. A final backup is taken while clients continue to write. Its pod first verifies that the restore target can be
   opened. Nothing else happens until both have succeeded.
2. An alarm stops writes. The revision of a member that reports the alarm no longer changes, so a backup at that
   revision is complete. If clients have written since the backup, another backup is taken, which is then complete.
3. ``ClusterIdentity.restoring_in_place`` and the revision are recorded in the cluster identity. The remaining steps are
   those of a recovery from quorum loss (`quorum_loss`). Every member is stopped and observed to be gone, and a new
   cluster is bootstrapped from the restore target.

Until the cluster is abandoned in step 3, removing the request cancels the restore. The members then start again and
accept writes. The restore is also canceled automatically if it could not finish without user action, because the backup
is missing or a host is unresponsive.

Changes to users and roles have no revision, and the alarm does not block them. Such a change that is made during the
restore exists only on the old disks.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Final

from raftkv_operator.api.last_backup import LastBackup, goal, name_of
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import ClusterIdentity, hex_id
from raftkv_operator.decide.actions.admin import LetWrite, StopWrites
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.actions.objects import MakeLastBackup
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, RuleResult, Stall, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.recovery.stuck_pods import stuck_message
from raftkv_operator.observe.timestamps import parse_time

MAX_BACKUPS: Final = 10
"""Maximum number of final backups of one cluster. Repeats are needed only if someone re-enables writes in between."""
START_LIMIT: Final = timedelta(minutes=5)
"""Maximum time for a final backup's pod to start running. After that, writes are allowed again."""
DURATION_FACTOR: Final = 4
"""Maximum duration of a final backup, as a multiple of the previous backup's duration, in addition to ``START_LIMIT``.

The previous backup saved about the same data. After this time, writes are allowed again.
"""
DAMAGE_ADVICE: Final = (
    ". The final backup requires an intact copy of the data. If no member has one, remove spec.recovery "
    "and restore into a new RaftKVCluster with spec.bootstrap.restore"
)
CORRECT_REQUEST: Final = Remedy("CorrectSpec", "Correct spec.recovery")


def requested(view: ClusterView) -> Recovery | None:
    """Returns ``spec.recovery`` if it requests an in-place restore of this opened cluster, otherwise None."""
    request, cluster_identity = view.spec.recovery, view.cluster_identity
    if (
        request is None
        or request.back_to is None
        or request.cluster_id != cluster_identity.cluster_id
        or cluster_identity.phase != "Opened"
    ):
        return None
    return request


def source(view: ClusterView) -> Restore | None:
    """Returns the backup from which a new cluster is bootstrapped, or None.

    A cluster that is created by an in-place restore uses ``spec.recovery.backTo``. It never uses
    ``spec.bootstrap.restore``, which applies to the first cluster of this name.
    """
    request, cluster_identity = view.spec.recovery, view.cluster_identity
    if not cluster_identity.restoring_in_place:
        return view.spec.restore
    return request.back_to if request is not None and request.cluster_id == cluster_identity.abandoned else None


def unavailable_reason(back_to: Restore) -> str:
    """Returns the reason why the restore target is unavailable. Empty if no problem is known in advance."""
    if back_to.location is None:
        return back_to.problem or f"this namespace has no completed RaftKVBackup named {back_to.backup}"
    return ""


def prepare(view: ClusterView) -> RuleResult | None:
    """Returns the next step of an in-place restore while the cluster is still serving clients, or None."""
    request = requested(view)
    if request is None or request.back_to is None:
        return _cancel_unrequested(view)
    leader = view.leader
    if leader is None or leader.node is None:
        message = "spec.recovery.backTo is waiting for a leader, which is required for the final backup"
        return (
            Wait("Rewind", f"{message}. If the quorum is permanently lost, name a member in spec.recovery instead")
            if view.leaderless
            else None
        )
    unavailable = unavailable_reason(request.back_to)
    if unavailable:
        return _resume_writes(leader) or Stall(
            "RecoveryImpossible", f"the restore in place has not started: {unavailable}", CORRECT_REQUEST
        )
    stuck = stuck_message(view, request)
    if stuck:
        return _resume_writes(leader) or Wait(
            "Rewind", f"the restore in place is postponed, and the cluster keeps running: {stuck}"
        )
    return _final_backup_step(view, leader, request.back_to)


def _final_backup_step(view: ClusterView, leader: MemberView, back_to: Restore) -> RuleResult:
    """Returns the next step toward stopping writes and having a backup that contains all of them."""
    last, node = view.observed.last_backup, leader.node
    assert node is not None and back_to.location is not None
    to = back_to.location.beside(view.observed.name)
    # The final backup may have a schedule's keys. The goal includes those of the restore source.
    if (
        last is None
        or replace(last.to, key_secret_name=to.key_secret_name, encrypt_to=to.encrypt_to) != to
        or last.goal != goal(back_to)
    ):
        return _resume_writes(leader) or _next(view, leader, last, to, goal(back_to))
    advice = DAMAGE_ADVICE if any(report.repair_error for report in view.observed.health.integrity.values()) else ""
    if last.failed:
        message = f"the restore in place has not started: the final backup failed ({last.message}){advice}"
        retry = f"Fix the cause and delete the RaftKVBackup {last.name} to retry, or remove spec.recovery to cancel"
        return _resume_writes(leader) or Stall("LastBackupFailed", message, Remedy("FixBackup", retry))
    overdue = "" if last.done else _overdue_reason(view, last)
    if overdue:
        message = (
            f"the restore in place has not started: the final backup {last.name} {overdue}. Clients can still write"
        )
        fix = "Fix the cause and the restore continues automatically, or remove spec.recovery to cancel"
        return _resume_writes(leader) or Stall("LastBackupFailed", message, Remedy("FixBackup", fix))
    if not last.done:
        writes = "clients cannot write" if node.writes_stopped else "clients can still write"
        reported = f": {last.message}{advice}" if last.message else ""
        return Wait("Rewind", f"taking the final backup {last.name} before the restore in place ({writes}){reported}")
    behind = last.revision < node.revision
    if not node.writes_stopped and not (behind and last.total >= MAX_BACKUPS):
        return StopWrites(leader.address)
    if behind:
        return _next(view, leader, last, to, last.goal, opened=True)
    cluster_identity = replace(
        view.cluster_identity, restoring_in_place=True, last_backup=last.name, last_revision=node.revision
    )
    message = (
        f"starting the restore in place: the final backup {last.name} contains all data up to revision {node.revision}"
    )
    return WriteIdentity("Rewind", cluster_identity, message)


def _overdue_reason(view: ClusterView, last: LastBackup) -> str:
    """Returns why an unfinished final backup is overdue and must stop blocking writes. Empty if it is not."""
    created = parse_time(last.created_at)
    elapsed = view.observed.now - created if created is not None else timedelta()
    if last.phase != "Running":
        return f"has not started ({last.message or 'no pod is running'})" if elapsed > START_LIMIT else ""
    began, done = (
        (parse_time(timestamp) for timestamp in (last.before.created_at, last.before.completed_at))
        if last.before
        else (None, None)
    )
    if began is None or done is None or elapsed <= START_LIMIT + DURATION_FACTOR * (done - began):
        return ""
    return (
        f"has been running for {elapsed.total_seconds() / 60:.0f} minutes, much longer than the previous one "
        f"({last.message})"
    )


def _next(
    view: ClusterView,
    leader: MemberView,
    last: LastBackup | None,
    to: BackupLocation,
    goal: str,
    *,
    opened: bool = False,
) -> RuleResult:
    number = last.number + 1 if last is not None else 1
    if last is not None and last.total >= MAX_BACKUPS:
        message = (
            f"the restore in place has not started: the maximum number of final backups is reached ({last.total} "
            f"exist, for example the RaftKVBackup {last.name})"
        )
        remedy = Remedy("FixBackup", "Delete those that you no longer need")
        return _resume_writes(leader) or Stall("LastBackupFailed", message, remedy)
    cluster_id = hex_id(view.cluster_identity.cluster_id)
    return MakeLastBackup(name_of(view.observed.name, cluster_id, number), number, to, goal, opened)


def _cancel_unrequested(view: ClusterView) -> Action | None:
    """Cancels an in-place restore and allows writes again, because the request was removed or names another cluster."""
    cluster_identity = view.cluster_identity
    if cluster_identity.restoring_in_place and cluster_identity.phase == "Opened":
        return _cancel(
            cluster_identity, "canceling the restore in place: spec.recovery.backTo no longer applies to this cluster"
        )
    return _resume_writes(view.leader)


def _resume_writes(leader: MemberView | None) -> Action | None:
    stopped = leader is not None and leader.node is not None and leader.node.writes_stopped
    return LetWrite(leader.address) if leader is not None and stopped else None


def cancellation(view: ClusterView, request: Recovery) -> Action | None:
    """Cancels an in-place restore that must not continue while the members are being stopped. Returns None otherwise.

    The restore is canceled if it would leave clients without a cluster until a user intervenes. It is also canceled if
    someone has re-enabled writes, because the final backup may then be incomplete.
    """
    cluster_identity, leader = view.cluster_identity, view.leader
    obstacle = (unavailable_reason(request.back_to) if request.back_to is not None else "") or stuck_message(
        view, request
    )
    if obstacle:
        return _cancel(cluster_identity, f"canceling the restore in place: {obstacle}")
    if leader is None or leader.node is None:
        return None
    if leader.node.writes_stopped and leader.node.revision <= cluster_identity.last_revision:
        return None
    return _cancel(cluster_identity, "repeating the final backup: clients may have written since it was taken")


def _cancel(cluster_identity: ClusterIdentity, message: str) -> Action:
    return WriteIdentity(
        "StayAsIs", replace(cluster_identity, restoring_in_place=False, last_backup="", last_revision=0), message
    )
