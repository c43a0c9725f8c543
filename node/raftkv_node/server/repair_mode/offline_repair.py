"""Repairs a backend that is not loaded: rewrites it with fetched records, or replaces it with a peer's snapshot.

The log is open but unused meanwhile. A crash at any point leaves either the damaged backend, whose repair then starts
again, or the verified replacement (D23).
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

from raftkv_node.adr import records
from raftkv_node.adr.errors import Newer
from raftkv_node.adr.files import Files
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb.admin_pb2 import ReadSnapshotRequest, ReadSnapshotResponse
from raftkv_node.raft.ready import Snapshot
from raftkv_node.server.consensus.log_replay import open_for_replay, replay_log
from raftkv_node.server.datadir import damage
from raftkv_node.server.datadir.damage import DamageMarker
from raftkv_node.server.datadir.dispute import REPLACE_FILE, StoredDispute
from raftkv_node.server.integrity.damage.records import (
    BLOCKED_SECONDS,
    FAILED_RETRY_SECONDS,
    RecordExchange,
    needs_snapshot,
    retry_seconds,
    snapshot_sources,
)
from raftkv_node.server.integrity.report import DISPUTED_COPIES, RESTORE, Report, name_records, no_copy
from raftkv_node.server.integrity.steps import SNAPSHOT, Runner, Steps
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.snapshots.receiver import FAULTS
from raftkv_node.store.backend import install
from raftkv_node.store.backend.database import Backend, map_bytes_for
from raftkv_node.store.backend.defragment import rewrite
from raftkv_node.store.backend.environment import Access
from raftkv_node.store.backend.scrub import verify_again
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.errors import StoreCorrupt, StoreError
from raftkv_node.store.verify import verify_backend

REPEAT_PAUSE_SECONDS: Final = 10.0
"""Minimum time between the repairs of a disk that is damaged repeatedly."""
LAGGING_PEER_SECONDS: Final = 5.0
"""Time after which a snapshot below this member's commit index is accepted, and the log supplies the difference. The
peer may be unable to catch up without this member."""
_UNKNOWN_TERM: Final = 0
"""The result of `Log.term` for the entry just before the log, if that entry's term is unknown."""


def confirm_crash(config: NodeConfig, marker: DamageMarker | None) -> DamageMarker | None:
    """Verifies the backend after a crash (D24). Records and returns its damage, or None if it is intact."""
    if marker is not None and marker.has_crashed:  # The repair has crashed too.
        marker = marker._replace(needs_snapshot=True)
    elif (verdict := verify_backend(config.data_dir / install.BACKEND, Access.CACHE)).problems:
        marker = DamageMarker(verdict.problems[0], verdict.needs_snapshot)
    if marker is not None:
        marker = marker._replace(has_crashed=True)
        damage.write_marker(config.data_dir, marker)
    return marker


def review_crash(config: NodeConfig, marker: DamageMarker) -> DamageMarker | None:
    """Verifies a backend that an earlier process could not read. Returns None and clears the marker if it is intact."""
    with suppress(StoreError):
        verdict = verify_backend(config.data_dir / install.BACKEND, Access.CACHE)
        if verdict.has_checksums and not verdict.problems:
            damage.remove_marker(config.data_dir)
            return None
    return marker


def continues_log(log: Log, index: int, term: int) -> bool:
    """Returns whether the log has all entries after the entry (index, term), up to its own end."""
    # The entry before the log may be uncommitted if its segment was deleted, so a known term must match there too.
    return log.term(index) in (term, _UNKNOWN_TERM)


def replace_log(log: Log, recovered: Recovered, snapshot: Snapshot) -> int:
    """Appends the mark of a snapshot that is more up to date than the log, by term and then index (D15, D23).

    Returns the LSN that must become durable.
    """
    state = recovered.hard_state
    later_term = [records.hard_state(snapshot.term, 0, state.commit)] if snapshot.term > state.term else []
    configuration = records.configuration(0, snapshot.configuration_index, snapshot.configuration.encode())
    return log.append([*later_term, records.snapshot(snapshot.term, snapshot.index), configuration])


class OfflineRepair:
    """One repair. `may_have_source` returns False if no other member can ever supply data."""

    def __init__(
        self,
        config: NodeConfig,
        cluster_id: int,
        opened_log: tuple[Log, Recovered],
        *,
        runner: Runner,
        exchange: RecordExchange,
        report: Report,
        may_have_source: Callable[[], bool],
    ) -> None:
        self._config = config
        self._directory = config.data_dir / install.BACKEND
        self._cluster_id = cluster_id
        self._log, self._recovered = opened_log
        self._runner = runner
        self._exchange = exchange
        self._report = report
        self._may_have_source = may_have_source
        self._missing = "the database"
        self._rejected_indexes: dict[int, int] = {}
        """The index that each peer had reported when its snapshot was rejected as too old."""

    def run(self, marker: DamageMarker) -> Steps[None]:
        """Returns once the backend is repaired. Raises `StoreCorrupt` if it never can be."""
        runner, history = self._runner, self._report.history
        backend = None if marker.needs_snapshot else (yield from runner.work(self._open))
        if history.is_repeated(time.time()):
            yield from runner.sleep(REPEAT_PAUSE_SECONDS - abs(time.time() - history.latest[-1]))
        if backend is not None:
            yield from self._exchange.scan(backend)
        began = runner.now
        for pause_seconds in retry_seconds():
            try:
                if (yield from self._attempt(backend, runner.now - began)):
                    break
            except Newer:
                raise
            except FAULTS as error:
                self._report.blocked(f"cannot write the repaired database: {error}")
                yield from runner.sleep(FAILED_RETRY_SECONDS)
                continue
            if not self._may_have_source():
                raise StoreCorrupt(
                    f"{marker.reason}; no other member can supply {self._missing}: "
                    f"replace this member or, if it is the only one, {RESTORE}"
                )
            if runner.now - began >= BLOCKED_SECONDS:
                self._report.blocked(
                    DISPUTED_COPIES if self._exchange.is_blocked_by_dispute else no_copy(self._missing)
                )
            yield from runner.sleep(pause_seconds)
        yield from runner.work(self._report.repaired)

    def _open(self) -> Backend | None:
        """Returns the backend if it has intact stored checksums, which a fetched record or item must match."""
        with suppress(StoreError):
            backend = Backend(
                self._directory,
                quota_bytes=self._config.quota_backend_bytes,
                readonly=True,
                defer_scan=True,
                access=Access.CACHE,
            )
            if backend.has_checksums:
                return backend
            backend.close(commit=False)
        return None

    def _attempt(self, backend: Backend | None, waited_seconds: float) -> Steps[bool]:
        """Returns whether the backend was repaired."""
        states = yield from self._exchange.peer_states()
        if backend is not None and not needs_snapshot(backend):
            yield from self._exchange.fetch(backend)
            yield from self._exchange.fetch_items(backend)
            yield from self._runner.work(partial(verify_again, backend))
            missing = [f"the table {table.decode()}" for table in backend.contents.damaged_tables]
            if ids := backend.damaged_ids():
                missing.append(name_records(ids, backend.database.damage.names))
            self._missing = " and ".join(missing) or self._missing
            if not missing:
                with suppress(StoreCorrupt):  # More damage was found.
                    yield from self._runner.work(partial(rewrite, backend, self._directory, Files()))
                    return True
        for peer in snapshot_sources(states, max(self._min_snapshot_index(waited_seconds), 1)):
            if (snapshot := (yield from self._download(peer, states[peer].snapshot_index))) is not None:
                yield from self._install(snapshot)
                return True
        return False

    def _min_snapshot_index(self, waited_seconds: float) -> int:
        """Returns the lowest index at which a peer is asked for its snapshot. `_is_usable` then checks the term."""
        commit_index = self._recovered.hard_state.commit
        if waited_seconds < LAGGING_PEER_SECONDS:
            return commit_index
        # The log can start above the commit index if a deleted segment held uncommitted entries. The peers of an idle
        # cluster never reach the start of such a log.
        return min(commit_index, self._log.first_index - 1)

    def replace_rejected(self, dispute: StoredDispute) -> Steps[int]:
        """Copies a kept member's snapshot if the last process has requested that (D31). Returns that member, or 0."""
        if not (request := self._config.data_dir / REPLACE_FILE).exists():
            return 0
        request.unlink()  # After a failure the member runs on its own data, and retries later.
        if dispute.entry(dispute.member_id).rejected and (source := (yield from self._copy_kept_data(dispute))):
            dispute.copied(source, dispute.member_id)
            return source
        return 0

    def _copy_kept_data(self, dispute: StoredDispute) -> Steps[int]:
        deadline = self._runner.now + BLOCKED_SECONDS
        for pause_seconds in retry_seconds():
            states = yield from self._exchange.peer_states()
            for peer in snapshot_sources(states, max(self._log.first_index - 1, 1)):
                try:
                    snapshot = yield from self._download(peer, states[peer].snapshot_index)
                except FAULTS as error:
                    self._report.blocked(f"cannot write the chosen data: {error}")
                    return 0
                if not dispute.may_receive_from(peer):  # Another choice has arrived. The start discards the download.
                    return 0
                if snapshot is not None:
                    yield from self._install(snapshot)
                    return peer
            if self._runner.now >= deadline:
                break
            yield from self._runner.sleep(pause_seconds)
        return 0

    def _is_usable(self, index: int, term: int) -> bool:
        """Returns whether a snapshot leaves the log at least as up to date as this member has acknowledged."""
        log = self._log  # `_recovered` is out of date once an earlier snapshot has replaced the log.
        is_ahead = (term, index) > (log.term(log.last_index) or _UNKNOWN_TERM, log.last_index)
        return is_ahead or continues_log(log, index, term)

    def _read_piece(self, peer: int, number: int, offset: int) -> Steps[ReadSnapshotResponse | None]:
        request = ReadSnapshotRequest(number=number, offset=offset)
        return (yield from self._runner.ask([peer], SNAPSHOT, request, ReadSnapshotResponse)).get(peer)

    def _download(self, peer: int, reported_index: int) -> Steps[Snapshot | None]:
        """Stores and verifies a peer's snapshot. Returns None if it is too old, or if the transfer fails."""
        # The peer keeps a rejected snapshot open until the snapshot expires. Repeated requests would use all of the
        # peer's slots, which blocks backups and this repair. A peer that is catching up can still be rejected twice.
        if self._rejected_indexes.get(peer) == reported_index:
            return None
        if (piece := (yield from self._read_piece(peer, 0, 0))) is None:
            return None
        if not self._is_usable(piece.index, piece.term):
            self._rejected_indexes[peer] = reported_index
            return None
        directory, work = self._config.data_dir / install.PARTIAL, self._runner.work
        map_bytes = map_bytes_for(self._directory, self._config.quota_backend_bytes)
        sink = yield from work(partial(SnapshotSink, directory, self._cluster_id, map_bytes))
        try:
            while piece is not None:
                yield from work(partial(sink.feed, piece.data))
                if sink.complete:
                    return (yield from work(partial(self._verify, sink)))
                piece = None if piece.last else (yield from self._read_piece(peer, piece.number, sink.bytes))
            return None
        finally:
            sink.close()
            shutil.rmtree(directory, ignore_errors=True)

    def _verify(self, sink: SnapshotSink) -> Snapshot:
        """Loads a received snapshot, applies the later committed entries, and makes it durable. Runs on a worker.

        A start loads all unapplied entries at once, and a lagging peer's snapshot may lack the whole retained log.
        """
        snapshot, log = sink.finish(), self._log
        with closing(open_for_replay(self._config, sink.directory)) as store:
            if continues_log(log, snapshot.index, snapshot.term):
                replay_log(store, log, min(self._recovered.hard_state.commit, log.last_index))
        if store.failed is not None:
            raise store.failed
        install.complete(Files(), self._config.data_dir)
        return snapshot

    def _install(self, snapshot: Snapshot) -> Steps[None]:
        """Replaces the backend. An error stops the member, because only a start can resolve a partial swap (D15)."""
        log = self._log
        if not continues_log(log, snapshot.index, snapshot.term):
            lsn = replace_log(log, self._recovered, snapshot)
            yield lambda: log.durable_lsn >= lsn
        try:
            yield from self._runner.work(partial(install.swap, Files(), self._config.data_dir))
        except OSError as error:
            raise Failure(f"cannot replace the backend with the snapshot: {error}") from error
