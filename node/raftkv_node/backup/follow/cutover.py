"""The cluster takes the place of its source.

No write slips past: the source is *fenced* (`backup/fence.py`) before its last revision is asked for. Keep-alives go on
there: a client that holds a lock there believes in it. So no lease ends here until the source is stopped (`closure`).

What fails before the cluster is told to take over lifts the fence. From then on it stays.

Several of these commands may run at once, or have been killed. Each *claims* the cluster before it raises a fence,
which has the number of the claim. The cluster takes over for the newest claim alone. So whoever fails lifts his own
fence and older ones, which nobody needs any more, and never that of the command for which the cluster has taken over.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.backup.fence import fences, lift_fence, raise_fence

from .closure import CLOSED_SECONDS, Closure
from .comparing import compare_keys, compare_leases
from .follower import Follower
from .loading import SNAPSHOT, take_in
from .progress import Progress
from .remote import Interrupted, RemoteError, Unfinished, Unreachable
from .source import Source
from .steps import FOLLOWING, LOADING, OPENED, TAKING_OVER, Target

LEVEL_REVISIONS: Final = 1000
"""What is left to be brought over while nobody can write: some tens of milliseconds."""
LOOK_SECONDS: Final = 3.0
"""For so long is asked whether the cluster is open, while the source refuses writes."""
CLAIMS: Final = 1 << 24
"""Fences are named by the cluster's id, of which they take the place of the last bits."""


class Cutover:
    """See the module's text."""

    def __init__(self, follower: Follower, fence_seconds: float, closed_seconds: float = CLOSED_SECONDS) -> None:
        self._follower = follower
        self._source = follower.source
        self._target = follower.target
        self._say = follower.progress.say
        self._fence_seconds = fence_seconds
        self._fences = range(0)
        """The names of the fences of all claims up to this command's, which is the last."""
        self._closure = Closure(self._source.remote.access, closed_seconds, self._say)
        self._fenced = False
        """Whether a fence of this command may be in place."""

    def run(self, is_closed: bool) -> None:
        """Runs or resumes the cutover. `is_closed`: the user confirms that no client can reach the source."""
        try:
            self._run(is_closed)
        except Interrupted:
            if self._fenced or self._target.state.phase == TAKING_OVER:
                raise Unfinished(
                    "interrupted during the cutover: the source refuses writes, and no lease expires in the cluster, "
                    "until this is run again"
                ) from None
            raise RemoteError("interrupted before the cluster took over; the source is unchanged") from None

    def _run(self, is_closed: bool) -> None:
        state = self._target.look()
        if state.phase == OPENED:
            self._say("the cluster is open already")
            return
        if state.phase != TAKING_OVER:
            self._take_over()
        self._target.source = self._target.state.source_cluster_id
        if not is_closed:
            self._closure.doubts()
            self._say("now close the client ports of the source (stop it): until then no lease ends here")
            self._closure.wait()
        self._target.step(OPENED)
        self._say("done: leases have their whole time from now on")

    def _take_over(self) -> None:
        self._check_endpoints()
        self._follower.run(self._is_level)
        revision = self._target.state.revision
        keys = compare_keys(self._source.remote, self._target.remote, revision)
        self._say(f"{keys} keys are the same at revision {revision}")
        self._closure.doubts()
        self._claim()
        began = time.monotonic()
        try:
            self._fenced = True
            raise_fence(self._source.remote, self._fences[-1])
            self._say("the source refuses writes")
            last = self._drain(began + self._fence_seconds, revision)
        except BaseException:
            self._lift_fence()
            raise
        self._open(last, began)

    def _claim(self) -> None:
        """From now on the cluster takes over for nobody who came before."""
        here, _ = Source(self._target.remote, self._source.rate).where()
        self._target.step(FOLLOWING, claims=True)
        first = here // CLAIMS * CLAIMS
        self._fences = range(first + 1, first + self._target.state.claim + 1)

    def _open(self, last: int, began: float) -> None:
        """Where it is not known whether the cluster has taken over, the fence has to stay."""
        try:
            self._target.step(TAKING_OVER, claim=len(self._fences))
        except Unreachable as error:
            raise Unfinished(
                f"{error}. The cluster may have taken over, so the source goes on refusing writes: run this again"
            ) from error
        except RemoteError:
            self._lift_fence()
            raise
        paused = time.monotonic() - began
        self._say(f"the cluster takes writes behind revision {last}; none were taken for {paused:.1f} s")

    def _check_endpoints(self) -> None:
        """All of them have to be known, to see that they are closed."""
        listed = self._source.members()
        known = len(self._source.remote.access.endpoints)
        if known < listed:
            raise RemoteError(f"the source has {listed} members: name the endpoints of all in --source, not of {known}")

    def _is_level(self) -> bool:
        progress = self._follower.progress
        is_known = progress.revision > 0 and progress.source_revision > 0
        return is_known and progress.source_revision - progress.revision <= LEVEL_REVISIONS

    def _lift_fence(self) -> None:
        """And those of older claims; none where the cluster has been opened, be it without a claim (`promote`)."""
        with suppress(Unreachable):
            self._target.look(LOOK_SECONDS)
        if self._target.state.phase in (TAKING_OVER, OPENED):
            self._say("another command has opened the cluster: the source goes on refusing writes")
            return
        try:
            standing = fences(self._source.remote)
            for one in standing:
                if one in self._fences:
                    lift_fence(self._source.remote, one)
        except RemoteError as error:
            raise Unfinished(
                f"{error}. The source may go on refusing writes: run this again, or `etcdctl alarm disarm` there"
            ) from error
        self._fenced = False
        if all(one in self._fences for one in standing):
            self._say("the source takes writes again, and the cluster follows it")
        else:
            self._say("the source goes on refusing writes: another command or an alarm has it do so")

    def _drain(self, deadline: float, compared: int) -> int:
        """Bring over the rest, and compare it; the source's last revision."""
        _, last = self._source.where()
        self._follower.run(lambda: time.monotonic() >= deadline or self._target.state.revision >= last)
        self._follower.follow_leases()
        self._follower.follow_users()
        if self._target.state.revision != last:
            raise RemoteError(f"the cluster has not come to revision {last} in time")
        keys = compare_keys(self._source.remote, self._target.remote, last, compared)
        leases = compare_leases(self._source, Source(self._target.remote, self._source.rate))
        if self._source.where()[1] != last or time.monotonic() >= deadline:
            raise RemoteError("the source has gone on, or it took too long")
        self._say(f"{keys} keys that have changed since, and {leases} leases, are the same at revision {last}")
        return last


def promote(target: Target, progress: Progress, buffer: Path | None) -> None:
    """The cluster becomes its own without its source, which may be gone: what it had not sent is missing. A snapshot
    that has come as a whole is taken in first, if that is not done yet."""
    state = target.look()
    target.source = state.source_cluster_id
    if state.phase == OPENED:
        progress.say("the cluster is open already")
        return
    if not state.source_cluster_id:
        raise RemoteError("the cluster follows nobody")
    if state.phase == LOADING:
        if buffer is None or not (buffer / SNAPSHOT).exists():
            raise RemoteError("the cluster has only a part of a snapshot: name the --buffer that has all of it")
        take_in(SnapshotFile(buffer / SNAPSHOT), target, progress, buffer)
    missing = max(0, target.state.source_revision - target.state.revision)
    target.step(OPENED)
    progress.say(f"the cluster takes writes behind revision {target.state.revision}")
    progress.say(f"{missing} revisions are known to be missing, and what the source wrote after it was last heard of")
