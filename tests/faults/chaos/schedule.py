"""The fault schedule, which is derived from a seed before a round starts.

A seed reproduces the kinds, start times, durations and random targets of the faults. It cannot reproduce the timing of
processes and the kernel, or which member is the leader at a given moment.

Fault kinds are dealt from a shuffled deck, so that all kinds occur equally often. Start times are spread over the round
independently, so several faults overlap nearly all the time.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import StrEnum

from tests.faults.chaos.configuration import Epoch, Medium

SETTLE_SECONDS = 1.0
"""Fault-free time at the start of a round."""


class Kind(StrEnum):
    """The kinds of faults. The values are their names in the report."""

    KILL_ONE = "kill one member"
    KILL_SEVERAL = "kill several members"
    KILL_ALL = "kill all members at once"
    STOP_LEADER = "stop the leader for longer than an election"
    STOP_FOLLOWERS = "stop followers"
    DISK_FULL = "full disk"
    DISKS_FILL = "disks fill together"
    DISK_SLOW = "slow flushes"
    DISK_FAILING = "failing flushes"
    DISK_STALLED = "stalled flushes"
    LINK_CUT = "cut a member off"
    LINK_ONE_WAY = "cut one direction"
    LINK_RESET = "break and refuse connections"
    LINK_SLOW = "slow links"
    LINK_LOSSY = "lossy links"
    RING_LOST = "ring lost, member replaced"
    DAMAGE = "damaged database"
    FILES_DELETED = "files deleted under running members"
    DISPUTE = "members hold different data"
    CLOCK = "wall clock shifted"
    IDLE_CONNECTIONS = "descriptors used up"
    STALLED_SENDERS = "clients stall while sending"
    WATCHERS_STOPPED = "watchers stop reading"
    LARGE_VALUES = "large values"
    CERTIFICATES = "certificates renewed"
    FILES_CLOSED = "files of another owner or mode"
    KILL_COPIERS = "kill the archiver and raftkv follow"
    TERMINATE = "shut down members"


SPACE_KINDS = frozenset({Kind.DISK_FULL, Kind.DISKS_FILL})
DISK_KINDS = frozenset({*SPACE_KINDS, Kind.DISK_SLOW, Kind.DISK_FAILING, Kind.DISK_STALLED})
LARGE_VALUE_KINDS = frozenset({Kind.LARGE_VALUES, Kind.WATCHERS_STOPPED})
"""The faults that write up to 75 MB. The other load is too small to fill a queue or a memory limit."""
LINK_KINDS = frozenset({Kind.LINK_CUT, Kind.LINK_ONE_WAY, Kind.LINK_RESET, Kind.LINK_SLOW, Kind.LINK_LOSSY})
REPLICATION_KINDS = DISK_KINDS | LINK_KINDS | {Kind.DAMAGE, Kind.DISPUTE, Kind.FILES_DELETED, Kind.IDLE_CONNECTIONS}
"""The faults that can keep entries or a snapshot from a running member."""
DOWNTIME_KINDS = frozenset(
    {Kind.KILL_ONE, Kind.KILL_SEVERAL, Kind.KILL_ALL, Kind.STOP_LEADER, Kind.STOP_FOLLOWERS}
    | {Kind.RING_LOST, Kind.FILES_CLOSED, Kind.TERMINATE}
)
PEER_KINDS = LINK_KINDS | {Kind.KILL_SEVERAL, Kind.STOP_FOLLOWERS, Kind.RING_LOST, Kind.DISPUTE}
"""The faults that require a peer, as their target or for their repair."""
SECONDS: dict[Kind, tuple[float, float]] = {
    Kind.KILL_ONE: (0.2, 4.0),
    Kind.KILL_SEVERAL: (0.2, 4.0),
    Kind.KILL_ALL: (0.0, 1.0),
    Kind.STOP_LEADER: (2.5, 5.0),
    Kind.STOP_FOLLOWERS: (0.3, 4.0),
    Kind.DISK_FULL: (2.0, 6.0),
    Kind.DISKS_FILL: (2.0, 6.0),
    Kind.DISK_SLOW: (2.0, 8.0),
    Kind.DISK_FAILING: (0.5, 3.0),
    Kind.DISK_STALLED: (1.0, 5.0),
    Kind.LINK_CUT: (1.0, 6.0),
    Kind.LINK_ONE_WAY: (1.0, 6.0),
    Kind.LINK_RESET: (0.5, 4.0),
    Kind.LINK_SLOW: (2.0, 8.0),
    Kind.LINK_LOSSY: (2.0, 8.0),
    Kind.RING_LOST: (0.2, 1.0),
    Kind.DAMAGE: (0.2, 1.0),
    Kind.FILES_DELETED: (0.0, 1.0),
    Kind.DISPUTE: (2.0, 8.0),
    Kind.CLOCK: (2.0, 8.0),
    Kind.IDLE_CONNECTIONS: (1.0, 5.0),
    Kind.STALLED_SENDERS: (1.0, 5.0),
    Kind.WATCHERS_STOPPED: (4.0, 12.0),
    Kind.LARGE_VALUES: (8.0, 14.0),
    Kind.CERTIFICATES: (0.0, 2.0),
    Kind.FILES_CLOSED: (0.2, 2.0),
    Kind.KILL_COPIERS: (0.0, 6.0),
    Kind.TERMINATE: (0.0, 3.0),
}
"""Minimum and maximum duration of each kind of fault."""


@dataclass(frozen=True)
class PlannedFault:
    """One fault of a round. All its other random choices derive from its own seed."""

    kind: Kind
    at_seconds: float
    seconds: float
    seed: str


@dataclass
class InjectedFault:
    """A fault that was injected."""

    kind: Kind
    began: float
    ended: float = 0.0
    detail: str = ""
    members: tuple[str, ...] = ()
    """The members whose storage the fault affects, or that it shuts down."""


class Deck:
    """Deals fault kinds so that all occur equally often."""

    def __init__(self, rng: random.Random, kinds: list[Kind]) -> None:
        self._rng, self._kinds, self._left = rng, kinds, list[Kind]()

    def deal(self) -> Kind:
        if not self._left:
            self._left = list(self._kinds)
            self._rng.shuffle(self._left)
        return self._left.pop()


def usable_kinds(epoch: Epoch, only: frozenset[Kind], disks: bool) -> list[Kind]:
    """Returns the fault kinds that apply to this epoch on this machine."""
    return [
        kind
        for kind in Kind
        if (not only or kind in only)
        and (len(epoch.members) > 1 or kind not in PEER_KINDS)
        and (disks or kind not in DISK_KINDS)
        and (any(one.medium is not Medium.DISK for one in epoch.members) or kind is not Kind.RING_LOST)
        and (epoch.archive or epoch.replica or kind is not Kind.KILL_COPIERS)
        and not (
            any(one.previous_release for one in epoch.members)
            and kind in (Kind.DAMAGE, Kind.STALLED_SENDERS, Kind.DISPUTE)
        )
        and (epoch.tls or kind is not Kind.CERTIFICATES)
    ]


def plan_round(seed: str, deck: Deck, seconds: float, faults: int) -> list[PlannedFault]:
    """Returns the faults of one round, ordered by start time. No fault starts in the last fifth of the round."""
    rng = random.Random(seed)
    planned = []
    for number in range(faults):
        kind = deck.deal()
        at = SETTLE_SECONDS + rng.random() * (seconds * 0.8 - SETTLE_SECONDS)
        planned.append(PlannedFault(kind, at, rng.uniform(*SECONDS[kind]), f"{seed}/{number}"))
    return sorted(planned, key=lambda one: one.at_seconds)
