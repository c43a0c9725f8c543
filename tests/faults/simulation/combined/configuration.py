"""Draws the faults, the features and each member's settings of a combined run."""

from __future__ import annotations

import dataclasses
import random
from pathlib import Path

from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig

from tests.faults.simulation.combined.scale import MIB
from tests.faults.simulation.node import Timing
from tests.faults.simulation.setup import DEFAULT_WAITS_SHARE, Faults, Setup
from tests.support.combined import thresholds

MEDIA = ("pmem", "memory", "local-disk", "disk", "wal-dir")
MAX_REQUEST_BYTES = 3 * MIB // 2
ZONES = ("zone-a", "zone-b", "zone-c")
GUEST = "guest"
"""The user whose permissions change during a run."""


def combined(rng: random.Random) -> Setup:
    """Returns the shape of a run. Most runs have few faults, because availability is checked only between faults."""
    is_far = rng.random() < 0.2
    pace = 3 if is_far else 1

    def sometimes(chance: float) -> float:
        return rng.choice((0.0, chance))

    faults = Faults(
        lose=0.0, double=0.0, late=0.0, crash=0.0, change=0.0, restart=200, fault_every=1200 * pace,
        partition=sometimes(0.2), sleep=sometimes(0.2), transfer=sometimes(0.2), away=sometimes(0.5),
        stall=sometimes(0.9), full=sometimes(0.3), power=sometimes(0.7),
    )  # fmt: skip
    if rng.random() < 0.3:
        faults = dataclasses.replace(
            faults, lose=sometimes(0.02), double=sometimes(0.05), late=sometimes(0.03), crash=sometimes(0.0005),
            reset=0.5,
            change=sometimes(0.3), one_way=sometimes(0.2), blackout=faults.power / 10, fault_every=200 * pace,
        )  # fmt: skip
    delay = rng.randint(15, 22) if is_far else 1
    retention_entries = rng.choice((10, 5000))
    setup = Setup(
        members=rng.choice((1, 3, 3, 3, 3, 3, 5)),
        duration=4000 * pace,
        clients=rng.choice((3, 6)),
        flush=3,
        retention_entries=retention_entries,
        segment_bytes=rng.choice((1, 8)) * MIB,
        window_entries=2 * retention_entries,
        faults=faults,
        timing=Timing(election_ticks=50 if is_far else 10, heartbeat_ticks=1, max_inflight_messages=256),
        zones=len(ZONES),
        latencies={(here, there): 1 if here == there else delay for here in ZONES for there in ZONES},
        features_seed=rng.getrandbits(32),
    )
    faults = dataclasses.replace(faults, fill=0.7 if setup.features_seed % 4 == 0 else 0.0)
    faults = dataclasses.replace(faults, damage=sometimes(0.7))
    # Most runs have only one of these three faults, because each of them excuses errors for a long time.
    if not faults.damage and rng.random() < 0.4:
        faults = dataclasses.replace(faults, deletion=0.7)
    elif not (faults.damage or faults.change) and setup.members > 1 and rng.random() < 0.5:
        faults = dataclasses.replace(faults, dispute=1.0, away=0.7, fault_every=400 * pace)
    if (faults.damage or faults.deletion or faults.dispute) and setup.members > 1 and rng.random() < 0.3:
        dispute = 0.0 if faults.change else 0.5  # A removal could delete the only member of a group.
        faults = dataclasses.replace(faults, damage=0.7, deletion=0.5, dispute=dispute, fault_every=400 * pace)
    faults = dataclasses.replace(faults, host_reset=sometimes(0.7))
    return dataclasses.replace(setup, faults=faults, default_waits=rng.random() < DEFAULT_WAITS_SHARE)


def _lasting_tokens(shared_directory: Path) -> str:
    (key := shared_directory / "token-key").write_text("k" * 32)
    return f"jwt,sign-method=HS256,priv-key={key},ttl=password"


class Features:
    """The choices that apply to the whole cluster."""

    def __init__(self, setup: Setup) -> None:
        rng = random.Random(setup.features_seed)
        self._setup = setup
        self.thresholds = thresholds.draw(rng)
        self.has_users = rng.random() < 0.4
        self.has_lasting_tokens = self.has_users and random.Random(f"{setup.features_seed} tokens").random() < 0.5
        self.quota_bytes = rng.choice((0, 0, 0, 64 * MIB, 256 * MIB))
        self.auto_compacts = rng.random() < 0.2
        self.compacts_when_full = setup.features_seed % 3 > 0
        self.large_value_share = rng.choice((0.02, 0.2, 0.6))
        self.value_cache_bytes = rng.choice((MIB // 8, 2 * MIB, 128 * MIB))
        self.index_weight = rng.choice((50, 200)) if setup.features_seed % 11 == 10 else 1
        """The factor by which the index counts against the memory limit."""

    def medium_of(self, member: int) -> str:
        """Returns a member's medium. A log buffer in memory promises nothing in runs with power cuts."""
        media = [medium for medium in MEDIA if medium != "memory" or not self._setup.faults.power]
        return random.Random(f"{self._setup.features_seed} medium {member}").choice(media)

    def config_of(self, member: int, directory: Path) -> NodeConfig:
        """Returns the settings of a member whose volumes are below `directory`."""
        setup, second_volume = self._setup, directory / "pmem"
        rng = random.Random(f"{setup.features_seed} flags {member}")
        media = {
            "pmem": [f"--adr-path={second_volume}"],
            "memory": [f"--adr-path={second_volume}", "--adr-medium=memory", "--minimum-durability=process"],
            "local-disk": [f"--adr-path={second_volume}", "--adr-medium=local-disk", "--adr-survives-power-loss"],
            "disk": [],
            "wal-dir": [f"--adr-drain-dir={second_volume}"],  # `wal_dir.resolve` turns --wal-dir into this setting.
        }
        optional = (
            ["--initial-corrupt-check"],
            ["--corrupt-check-time=10s"],
            ["--watch-progress-notify-interval=1s"],
            ["--audit-log-path=stdout", "--audit-write-prefixes=/", "--audit-read-prefixes=/"],
            ["--metrics-prefixes=/"],
            [f"--user-rate-limits={GUEST}=5", f"--user-write-limits={GUEST}=4Ki"],
        )
        arguments = [
            f"--name=n{member}",
            f"--data-dir={directory / 'data'}",
            f"--election-timeout={100 * setup.timing.election_ticks}",
            f"--log-retention-entries={setup.retention_entries}",
            *("--heartbeat-interval=100", "--bcrypt-cost=4", *setup.wait_flags),
            *(["--auto-compaction-retention=5s"] if self.auto_compacts else []),
            f"--auto-compaction-when-full={self.compacts_when_full}",
            f"--scrub-interval={10 + member}s",
            *([f"--auth-token={_lasting_tokens(directory.parent)}"] if self.has_lasting_tokens else []),
            *media[self.medium_of(member)],
            *(flag for flags in optional if rng.random() < 0.5 for flag in flags),
        ]
        return dataclasses.replace(  # The parser would reject the scaled sizes.
            parse_arguments(arguments, {}),
            memory_limit=rng.choice((0, 256, 256, 512)) * MIB,
            adr_size=rng.choice((16, 64)) * MIB,
            max_request_bytes=MAX_REQUEST_BYTES,
            quota_backend_bytes=self.quota_bytes or -1,
        )
