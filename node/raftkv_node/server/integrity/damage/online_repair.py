"""Repairs damaged records while the member keeps voting and serving.

The member takes the records from its memory or its peers, which makes them readable again. It then defragments its
backend to make them durable. If only a peer's snapshot can help, the member restarts in repair mode (`repair_mode/`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv_node.api.methods import Method
from raftkv_node.pb.peer_pb2 import RecordsResponse
from raftkv_node.raft.quorum import has_majority
from raftkv_node.server.datadir.damage import DamageMarker, write_marker
from raftkv_node.server.integrity.damage.records import (
    BLOCKED_SECONDS,
    FAILED_RETRY_SECONDS,
    RecordExchange,
    counts_toward_quorum,
    needs_snapshot,
    retry_seconds,
    snapshot_sources,
)
from raftkv_node.server.integrity.report import DISPUTED_COPIES, Report, name_records, no_copy
from raftkv_node.server.integrity.steps import Runner, Steps
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call
from raftkv_node.store.backend.scrub import verify_again
from raftkv_node.store.errors import EtcdError, StoreDamaged
from raftkv_node.store.mvcc.damaged_keys import supply_from_memory

PURGE_WAIT_SECONDS: Final = 5.0
"""Time for which a record that intact peers lack is awaited. They may lag, or this member may be about to purge it."""
QUORUM_WAIT_SECONDS: Final = 300.0
"""Maximum time for which a restart is postponed because the other members would have no quorum."""
DISCARD_RECORDS: Final = (
    "overwrite or delete each key that cannot be read, and then compact the history. Do not restart this member "
    "(docs/troubleshoot.md#a-member-is-damaged)"
)

Defragment = Callable[[Call, float], None]


class DefragmentCall:
    """A Defragment call of this member itself."""

    method: int = Method.DEFRAGMENT
    forwarded = False
    user = ""
    failure: str | None = None
    """None until the defragmentation has finished, and empty if it succeeded."""

    def ok(self, message: bytes) -> None:
        self.failure = ""

    def error(self, error: EtcdError) -> None:
        self.failure = error.message.removeprefix("raftkv: ")


class OnlineRepair:
    """Repairs the damage that any reader of the backend has found."""

    def __init__(
        self,
        member: Member,
        runner: Runner,
        exchange: RecordExchange,
        report: Report,
        defragment: Defragment,
        restart_obstacle: Callable[[], str],
    ) -> None:
        self._restart_obstacle = restart_obstacle
        self._member = member
        self._store = member.store
        self._runner = runner
        self._exchange = exchange
        self._report = report
        self._defragment = defragment

    def run(self) -> Steps[None]:
        """Runs forever. Raises `StoreDamaged` if the member must restart in repair mode."""
        while True:
            yield lambda: self._runner.now > 0 and self._is_damaged()
            self._report.damaged(str(self._store.backend.damage))
            marker = DamageMarker(self._report.damage)
            with suppress(OSError):  # A full disk must not keep the member from fetching the records.
                yield from self._runner.work(partial(write_marker, self._member.config.data_dir, marker))
            while self._is_damaged():
                yield from self._fetch()
                yield from self._exchange.scan(self._store.backend)
                yield from self._collect()
                yield from self._rewrite()
            yield lambda: not self._member.snapshot_receiver.renaming  # The damaged file keeps its marker.
            yield from self._runner.work(self._report.repaired)

    def _is_damaged(self) -> bool:
        return self._store.backend.damage is not None

    def _lacks_data(self) -> bool:
        return bool(self._store.backend.damaged_ids())

    def _fetch(self) -> Steps[None]:
        """Tries every source (D29). The peers come first, because a search of the index takes longer."""
        if self._lacks_data():
            yield from self._exchange.fetch(self._store.backend)
        if self._lacks_data():
            yield from self._runner.work(partial(supply_from_memory, self._store.mvcc))
            yield from self._runner.work(partial(verify_again, self._store.backend))

    def _collect(self) -> Steps[None]:
        """Returns once every damaged record is supplied or purged, or the leader's snapshot has replaced the file."""
        began = self._runner.now
        for pause_seconds in retry_seconds():
            yield from self._fetch()
            # Asked afterwards, because the fetch may have shown a peer that it has the same damage.
            states = (yield from self._exchange.peer_states()) if self._lacks_data() else {}
            if not self._lacks_data():
                return
            backend, waited_seconds = self._store.backend, self._runner.now - began
            if not snapshot_sources(states):
                # The state in memory may be the last intact copy, so the member keeps running.
                if self._exchange.is_blocked_by_dispute:
                    self._report.blocked(DISPUTED_COPIES)
                elif waited_seconds >= BLOCKED_SECONDS or len(states) + 1 == len(self._member.configuration.ids):
                    missing = name_records(backend.damaged_ids(), backend.database.damage.names)
                    self._report.blocked(no_copy(missing, DISCARD_RECORDS))
            elif waited_seconds >= self._restart_after_seconds(states):
                if not (obstacle := self._restart_obstacle()):
                    raise StoreDamaged(str(backend.damage))
                self._report.blocked(f"this member cannot restart for the repair, because {obstacle}")
            yield from self._runner.sleep(pause_seconds)

    def _restart_after_seconds(self, states: Mapping[int, RecordsResponse]) -> float:
        """Returns how long the repair continues online. Damaged members restart in the order of their IDs."""
        own_id = self._member.identity.member_id
        staying = {
            peer
            for peer, state in states.items()
            if counts_toward_quorum(state) and not (state.damaged and peer < own_id)
        }
        if self._member.is_voter and not has_majority(self._member.configuration.voters, staying):
            return QUORUM_WAIT_SECONDS
        return 0.0 if needs_snapshot(self._store.backend) else PURGE_WAIT_SECONDS

    def _rewrite(self) -> Steps[None]:
        """Defragments until the damaged file is replaced, or until more damage is found."""
        while self._is_damaged() and not self._lacks_data():
            call = DefragmentCall()
            self._defragment(call, self._runner.now)
            while call.failure is None:
                yield from self._fetch()
                yield from self._runner.sleep(self._member.config.heartbeat_interval / 1000)
            if call.failure and not self._lacks_data():
                self._report.blocked(call.failure)
                yield from self._runner.sleep(FAILED_RETRY_SECONDS, unless=self._lacks_data)
