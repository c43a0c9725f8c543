"""Transfers leadership to the preferred member, or away from stalled storage. `preference.py` selects the target."""

from __future__ import annotations

from collections.abc import Callable, Collection

from raftkv_node.raft.raft import Raft
from raftkv_node.raft.types import NO_MEMBER
from raftkv_node.server.membership.configuration_changes import is_caught_up
from raftkv_node.server.membership.members import attributes, leader_preference, role_settings, zones
from raftkv_node.server.membership.preference import (
    MAX_PAUSE_FACTOR,
    SETTLE_TIMEOUTS,
    WINDOW_TIMEOUTS,
    CaughtUpTracker,
    LeaderCandidate,
    Origins,
    Transfer,
    TransferCause,
    desired_leader,
    successor,
)


class LeaderTransfers:
    """Starts leadership transfers, at most one at a time, and counts their outcomes."""

    def __init__(self, raft: Raft, tick_seconds: float) -> None:
        self._raft = raft
        self._tick_seconds = tick_seconds
        self._caught_up = CaughtUpTracker()
        self._pending: Transfer | None = None
        self._failures_in_a_row = 0
        self._pause_ticks = 0
        self.origins = Origins()
        self.moved: dict[TransferCause, int] = {}
        self.failed = 0

    def tick(
        self, connected: Collection[int], is_stable: Callable[[], bool], is_stalled: bool = False, is_full: bool = False
    ) -> Transfer | None:
        """Starts and returns a leadership transfer if one is desired, or returns None. Called once per heartbeat
        interval.

        ``is_stable`` must return True, which means that no membership change and no restart is in progress. A leader
        that ``is_stalled`` blocks all clients, so it waits neither for that nor after a failed transfer. Only such a
        leader transfers to a member with a full volume. A leader that ``is_full`` transfers before it has to pause.
        """
        raft = self._raft
        self.origins.tick(WINDOW_TIMEOUTS * raft.config.election_ticks)
        if self._pending is not None:
            self._settle(self._pending)
        if not raft.is_leader:
            return None
        self._pause_ticks = max(0, self._pause_ticks - 1)
        preference = leader_preference(raft.configuration.settings)
        if not (preference or is_stalled or is_full):
            return None
        candidates = self._candidates(connected)
        if raft.has_full_volume():
            states = raft.status().members
            with_room = [one for one in candidates if one.member_id == raft.id or not states[one.member_id].volume_full]
            if not is_stalled or successor(preference, with_room, raft.id) is not None:
                candidates = with_room
        if raft.transferee != NO_MEMBER or (self._pause_ticks and not is_stalled):
            return None
        if is_stalled or is_full:
            transfer = successor(preference, candidates, raft.id)
        else:
            settle_seconds = SETTLE_TIMEOUTS * raft.config.election_ticks * self._tick_seconds
            windows = self.origins.by_side(zones(raft.configuration))
            transfer = desired_leader(preference, candidates, raft.id, windows, settle_seconds)
        if transfer is None or not (is_stalled or is_stable()) or not raft.transfer_leader(transfer.target):
            return None
        self._pending = transfer
        return transfer

    def _settle(self, transfer: Transfer) -> None:
        """Records the outcome of the pending transfer once it has finished, and backs off after a failure."""
        raft = self._raft
        if raft.leader_id == NO_MEMBER or raft.transferee != NO_MEMBER:
            return
        self._pending = None
        if raft.leader_id == transfer.target:
            self.moved[transfer.cause] = self.moved.get(transfer.cause, 0) + 1
            self._failures_in_a_row = self._pause_ticks = 0
        else:
            self.failed += 1
            factor = min(MAX_PAUSE_FACTOR, 2**self._failures_in_a_row)
            self._failures_in_a_row += 1
            self._pause_ticks = factor * SETTLE_TIMEOUTS * raft.config.election_ticks

    def _candidates(self, connected: Collection[int]) -> list[LeaderCandidate]:
        """Returns the candidates for leadership: the voters that are not leaving, except for stalled followers."""
        raft = self._raft
        configuration = raft.configuration
        states = raft.status().members
        ticks = raft.config.election_ticks
        caught_up = {
            voter
            for voter in configuration.voters
            if voter == raft.id or (voter in connected and is_caught_up(states.get(voter), ticks))
        }
        self._caught_up.tick(raft.term, caught_up)
        zone_of = zones(configuration)
        staying = configuration.voters - role_settings(configuration.settings).leaving
        return [
            LeaderCandidate(
                member_id=voter,
                number=attributes(configuration.members[voter]).number,
                zone=zone_of[voter],
                caught_up_seconds=self._caught_up.ticks(voter) * self._tick_seconds,
                entries_behind=states[voter].entries_behind if voter in states else 0,
            )
            for voter in sorted(staying)
            if voter == raft.id or (voter in states and not states[voter].storage_stalled)
        ]
