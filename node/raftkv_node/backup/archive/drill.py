"""The restore drill: restores the newest point of the archive and compares its hash with the live cluster's."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, fields, replace
from typing import Final

import lmdb

from raftkv_node.adr.files import decode_document, encode_document
from raftkv_node.backup.archive.cluster_client import ClusterClient, ClusterError
from raftkv_node.backup.storage.storage import NotStored, Storage, StorageError
from raftkv_node.backup.verify import verify
from raftkv_node.store.errors import StoreCorrupt, StoreError
from raftkv_node.util.scratch import scratch_directory

from . import catalogue
from .catalogue import Base, Catalogue
from .progress import DrillResults, Progress, now_milliseconds
from .replay import Point, restored
from .segments import Damaged

RESULTS: Final = "drill.json"
FIRST_RETRY_SECONDS: Final = 300.0
"""The delay after a failed drill. It doubles with each further failure, up to the drill interval."""
_CLUSTER_ATTEMPTS: Final = 3
"""A compaction can overtake the archive's newest revision for a few seconds."""
_CLUSTER_RETRY_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.5
_INTERRUPTED: Final = "the archiver was killed during the drill: check its memory limit and the free space in TMPDIR"


class Mismatch(Exception):
    """The restored state differs from the cluster's state at the same revision."""


def compare(storage: Storage, found: Catalogue, members: ClusterClient) -> int:
    """Restores the newest point of `found`, compares it with the cluster, and returns the compared revision.

    The cluster is asked first, because it may compact the revision while the restore runs. HashKV depends on the
    compact revision, so the restored state is hashed as if it were compacted like the cluster.

    Raises `Mismatch`, `ClusterError` or `StorageError`.
    """
    chain = found.newest()
    if chain is None:
        raise StorageError(f"{storage.place} has no snapshot")
    live = members.hash(chain.revision)
    try:
        with scratch_directory("drill") as scratch, restored(storage, Point(), scratch, found) as state:
            if state.compact_revision > max(live.compact_revision, 0):
                raise ClusterError("the cluster was compacted during the comparison")
            contents = verify(state, scratch, (chain.revision, live.compact_revision))
    except StoreCorrupt as error:
        raise Damaged(f"the state restored from {storage.place} is not usable by a member: {error}") from error
    except (OSError, lmdb.Error, StoreError) as error:
        raise StorageError(f"the restored state cannot be written: {error}; check the free space in TMPDIR") from error
    if contents.revision < chain.revision or contents.hash != live.hash:
        raise Mismatch(
            f"at revision {chain.revision} the restored archive has hash {contents.hash}, the cluster {live.hash}"
        )
    return chain.revision


class Drill:
    """Runs the drill periodically. Results are stored in the archive, so a restart neither loses nor repeats them."""

    def __init__(
        self,
        members: ClusterClient,
        storage: Storage,
        progress: Progress,
        log: Callable[[str], None],
        on_damage: Callable[[Base], None],
    ) -> None:
        """`on_damage` is called with the snapshot whose chain could not be restored."""
        self._members, self._storage, self._progress = members, storage, progress
        self._log, self._on_damage = log, on_damage
        self._running = False

    def run(self, stop: threading.Event) -> None:
        """Runs drills until `stop` is set."""
        loaded = False
        while not stop.wait(_POLL_SECONDS):
            if self._progress.restorable is None:
                continue
            try:
                if not loaded:
                    self.load()
                    loaded = True
            except StorageError as error:
                self._log(f"the drill's results cannot be read: {error}; retrying")
                stop.wait(_CLUSTER_RETRY_SECONDS)
                continue
            if self.is_due():
                self.run_once(stop)

    def load(self) -> None:
        """Reads the results of earlier processes."""
        with suppress(NotStored, ValueError, KeyError):
            stored = decode_document(self._storage.get_bytes(RESULTS))
            self._progress.drill = DrillResults(**{field.name: stored[field.name] for field in fields(DrillResults)})

    def is_due(self) -> bool:
        """Returns whether the interval, or the delay after a failure, has passed."""
        results, seconds = self._progress.drill, self._progress.drill_every_seconds
        if results.failure_time:
            seconds = min(seconds, FIRST_RETRY_SECONDS * 2 ** min(results.consecutive_failures - 1, 20))
        return now_milliseconds() >= (results.failure_time or results.success_time) + seconds * 1000

    def run_once(self, stop: threading.Event) -> None:
        """Runs one drill and records its result."""
        # A drill that exhausts the memory kills the archiver. The stored failure keeps that from becoming a crash loop.
        self._running = True
        self._store(self._progress.drill)  # A bucket that forbids overwrites keeps the first version.
        self._store(self._failure(_INTERRUPTED))
        try:
            revision = self._compare(stop)
        except Exception as error:  # Whatever prevents a restore is the drill's result, and must not stop archiving.
            results, outcome = self._failure(str(error) or repr(error)), "failure"
            self._log(f"the restore drill failed: {results.failure_message}")
        else:
            results, outcome = DrillResults(now_milliseconds(), revision), "success"
            self._log(f"the restore drill succeeded at revision {revision}")
        if stop.is_set() and outcome == "failure":
            return
        self._progress.drill = results
        self._progress.drills[outcome] += 1
        self._store(results)
        self._running = False

    def close(self) -> None:
        """Withdraws the provisional failure of a drill that a regular shutdown interrupts."""
        if self._running:
            self._store(self._progress.drill)

    def _compare(self, stop: threading.Event) -> int:
        for left in reversed(range(_CLUSTER_ATTEMPTS)):
            found = catalogue.read(self._storage)
            try:
                return compare(self._storage, found, self._members)
            except Damaged:
                self._on_damage(found.bases[-1])
                raise
            except ClusterError:
                if not left or stop.wait(_CLUSTER_RETRY_SECONDS):
                    raise
            finally:
                self._members.close()
        raise AssertionError

    def _failure(self, message: str) -> DrillResults:
        results = self._progress.drill
        return replace(
            results,
            failure_time=now_milliseconds(),
            failure_message=message,
            consecutive_failures=results.consecutive_failures + 1,
        )

    def _store(self, results: DrillResults) -> None:
        try:
            self._storage.put_bytes(RESULTS, encode_document({"format": catalogue.FORMAT, **asdict(results)}))
        except StorageError as error:
            self._log(f"the drill's result cannot be stored: {error}")
