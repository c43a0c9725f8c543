"""Maintenance.Defragment: decides when a defragmentation starts, and when its callers get their responses.

The usual procedure is a compaction that is immediately followed by `defrag`. A defragmentation therefore starts only
after this member has applied the compactions acknowledged so far and has deleted their records. It then runs on the
backend thread (`store.backend.defragment`), whether or not a caller is still waiting.

A call is answered when the defragmentation has finished. If the call's deadline comes first, it is answered with
success shortly before that. Scripts that were written for etcd treat a timeout as a failure, and etcdctl waits only
five seconds by default. The call still fails if the copy has already failed or cannot start.
"""

from __future__ import annotations

import math
import time
from functools import partial
from pathlib import Path
from typing import Final

from raftkv_node.adr.directory_guard import require_directory
from raftkv_node.adr.files import Files
from raftkv_node.pb import admin_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, ClientCall
from raftkv_node.server.runtime.faults import DAMAGED
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.backend.defragment import Defragmentation, NotEnoughSpace, require_space
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError, StoreDamaged

MAX_WAITING_CALLS: Final = 100
DEADLINE_MARGIN_SECONDS: Final = 2.0
"""A call is answered this long before its deadline, or after half of its timeout if that is later."""
MAX_PURGE_WAIT_SECONDS: Final = 600.0
"""Maximum time to wait for compactions. A member that compacts continuously would otherwise never start."""
_WITHOUT_HEADER: Final = b""
"""The empty response that etcd sends. Some clients depend on it having no header."""


def describe_defragmentation(member: Member) -> admin_pb2.Defragmentation:
    """Returns the state that the Describe RPC reports to the operator."""
    stats, store = member.metrics.defragmentation, member.store
    return admin_pb2.Defragmentation(
        reclaimable_bytes=max(store.db_size_bytes - store.db_size_in_use_bytes, 0),
        active=stats.active,
        finished_unix_seconds=stats.finished_unix_seconds,
        reclaimed_bytes=stats.last_reclaimed_bytes,
        error=stats.error,
    )


def _failure_reason(error: Exception) -> str:
    return str(error) if isinstance(error, NotEnoughSpace) else f"cannot write the defragmented database: {error}"


def _client_error(error: Exception, further_remedy: str = "") -> EtcdError:
    """Returns the error that callers receive if `error` prevents the copy."""
    if isinstance(error, StoreDamaged):
        return DAMAGED
    code = RESOURCE_EXHAUSTED if isinstance(error, NotEnoughSpace) else UNAVAILABLE
    return EtcdError(code, f"raftkv: {_failure_reason(error)}{further_remedy}")


class Defragmenter:
    """Runs one defragmentation at a time. Runs on the event loop thread."""

    def __init__(self, data_dir: Path, member: Member, logger: Logger, files: Files | None = None) -> None:
        self._directory = data_dir / BACKEND
        self._member = member
        self._logger = logger
        self._files = files or Files()
        self._stats = member.metrics.defragmentation
        self._calls: list[tuple[Call, float]] = []
        """The waiting calls, each with the time at which it is answered at the latest."""
        self._pending_reads = 0
        self._requested_at: float | None = None
        """The time of the oldest request that no started defragmentation covers."""
        self._running: Defragmentation | None = None
        self._started_at = 0.0
        self._compact_revision = 0
        """The compact revision when the running defragmentation started."""

    def request(self, call: Call, now: float) -> None:
        """Accepts a Defragment call. It joins the running defragmentation, unless a compaction has happened since."""
        if max(len(self._calls), self._pending_reads) >= MAX_WAITING_CALLS:
            call.error(TOO_MANY_REQUESTS)
            return
        timeout = call.timeout_seconds if isinstance(call, ClientCall) else math.inf
        self._calls.append((call, now + max(timeout - DEADLINE_MARGIN_SECONDS, timeout / 2)))
        self._stats.active = True
        self._pending_reads += 1
        if self._member.leader_id:
            self._member.reads.add(partial(self._caught_up, now), now)
        else:
            self._caught_up(now, None)

    def _caught_up(self, requested_at: float, _error: EtcdError | None) -> None:
        """Records the request. A failed read is ignored, because a defragmentation needs no quorum."""
        self._pending_reads -= 1
        covered = self._running is not None and self._member.store.compact_revision == self._compact_revision
        if not covered and self._requested_at is None:
            self._requested_at = requested_at

    def tick(self, now: float) -> None:
        """Starts a requested defragmentation, reports a finished one, and answers the calls that are due."""
        if not self._stats.active:
            return
        if self._running is not None and self._running.finished:
            self._finish(self._running, now)
        if self._running is None and self._requested_at is not None and self._may_start(now - self._requested_at):
            self._start(now)
        self._stats.active = bool(self._running or self._requested_at is not None or self._pending_reads)
        calls, self._calls = self._calls, []
        for call, answer_at in calls:
            if self._stats.active and now < answer_at:
                self._calls.append((call, answer_at))
            elif self._stats.active:
                self._answer_early(call)
            else:
                call.ok(_WITHOUT_HEADER)

    def _answer_early(self, call: Call) -> None:
        """Answers a call at its deadline. The call fails if the copy has failed or cannot start."""
        running = self._running
        if running is not None and running.error is not None:  # The failed copy is still being deleted.
            call.error(_client_error(running.error))
            return
        try:
            if running is None or not running.has_started:
                backend, data_dir = self._member.store.backend, self._directory.parent
                require_directory(data_dir)
                require_space(self._files, data_dir, backend.size_in_use_bytes, backend.reservation.volume)
        except NotEnoughSpace as error:
            may_shrink = self._is_purging() and not self._member.store.backend.awaits_rewrite
            further_remedy = ", or wait until the running compaction has finished" if may_shrink else ""
            call.error(_client_error(error, further_remedy))
        except OSError as error:
            call.error(_client_error(error))
        else:
            self._logger.info("answered a defragmentation request before its deadline; the work continues")
            call.ok(_WITHOUT_HEADER)

    def _is_purging(self) -> bool:
        """Returns whether a compaction has records left to delete."""
        store = self._member.store
        return bool(store.compacting or store.backend.queue.queued_deletes)

    def _may_start(self, waited_seconds: float) -> bool:
        if self._member.snapshot_receiver.renaming:
            return False  # The directory still holds the backend that a snapshot has replaced.
        if self._member.store.backend.awaits_rewrite:
            return True  # No purge can finish before the file is replaced.
        return waited_seconds >= MAX_PURGE_WAIT_SECONDS or not self._is_purging()

    def _start(self, now: float) -> None:
        store = self._member.store
        self._logger.info(
            "defragmenting the database", file_bytes=store.db_size_bytes, in_use_bytes=store.db_size_in_use_bytes
        )
        self._requested_at, self._started_at, self._compact_revision = None, now, store.compact_revision
        self._running = Defragmentation(store.backend, self._directory, self._files)
        store.backend.start_task(self._running)

    def _finish(self, done: Defragmentation, now: float) -> None:
        stats, self._running = self._stats, None
        if done.cancelled:
            self._logger.info("a snapshot has replaced the database, so its defragmentation starts again")
            self._requested_at = now
            return
        stats.finished_unix_seconds = int(time.time())
        if done.error is None:
            stats.error, stats.last_reclaimed_bytes = "", done.reclaimed_bytes
            stats.reclaimed_bytes += done.reclaimed_bytes
            stats.seconds.add(now - self._started_at)
            self._logger.info(
                "defragmented the database",
                file_bytes=self._member.store.db_size_bytes,
                reclaimed_bytes=done.reclaimed_bytes,
                seconds=round(now - self._started_at, 3),
            )
            return
        stats.error, stats.last_reclaimed_bytes = _failure_reason(done.error), 0
        stats.failures += 1
        self._logger.error("failed to defragment the database, which is unchanged", reason=stats.error)
        calls, self._calls = self._calls, []
        for call, _ in calls:
            call.error(_client_error(done.error))
