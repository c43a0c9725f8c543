"""In-place restore of a healthy cluster to a backup or to a point in an archive (``spec.recovery.backTo``).

The restore discards all later writes, so they are saved first:

1. A last backup is taken while clients continue to write. Its pod first verifies that the restore target can be opened.
   Nothing else happens until both have succeeded.
2. An alarm stops writes. The revision of a member that reports the alarm no longer changes, so a backup at that
   revision is complete. If clients have written since the backup, another backup is taken, which is then complete.
3. ``ClusterIdentity.restoring_in_place`` and the revision are recorded in the cluster identity. The remaining steps are
   those of a recovery from quorum loss (`recovery`). Every member is stopped and observed to be gone, and a new cluster
   is bootstrapped from the restore target.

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
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import ClusterIdentity, hex_id
from raftkv_operator.decide.actions.admin import LetWrite, StopWrites
from raftkv_operator.decide.actions.identity import WriteLatch
from raftkv_operator.decide.actions.objects import MakeLastBackup
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Answer, Stall, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.recovery.stuck_pods import held
from raftkv_operator.observe.timestamps import parse_time

MAX_BACKUPS: Final = 10
"""Maximum number of last backups of one cluster. Repeats are needed only if someone re-enables writes in between."""
START_LIMIT: Final = timedelta(minutes=5)
"""Maximum time for a last backup's pod to start running. After that, writes are allowed again."""
PATIENCE: Final = 4
"""Maximum duration of a last backup, as a multiple of the previous backup's duration, in addition to ``START_LIMIT``.

The previous backup saved about the same data. After this time, writes are allowed again.
"""


def wished(picture: Picture) -> Recovery | None:
    """Returns ``spec.recovery`` if it requests an in-place restore of this opened cluster, otherwise None."""
    wish, cluster_identity = picture.spec.recovery, picture.cluster_identity
    if (
        wish is None
        or wish.back_to is None
        or wish.cluster_id != cluster_identity.cluster_id
        or cluster_identity.phase != "Opened"
    ):
        return None
    return wish


def source(picture: Picture) -> Restore | None:
    """Returns the backup from which a new cluster is bootstrapped, or None.

    A cluster that is created by an in-place restore uses ``spec.recovery.backTo``. It never uses
    ``spec.bootstrap.restore``, which applies to the first cluster of this name.
    """
    wish, cluster_identity = picture.spec.recovery, picture.cluster_identity
    if not cluster_identity.restoring_in_place:
        return picture.spec.restore
    return wish.back_to if wish is not None and wish.cluster_id == cluster_identity.abandoned else None


def lacking(back_to: Restore) -> str:
    """Returns the reason why the restore target is unavailable. Empty if no problem is known in advance."""
    if back_to.location is None:
        return back_to.problem or f"there is no RaftKVBackup {back_to.backup} in this namespace that is completed"
    return ""


def prepare(picture: Picture) -> Answer | None:
    """Returns the next step of an in-place restore while the cluster is still serving clients, or None."""
    wish = wished(picture)
    if wish is None or wish.back_to is None:
        return _stay(picture)
    leader = picture.leader
    if leader is None or leader.node is None:
        words = "no leader answers, and without one there is no last backup: spec.recovery.backTo waits"
        return (
            Wait("Rewind", f"{words}. If the quorum is lost for good, name a member instead") if picture.unled else None
        )
    lack = lacking(wish.back_to)
    if lack:
        return _let_write(leader) or Stall("RecoveryImpossible", f"nothing was given up: {lack}")
    hanging = held(picture, wish)
    if hanging:
        return _let_write(leader) or Wait("Rewind", f"this cluster goes on, and does not go back yet: {hanging}")
    return _save(picture, leader, wish.back_to)


def _save(picture: Picture, leader: MemberView, back_to: Restore) -> Answer:
    """Returns the next step toward stopping writes and having a backup that contains all of them."""
    last, node = picture.seen.last_backup, leader.node
    assert node is not None and back_to.location is not None
    to = back_to.location.beside(picture.seen.name)
    if last is None or last.to != to or last.goal != goal(back_to):
        return _let_write(leader) or _next(picture, leader, last, to, goal(back_to))
    if last.failed:
        words = (
            f"nothing was given up: the last backup has failed ({last.message}). Put that right and delete the "
            f"RaftKVBackup {last.name}, and it is made anew; or take spec.recovery away"
        )
        return _let_write(leader) or Stall("LastBackupFailed", words)
    late = "" if last.done else _late(picture, last)
    if late:
        words = (
            f"nothing was given up: the last backup {last.name} {late}, and clients go on writing. Put that right, and "
            "it goes on by itself; or take spec.recovery away"
        )
        return _let_write(leader) or Stall("LastBackupFailed", words)
    if not last.done:
        writes = "clients cannot write" if node.writes_stopped else "clients go on writing"
        said = f": {last.message}" if last.message else ""
        return Wait("Rewind", f"making the last backup {last.name} before this cluster goes back, {writes}{said}")
    behind = last.revision < node.revision
    if not node.writes_stopped and not (behind and last.total >= MAX_BACKUPS):
        return StopWrites(leader.address)
    if behind:
        return _next(picture, leader, last, to, last.goal, opened=True)
    cluster_identity = replace(
        picture.cluster_identity, restoring_in_place=True, last_backup=last.name, last_revision=node.revision
    )
    words = f"going back: all up to revision {node.revision} is in the last backup {last.name}"
    return WriteLatch("Rewind", cluster_identity, words)


def _late(picture: Picture, last: LastBackup) -> str:
    """Returns the reason why an unfinished last backup is overdue and must stop blocking writes. Empty if it is not."""
    asked = parse_time(last.created_at)
    passed = picture.seen.now - asked if asked is not None else timedelta()
    if last.phase != "Running":
        return f"does not begin ({last.message or 'no pod runs'})" if passed > START_LIMIT else ""
    began, done = (
        (parse_time(one) for one in (last.before.created_at, last.before.completed_at)) if last.before else (None, None)
    )
    if began is None or done is None or passed <= START_LIMIT + PATIENCE * (done - began):
        return ""
    return f"runs for {passed.total_seconds() / 60:.0f} minutes, much longer than the one before ({last.message})"


def _next(
    picture: Picture,
    leader: MemberView,
    last: LastBackup | None,
    to: BackupLocation,
    goal: str,
    *,
    opened: bool = False,
) -> Answer:
    number = last.number + 1 if last is not None else 1
    if last is not None and last.total >= MAX_BACKUPS:
        words = (
            f"nothing was given up: there are {last.total} last backups already, such as the RaftKVBackup {last.name}: "
            "delete those that you don't need"
        )
        return _let_write(leader) or Stall("LastBackupFailed", words)
    cluster_id = hex_id(picture.cluster_identity.cluster_id)
    return MakeLastBackup(name_of(picture.seen.name, cluster_id, number), number, to, goal, opened)


def _stay(picture: Picture) -> Action | None:
    """Cancels an in-place restore and allows writes again, because the request was removed or names another cluster."""
    cluster_identity = picture.cluster_identity
    if cluster_identity.restoring_in_place and cluster_identity.phase == "Opened":
        return _keep(cluster_identity, "going on with this cluster: nobody wants it to go back any more")
    return _let_write(picture.leader)


def _let_write(leader: MemberView | None) -> Action | None:
    stopped = leader is not None and leader.node is not None and leader.node.writes_stopped
    return LetWrite(leader.address) if leader is not None and stopped else None


def doubt(picture: Picture, wish: Recovery) -> Action | None:
    """Cancels an in-place restore that must not continue while the members are being stopped. Returns None otherwise.

    The restore is canceled if it would leave clients without a cluster until a user intervenes. It is also canceled if
    someone has re-enabled writes, because the last backup may then be incomplete.
    """
    cluster_identity, leader = picture.cluster_identity, picture.leader
    against = (lacking(wish.back_to) if wish.back_to is not None else "") or held(picture, wish)
    if against:
        return _keep(cluster_identity, f"going on with this cluster: {against}")
    if leader is None or leader.node is None:
        return None
    if leader.node.writes_stopped and leader.node.revision <= cluster_identity.last_revision:
        return None
    return _keep(cluster_identity, "saving once more: clients may have written since the last backup")


def _keep(cluster_identity: ClusterIdentity, words: str) -> Action:
    return WriteLatch(
        "StayAsIs", replace(cluster_identity, restoring_in_place=False, last_backup="", last_revision=0), words
    )
