"""Decides whether this member's volume is full, whether the member pauses, and whether a quorum lacks space (D26).

Followers report a full volume in their heartbeat responses. Only the leader therefore knows whether a quorum has room,
and it raises the NOSPACE alarm under its own ID.

A follower that lags may report room only because it lacks data. Writes therefore wait while their commits depend on a
full voter. Otherwise the full voter would pause, the lagging follower would pause at the same entry, and no deletion
could be committed.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.quorum import has_majority
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.consensus.writes import Writes
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.space.budget import Budget, budget_of
from raftkv_node.server.space.gate import SpaceGate
from raftkv_node.server.space.meter import Meter, Reading
from raftkv_node.store.store import Store

LOW_BYTES: Final = 512 << 20
"""With more spare space than this, writes bypass the gate."""
SETTLE_TICKS: Final = 3
"""Heartbeat intervals in which the ballast is released, and in which the other members report their volumes."""
RELEASE_TICKS: Final = 50
"""Heartbeat intervals after which a member also pauses if releasing its log should have provided the space."""
CATCH_UP_TIMEOUTS: Final = 2
"""Election timeouts for which writes wait for a lagging voter. Requests time out five seconds after two of them."""
FULL_REMEDY: Final = "delete keys and compact, delete other files on the volume, or enlarge it"


class SpaceMonitor:
    """The state of this member's volumes. Runs on the event loop thread, but any thread may read its attributes."""

    def __init__(
        self, meter: Meter, replica: Replica, store: Store, writes: Writes, quota: Quota, logger: Logger
    ) -> None:
        self._meter = meter
        self._replica = replica
        self._raft = replica.raft
        self._store = store
        self._quota = quota
        self._logger = logger
        self._gate = SpaceGate(replica.raft, store, writes)
        self._full_ticks = self._blocked_ticks = self._quorum_ticks = self._follower_ticks = 0
        self._awaited_match = self._awaited_ticks = 0
        self._awaited_commit_index = 0
        self._dependent_ticks = 0
        """Consecutive heartbeat intervals in which this leader's commits depended on a full voter."""
        self._stranded_index = -1
        """The end of the log when a snapshot last did not fit."""
        self._last_inputs: object = None
        self.gate: SpaceGate | None = None
        """The gate that writes must pass, or None while space is plentiful."""
        self.budget: Budget | None = None
        """The current limits, or None if no volume reports its size."""
        self.reading: Reading | None = None
        """The measurement of the volume with the least room."""
        self.is_full = False
        self.is_paused = False

    @property
    def should_hand_over(self) -> bool:
        """Whether a leader should transfer leadership to a member that has room."""
        return self._full_ticks >= SETTLE_TICKS and not self._quota.volumes_full

    def tick(self, now: float) -> None:
        """Updates the budget and all decisions that depend on it."""
        log, reservation = self._replica.log, self._store.backend.reservation
        is_waiting = reservation.is_waiting or log.lacks_space
        self._meter.tick(now, is_waiting or self.gate is not None)
        backend = self._store.backend
        inputs = self._meter.readings, self._raft.last_index, backend.committed_index, backend.size_bytes
        if inputs == self._last_inputs and not is_waiting and self._is_plentiful():
            return  # Only a measurement or a write can reduce the budget.
        self._last_inputs = inputs
        self._update_budget()
        budget, reading, gate = self.budget, self.reading, self._gate
        if budget is None or reading is None:
            self.gate = self._replica.admit = self._quota.max_copy_bytes = None
            self.is_full = self.is_paused = self._quota.volumes_full = False
            self._full_ticks = 0
            return
        self._track_dependence()
        quorum_lacks_space = self._quorum_lacks_space()
        is_growth_refused = quorum_lacks_space or self._store.alarms.is_active(rpc_pb2.NOSPACE)
        awaits_quorum = self._dependent_ticks > 0 and not is_growth_refused
        gate.renew(budget._replace(tick_bytes=0) if self._awaits_follower(budget) or awaits_quorum else budget)
        is_blocked = is_waiting or budget.spare_bytes <= 0 or gate.refused_bytes > 0
        self._blocked_ticks = self._blocked_ticks + 1 if is_blocked else 0
        unit = reading.volume.unit_bytes(reading.usage)
        is_lasting = self.is_paused or budget.eventual_spare_bytes <= gate.refused_bytes
        is_paused = self._is_stranded() or self._blocked_ticks > (SETTLE_TICKS if is_lasting else RELEASE_TICKS)
        self._set_state(reading, is_paused or budget.growth_bytes <= (unit // 4 if self.is_full else 0), is_paused)
        gate.refuses_growth = self._quota.volumes_full = quorum_lacks_space
        is_low = self.is_full or gate.refuses_growth or awaits_quorum or budget.spare_bytes < LOW_BYTES
        self.gate, self._replica.admit = (gate, gate.admit) if is_low else (None, None)
        self._quota.max_copy_bytes = max(budget.growth_bytes // 2, unit // 2)
        log.limit_segment_size(budget.segment_bytes)

    def _is_plentiful(self) -> bool:
        """Returns whether no member is known to lack space, and no count of ticks is running."""
        volume = self._store.backend.reservation.volume
        if self.gate is not None or self._blocked_ticks or self._quorum_ticks or self._dependent_ticks:
            return False
        return not self._raft.has_full_volume() and (volume is None or not volume.has_refused_snapshot)

    def _awaits_follower(self, budget: Budget) -> bool:
        """Returns whether this leader's writes wait for a slower member, which would otherwise require a snapshot.

        That applies only while a snapshot would not fit on a volume like this one, and while the member advances.
        """
        raft, log = self._raft, self._replica.log
        if self.gate is None or not raft.is_leader or budget.eventual_spare_bytes > self._store.db_size_bytes:
            return False
        at_risk = range(log.first_index - 1, log.tail_index(budget.retention_bytes) - 1)
        members = raft.status().members.values()
        match = min((one.match for one in members if one.match in at_risk and not one.storage_stalled), default=0)
        self._awaited_ticks = self._awaited_ticks + 1 if match == self._awaited_match else 0
        self._awaited_match = match
        return match > 0 and self._awaited_ticks <= raft.config.election_ticks

    def _is_stranded(self) -> bool:
        """Returns whether this member requires a snapshot that does not fit."""
        volume = self._store.backend.reservation.volume
        if volume is not None and volume.has_refused_snapshot:
            volume.has_refused_snapshot, self._stranded_index = False, self._raft.last_index
        return self._stranded_index == self._raft.last_index

    def _update_budget(self) -> None:
        readings, unapplied_bytes = self._meter.readings, self._gate.unapplied_bytes()
        budgets = [budget_of(self._meter.space(reading, unapplied_bytes)) for reading in readings]
        self.reading = readings[budgets.index(min(budgets))] if budgets else None
        self.budget = Budget(*map(min, zip(*budgets, strict=True))) if budgets else None

    def _set_state(self, reading: Reading, is_full: bool, is_paused: bool) -> None:
        logger, path, free_bytes = self._logger, reading.volume.directory, reading.usage.free_bytes
        if is_full and not self.is_full:
            logger.warn("the volume is full", path=str(path), free_bytes=free_bytes, remedy=FULL_REMEDY)
        if is_paused and not self.is_paused:
            logger.warn("this member is paused until its volume has space", path=str(path), free_bytes=free_bytes)
        if self.is_paused and not is_paused:
            logger.info("this member is no longer paused", free_bytes=free_bytes)
        if self.is_full and not is_full:
            logger.info("the volume has room again", path=str(path), free_bytes=free_bytes)
        self.is_full = is_full
        self.is_paused = is_paused
        self._full_ticks = self._full_ticks + 1 if is_full else 0

    def _track_dependence(self) -> None:
        self._dependent_ticks = self._dependent_ticks + 1 if self._depends_on_full_voter() else 0
        # The index stays fixed during a wait. Otherwise a slow voter could keep the alarm raised under steady traffic.
        if self._dependent_ticks <= 1:
            self._awaited_commit_index = self._raft.commit_index

    def _depends_on_full_voter(self) -> bool:
        """Returns whether a voter is full, and the awaited entries have yet to reach a majority with room."""
        raft = self._raft
        if not raft.is_leader or not raft.has_full_volume():
            return False
        members, voters = raft.status().members, raft.configuration.voters
        full = {peer for peer, status in members.items() if status.volume_full} & voters
        current = {peer for peer, status in members.items() if status.match >= self._awaited_commit_index}
        return bool(full) and not has_majority(voters, current - full)

    def _quorum_lacks_space(self) -> bool:
        raft = self._raft
        timeout_ticks = raft.config.election_ticks
        self._follower_ticks = 0 if raft.is_leader else self._follower_ticks + 1
        if not raft.is_leader:  # A former leader keeps its alarm until its successor has had time to raise one.
            self._quorum_ticks = 0
            return self._quota.volumes_full and self._follower_ticks <= timeout_ticks
        if not raft.has_full_volume():
            self._quorum_ticks = 0
            return False
        members, voters = raft.status().members, raft.configuration.voters
        responding = {
            peer
            for peer, status in members.items()
            if status.answered_ticks_ago is not None and status.answered_ticks_ago <= timeout_ticks
        }
        full = {peer for peer in responding & voters if members[peer].volume_full}
        self._quorum_ticks = self._quorum_ticks + 1 if full and not has_majority(voters, responding - full) else 0
        lags_too_long = self._dependent_ticks > CATCH_UP_TIMEOUTS * timeout_ticks
        return lags_too_long or self._quorum_ticks > SETTLE_TICKS or not has_majority(voters, voters - full)

    def describe(self) -> admin_pb2.Volume | None:
        """Returns the state for the admin API."""
        if self.reading is None:
            return None
        usage = self.reading.usage
        return admin_pb2.Volume(
            free_bytes=usage.free_bytes, total_bytes=usage.total_bytes, full=self.is_full, paused=self.is_paused
        )

    def metrics(self) -> dict[str, float]:
        """Returns the gauges by name. Safe on any thread."""
        reading, budget = self.reading, self.budget
        if reading is None or budget is None:
            return {}
        return {
            "raftkv_volume_size_bytes": float(reading.usage.total_bytes),
            "raftkv_volume_free_bytes": float(reading.usage.free_bytes),
            "raftkv_volume_ballast_bytes": float(reading.ballast_bytes),
            "raftkv_volume_headroom_bytes": 0.0 if self.is_full else float(max(budget.growth_bytes, 0)),
            "raftkv_volume_paused": float(self.is_paused),
        }
