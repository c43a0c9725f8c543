"""The way back of a cluster that is well, to a backup or a moment of an archive (``spec.recovery.backTo``).

What clients have written since is given up by it, so nothing begins before that is saved:

1. A last backup is made while clients go on writing. Its pod first opens what is gone back to: as long as one of both
   fails nothing else happens.
2. An alarm stops writes. A member that shows it will never come to another revision: if the backup has that one,
   nothing is missing in it. Else clients have written since, and another one is made, in which nothing can be missing.
3. That is written down (``Latch.rewinding``), with the revision. From then on the way is that of a cluster without a
   quorum (`recovery`): every member is stopped and seen to be gone, and another cluster begins with what is wished.

Until the cluster is given up in 3 the word can be taken away: its members start again, and clients may write. The same
happens by itself where the way would end at a question to a person: the backup is gone, or a host does not answer.

Users and roles have no revision, and no alarm stops them: a change of them that is made meanwhile is on the old disks
only.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Final

from raftkv_operator.api.last_backup import LastBackup, goal, name_of
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import Latch, hex_id
from raftkv_operator.decide.actions import Action, Answer, LetWrite, MakeLastBackup, Stall, StopWrites, Wait, WriteLatch
from raftkv_operator.decide.hanging import held
from raftkv_operator.decide.member import MemberView
from raftkv_operator.decide.picture import Picture
from raftkv_operator.observe.views import parse_time

MAX_BACKUPS: Final = 10
"""So many of one cluster may be there. More are made only if somebody lets clients write in between."""
START_LIMIT: Final = timedelta(minutes=5)
"""A backup whose pod does not run by then keeps clients from writing no longer."""
PATIENCE: Final = 4
"""Nor does one that takes so many times as long as the one before, which had the same to save, beside that."""


def wished(picture: Picture) -> Recovery | None:
    """The word by which this very cluster is to go back."""
    wish, latch = picture.spec.recovery, picture.latch
    if wish is None or wish.back_to is None or wish.cluster_id != latch.cluster_id or latch.phase != "Opened":
        return None
    return wish


def source(picture: Picture) -> Restore | None:
    """What a new cluster begins with. One that is made in the place of another which has gone back never begins with
    what is said for the first of this name."""
    wish, latch = picture.spec.recovery, picture.latch
    if not latch.rewinding:
        return picture.spec.restore
    return wish.back_to if wish is not None and wish.cluster_id == latch.given_up else None


def lacking(back_to: Restore) -> str:
    """Why a cluster cannot go back there, as far as it can be seen before; empty if nothing speaks against it."""
    if back_to.location is None:
        return back_to.problem or f"there is no RaftKVBackup {back_to.backup} in this namespace that is completed"
    return ""


def prepare(picture: Picture) -> Answer | None:
    """The steps while the cluster is served."""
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
    """Until all that clients have written is in a backup, and they write no more."""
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
    if not node.writes_stopped and not (behind and last.among >= MAX_BACKUPS):
        return StopWrites(leader.address)
    if behind:
        return _next(picture, leader, last, to, last.goal, opened=True)
    latch = replace(picture.latch, rewinding=True, last_backup=last.name, last_revision=node.revision)
    words = f"going back: all up to revision {node.revision} is in the last backup {last.name}"
    return WriteLatch("Rewind", latch, words)


def _late(picture: Picture, last: LastBackup) -> str:
    """Why clients wait for it no longer; empty as long as they may, or do not."""
    asked = parse_time(last.asked_at)
    passed = picture.seen.now - asked if asked is not None else timedelta()
    if last.phase != "Running":
        return f"does not begin ({last.message or 'no pod runs'})" if passed > START_LIMIT else ""
    began, done = (
        (parse_time(one) for one in (last.before.asked_at, last.before.done_at)) if last.before else (None, None)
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
    if last is not None and last.among >= MAX_BACKUPS:
        words = (
            f"nothing was given up: there are {last.among} last backups already, such as the RaftKVBackup {last.name}: "
            "delete those that you don't need"
        )
        return _let_write(leader) or Stall("LastBackupFailed", words)
    cluster_id = hex_id(picture.latch.cluster_id)
    return MakeLastBackup(name_of(picture.seen.name, cluster_id, number), number, to, goal, opened)


def _stay(picture: Picture) -> Action | None:
    """The word was taken away, or is about another cluster: this one is served again."""
    latch = picture.latch
    if latch.rewinding and latch.phase == "Opened":
        return _keep(latch, "going on with this cluster: nobody wants it to go back any more")
    return _let_write(picture.leader)


def _let_write(leader: MemberView | None) -> Action | None:
    stopped = leader is not None and leader.node is not None and leader.node.writes_stopped
    return LetWrite(leader.address) if leader is not None and stopped else None


def doubt(picture: Picture, wish: Recovery) -> Action | None:
    """While members are being stopped: whether that would leave clients without any cluster until a person acts, or
    whether they have written after all, since somebody has let them."""
    latch, leader = picture.latch, picture.leader
    against = (lacking(wish.back_to) if wish.back_to is not None else "") or held(picture, wish)
    if against:
        return _keep(latch, f"going on with this cluster: {against}")
    if leader is None or leader.node is None:
        return None
    if leader.node.writes_stopped and leader.node.revision <= latch.last_revision:
        return None
    return _keep(latch, "saving once more: clients may have written since the last backup")


def _keep(latch: Latch, words: str) -> Action:
    return WriteLatch("StayAsIs", replace(latch, rewinding=False, last_backup="", last_revision=0), words)
