"""The settings and fault rates of a run, and the shapes of runs from which a seed chooses."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.faults.simulation.node import Timing

DEFAULT_WAITS_SHARE = 0.3
"""The share of the runs with production members that set `Setup.default_waits`."""


@dataclass(frozen=True)
class Faults:
    """Fault probabilities per message, per crash point, or per fault event."""

    lose: float = 0.03
    double: float = 0.03
    late: float = 0.05
    crash: float = 0.0008
    partition: float = 0.25
    one_way: float = 0.0
    """Some links of a member carry nothing in one direction."""
    reset: float = 0.0
    """The connections between a member and its leader close, although both keep running."""
    host_reset: float = 0.0
    """All connections of one member close at once, as when its sidecar restarts (in a `CombinedWorld`)."""
    sleep: float = 0.15
    change: float = 0.3
    transfer: float = 0.1
    freeze: float = 0.0
    freeze_pair: float = 0.0
    """The leader and one other member are cut off together and paused, as when their host is suspended."""
    power: float = 0.4
    """The fraction of crashes that are power cuts, in worlds that model disks."""
    away: float = 0.0
    """A member is down for a long time while all others are running."""
    blackout: float = 0.0
    """All machines lose power at once."""
    zone_loss: float = 0.0
    """All machines of one zone lose power at once. Requires zones."""
    zone_gone: float = 0.0
    """A zone is permanently lost, at most once per run, if all quorums tolerate it (in a `HardwareWorld`)."""
    ring_loss: float = 0.0
    """A member's log buffer is lost. This and the following rates are per fault event, in a `HardwareWorld`."""
    rot: float = 0.0
    """A bit flips in the files or the ring of a member that is down."""
    restore: float = 0.0
    """A member's volume is copied after a clean stop, or restored from the copy."""
    move: float = 0.0
    """A pod moves to another host and back."""
    stop: float = 0.0
    """A member is stopped cleanly (SIGTERM)."""
    stall: float = 0.0
    """A disk stalls for a while."""
    damage: float = 0.0
    """The databases of one or all running members get a flipped bit or an unreadable page."""
    deletion: float = 0.0
    """Files are deleted under running members."""
    dispute: float = 0.0
    """A member's data differs from the others', with valid checksums."""
    fill: float = 0.0
    """The volumes of all members become nearly full together."""
    clock: float = 0.0
    """A member's clock jumps."""
    disk_error: float = 0.0
    """The probability that an operation on a log file fails. It is lower during startup."""
    full: float = 0.0
    """A disk is full for a while (per fault event)."""
    broken: float = 0.0
    """All operations of a disk fail for a while."""
    fragile: float = 8.0
    """The factor by which a crash is more likely in the middle of a write."""
    restart: int = 600
    fault_every: int = 150


@dataclass(frozen=True)
class Setup:
    """The settings of a run. The seed chooses them unless a test sets them."""

    members: int = 3
    slow_disks: bool = False
    apply_before_durable: bool = False
    duration: int = 6000
    clients: int = 4
    flush: int = 25
    retention_entries: int = 25
    """How many entries members keep for those that lag."""
    segment_bytes: int = 12 << 10
    window_entries: int = 60
    drain: float = 0.05
    """How likely a ring that is not half full is drained at a tick."""
    backend_commit: float = 0.1
    """Probability of a backend commit at a tick. With the default, members often report stalled storage."""
    faults: Faults = field(default_factory=Faults)
    timing: Timing = field(default_factory=Timing)
    zones: int = 0
    """The number of zones, which are assigned round-robin. 0 disables zones."""
    max_voters: int = 9
    promote_after: float = 0.0
    """Seconds after which an unresponsive voter is replaced.

    If above 0, the leader manages roles, and the cluster starts with one voter and learners.
    """
    leader_preference: tuple[str, ...] = ()
    unit_milliseconds: int = 10
    """The length of one unit of simulated time."""
    latencies: Mapping[tuple[str, str], int] = field(default_factory=dict)
    """One-way delays between zones (and within one), in units; where there is none it is 1 to 3."""
    local_disks: bool = False
    """Whether log buffers are on local disks. Requires that `slow_disks` is false."""
    default_waits: bool = False
    """Whether members keep the default `--newest-disk-patience` and snapshot timeouts. Shorter waits fit more faults
    into a run."""
    features_seed: int = 0
    """Seed from which the combined test draws its features, thresholds and the settings of each member."""
    skip: tuple[str, ...] = ()
    """Faults from `World.occurred_faults` to omit. Shrinking a failure keeps only the faults that cause it."""

    @property
    def operated(self) -> bool:
        """Whether the leader manages the members' roles."""
        return self.promote_after > 0

    @property
    def wait_flags(self) -> tuple[str, ...]:
        return () if self.default_waits else ("--newest-disk-patience=500ms",)


def churn(rng: random.Random) -> Setup:
    """Frequent leader changes while entries replicate one at a time, as in figure 8 of the Raft paper."""
    faults = Faults(
        lose=0.25, double=0.0, late=0.1, crash=0.004, change=0.0, partition=0.5, fault_every=40, restart=120
    )
    timing = Timing(election_ticks=5, heartbeat_ticks=1, max_append_bytes=1, max_inflight_messages=1)
    return Setup(5, rng.random() < 0.5, faults=faults, timing=timing)


def crashes(rng: random.Random) -> Setup:
    """Frequent crashes with immediate restarts."""
    faults = Faults(lose=0.0, double=0.0, late=0.0, crash=0.02, partition=0.0, change=0.0, sleep=0.0, restart=60)
    flush = rng.choice((25, 100))
    return Setup(rng.choice((1, 3, 3)), rng.random() < 0.8, faults=faults, clients=8, flush=flush, duration=4000)


def freezes(rng: random.Random) -> Setup:
    """Leaders are cut off and stopped, and wake up believing that they lead."""
    faults = Faults(lose=0.0, crash=0.0, partition=0.0, sleep=0.0, change=0.1, freeze=0.8, fault_every=200)
    return Setup(rng.choice((3, 5)), rng.random() < 0.3, faults=faults, clients=8)


def stranded_pairs(rng: random.Random) -> Setup:
    """A deposed leader still has one member that follows it, and forwards reads to it."""
    faults = Faults(lose=0.0, crash=0.0, partition=0.0, sleep=0.0, change=0.3, freeze_pair=0.8, fault_every=200)
    return Setup(rng.choice((3, 5)), rng.random() < 0.3, faults=faults, clients=8)


def changes(rng: random.Random) -> Setup:
    """Frequent membership and leader changes."""
    faults = Faults(lose=0.1, late=0.1, crash=0.002, change=1.0, transfer=0.3, fault_every=40, restart=150)
    return Setup(rng.choice((1, 3, 5)), rng.random() < 0.5, faults=faults, duration=4000)


def resets(rng: random.Random) -> Setup:
    """Connections close often. The network duplicates nothing, so each duplicate is a repeated forward."""
    faults = Faults(lose=0.0, double=0.0, late=0.0, partition=0.0, sleep=0.0, change=0.0, reset=0.9, fault_every=30)
    return Setup(rng.choice((3, 5)), rng.random() < 0.5, faults=faults, clients=12, duration=2000)


def mixed(rng: random.Random) -> Setup:
    """A bit of everything, each fault often switched off altogether (swarm testing)."""
    faults = Faults(
        lose=rng.choice((0.0, 0.03, 0.15)),
        double=rng.choice((0.0, 0.03, 0.2)),
        late=rng.choice((0.0, 0.05, 0.3)),
        crash=rng.choice((0.0, 0.0008, 0.003)),
        partition=rng.choice((0.0, 0.25, 0.5)),
        sleep=rng.choice((0.0, 0.15, 0.3)),
        change=rng.choice((0.0, 0.3, 0.7)),
        transfer=rng.choice((0.0, 0.1, 0.3)),
        reset=0.3,
    )
    slow = rng.random() < 0.5
    return Setup(rng.choice((1, 3, 3, 5)), slow, slow and rng.random() < 0.5, faults=faults)


PROFILES = (mixed, changes, mixed, churn, crashes, freezes)


def setup_of(seed: int) -> Setup:
    """Derive a run's shape from its seed."""
    return PROFILES[seed % len(PROFILES)](random.Random(seed ^ 0x5EED))
