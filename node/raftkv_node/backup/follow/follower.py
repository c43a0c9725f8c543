"""Brings the cluster after its source, from wherever it is, and keeps it there."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import COMPACTED

from .continuity import Diverged, check_same_state, check_snapshot_continues
from .loading import LEASES_AT_ONCE, SNAPSHOT, accounts_of, take_in, tell_leases
from .progress import Progress
from .remote import RemoteError, Unreachable, in_pages
from .source import Source, Watch
from .spool import Spool
from .steps import (
    FOLLOWING,
    LOADING,
    OPENED,
    STEP_BYTES,
    TAKING_OVER,
    Changes,
    Overtaken,
    Target,
    in_revisions,
)

PROGRESS_SECONDS: Final = 1.0
QUIET_SECONDS: Final = 2.0
"""A watch tells nothing for longer only where nothing has changed since it began, or nobody is there."""
LEASES_SECONDS: Final = 5.0
RARELY_SECONDS: Final = 10.0
"""How often is asked for compactions, and for changes of users."""
AGAIN_SECONDS: Final = 1.0


class Compacted(Exception):
    """The source has not any more what comes next here."""


class Follower:
    """See the module's text."""

    def __init__(self, source: Source, target: Target, buffer: Path, buffer_bytes: int, progress: Progress) -> None:
        self.source = source
        self.target = target
        self.progress = progress
        self._buffer = buffer
        self._buffer_bytes = buffer_bytes
        self._watch: Watch | None = None
        self._spool: Spool | None = None
        self._changes = Changes()
        self._leases: dict[int, int] = {}
        """Leases whose time was told to the cluster."""
        self._next: dict[Callable[[], None], float] = {}
        self._users_at = 0
        """The source's revision of users and roles that was taken."""
        self._anew = False
        """Whether only another snapshot helps."""
        self._proven = False
        """Whether the source has shown that it has the replica's history, and no connection has failed since."""
        self._resumed_revision = 0
        """A revision whose first part predates the last proof, and could not be read by it. 0 if there is none."""

    def run(self, done: Callable[[], bool]) -> None:
        """Until `done`, or until the cluster is opened. `RemoteError`: something is refused, and people have to
        look."""
        while not done():
            try:
                self._run(done)
                return
            except Compacted:
                self.progress.say("the source has compacted what comes next: a new snapshot is taken")
                self._anew = True
            except (Overtaken, Unreachable) as error:
                self.progress.say(f"{error}; trying again")
                self._proven = False
                time.sleep(AGAIN_SECONDS)
            finally:
                self._close()

    def _run(self, done: Callable[[], bool]) -> None:
        state = self.target.look()
        if state.phase in (OPENED, TAKING_OVER):  # first, since the source may be gone by now
            self.target.source = state.source_cluster_id
            self.progress.say("the cluster has been opened, and follows nobody any more")
            return
        self.target.source, newest = self.source.where()
        self.source.auth_revision()  # who does not tell it is refused before anything is changed
        if newest < state.revision and state.source_cluster_id == self.target.source:
            raise Diverged(f"the source is at revision {newest}, and the cluster at {state.revision}")
        if self.target.remote.login_refused and state.phase == FOLLOWING:
            self._copy_users()
            self._check_login()
        if not self._proven and state.phase == FOLLOWING and main_of(state.position) > state.revision:
            self._resumed_revision = main_of(state.position)
        if state.phase != FOLLOWING or self._anew:
            self._load()
            self._anew = False
        elif not self._proven:
            self._open(state.revision + 1)
            self._prove(state.revision)
        self._proven = True
        self.follow(done)

    def _prove(self, revision: int) -> None:
        """Checks that both sides agree at a revision. The watch is already open, so a later restore would end it."""
        try:
            check_same_state(self.source.remote, self.target.remote, revision)
        except RemoteError as error:
            if COMPACTED.message in str(error):
                raise Compacted from error
            raise

    def _prove_resumed(self) -> None:
        """Checks the replica after it has shown records of an earlier attempt, which could not be read until now."""
        try:
            self._prove(self.target.state.revision)
        except Diverged:
            self.target.step(LOADING)  # A mixture of two histories must be neither served nor promoted.
            raise
        self._resumed_revision = 0

    def _check_login(self) -> None:
        """Stops if the replica rejects the password although it has the source's users. Each retry costs a snapshot."""
        remote = self.target.remote
        self.target.look()  # Every call repeats a refused login.
        if remote.login_refused:
            raise RemoteError(
                f"{remote.access.name}: authentication failed for user {remote.access.user}. "
                "Set --user and --password-file to a user of the source who has the role root"
            )

    def _close(self) -> None:
        """End the watch, if there is one."""
        if self._watch is not None:
            self._watch.close()
        self._watch = self._spool = None

    def _open(self, revision: int) -> None:
        """Watch from a revision on."""
        self._close()
        self._changes = Changes()
        self._spool = Spool(self._buffer / "spool", self._buffer_bytes)
        self._watch = self.source.watch(revision, self._spool)
        self._watch.wait_created()

    # -- a snapshot ---------------------------------------------------------------------------------------------------

    def _load(self) -> None:
        """Take in a snapshot; the watch that goes on behind it is open before the snapshot begins."""
        _, revision = self.source.where()
        self._open(revision + 1)
        path = self._buffer / SNAPSHOT
        snapshot = self.source.snapshot(path)
        while snapshot.revision < revision:  # of a member that lags
            snapshot = self.source.snapshot(path)
        resumes = self.target.state.phase == LOADING and any(self.target.state.position)
        try:
            if self.target.state.source_cluster_id == self.target.source:  # Otherwise the first step is refused.
                check_snapshot_continues(snapshot, self.target, self._buffer / "keys")
        except Diverged:
            path.unlink()  # `promote` would load it.
            raise
        self._leases = take_in(snapshot, self.target, self.progress, self._buffer)
        self._users_at = 0
        if resumes or self._resumed_revision:
            self._prove_resumed()

    # -- what changes -------------------------------------------------------------------------------------------------

    def follow(self, done: Callable[[], bool]) -> None:
        """Bring over what the source changes, until `done`. `Compacted`: that is not to be had any more."""
        self.progress.reached(self.target.state.revision)
        if self._watch is None:
            self._open(self.target.state.revision + 1)
        while not done():
            self._look_around()
            assert self._watch is not None and self._spool is not None
            ended = self._watch.ended
            taken = self._spool.take(0.05 if self._changes.whole else 0.2)
            if taken is not None:
                self._take(rpc_pb2.WatchResponse.FromString(taken))
            elif ended is not None:
                raise ended
            if self._changes.size_bytes >= STEP_BYTES or not self._spool.waiting_bytes:
                self._send()
            if 0 < self._resumed_revision <= self.target.state.revision:
                self._prove_resumed()

    def _take(self, response: rpc_pb2.WatchResponse) -> None:
        if response.compact_revision:
            raise Compacted
        if response.canceled:
            raise RemoteError(f"{self.source.remote.access.name}: the watch is refused: {response.cancel_reason}")
        self._changes.add(response)
        self.progress.source_at(response.header.revision)

    def _send(self) -> None:
        """What is whole, without what a snapshot or another process has brought."""
        records = self._changes.take()
        self._tell_new_leases()
        while records := [one for one in records if self._is_next(one[0])]:
            try:
                for some, revision in in_revisions(records):
                    self.target.step(FOLLOWING, some, revision=revision, source_revision=self.progress.source_revision)
            except Overtaken:
                if self.target.state.phase != FOLLOWING:
                    raise
        self.progress.reached(self.target.state.revision)

    def _tell_new_leases(self) -> None:
        """A lease comes before the keys that live by it; one that has ended since has some time of its own."""
        named, self._changes.leases = self._changes.leases, set()
        new = [one for one in named if one and one not in self._leases][:LEASES_AT_ONCE]
        if new:
            told = list(self.source.granted_seconds(new))
            tell_leases(self.target, FOLLOWING, told)
            self._leases.update(told)

    def _is_next(self, rid: bytes) -> bool:
        """Whether a record is behind what the cluster has."""
        state = self.target.state
        return rid > state.position and main_of(rid) > state.revision

    def _look_around(self) -> None:
        """What a watch does not tell."""
        now = time.monotonic()
        for look, seconds in (
            (self._ask_progress, PROGRESS_SECONDS),
            (self._look_at_cluster, LEASES_SECONDS),
            (self.follow_leases, LEASES_SECONDS),
            (self.follow_users, RARELY_SECONDS),
            (self._follow_compaction, RARELY_SECONDS),
        ):
            if now >= self._next.get(look, 0.0):
                look()
                self._next[look] = time.monotonic() + seconds

    def _ask_progress(self) -> None:
        assert self._watch is not None
        self._watch.ask_progress()
        if time.monotonic() - self.progress.heard_at > QUIET_SECONDS:
            self.progress.source_at(self.source.where()[1])
        self.progress.tell()

    def _look_at_cluster(self) -> None:
        """Somebody else may have opened it. It is told how far the source is, and that this is known."""
        if self.target.look().phase != FOLLOWING:
            raise Overtaken(f"{self.target.remote.access.name} does not follow any more")
        self.target.step(FOLLOWING, source_revision=self.progress.source_revision)

    def _follow_compaction(self) -> None:
        state = self.target.state
        compacted = self.source.compact_revision(state.compact_revision)
        if state.compact_revision < compacted <= state.revision:
            self.target.step(FOLLOWING, compact_revision=compacted)

    def follow_leases(self) -> None:
        """Which leases there are, and for how long they were granted."""
        here = set(self._here())  # first: another command may bring one meanwhile that was granted a moment ago
        there = set(self.source.leases())
        self._leases = {lease: ttl for lease, ttl in self._leases.items() if lease in there and lease in here}
        new = [lease for lease in there if lease not in self._leases][:LEASES_AT_ONCE]
        told = list(self.source.granted_seconds(new))
        tell_leases(self.target, FOLLOWING, told)
        self._leases.update(told)
        for some in in_pages([lease for lease in here if lease not in there], LEASES_AT_ONCE):
            self.target.step(FOLLOWING, ended_leases=some)

    def _here(self) -> list[int]:
        """The leases that the cluster has."""
        return Source(self.target.remote, self.source.rate).leases()

    def follow_users(self) -> None:
        """Only a snapshot has users with their passwords: it is taken when they have changed."""
        there = self.source.auth_revision()
        if there == self._users_at:
            return
        if there != Source(self.target.remote, self.source.rate).auth_revision():
            self._copy_users()
        self._users_at = there

    def _copy_users(self) -> None:
        self.progress.say("users or roles have changed: they are read from a snapshot")
        path = self._buffer / "users.db"
        self.target.step(FOLLOWING, accounts=accounts_of(self.source.snapshot(path)))
        path.unlink()
