"""The configuration of each cluster and of its members, which is drawn from the seed.

Cluster features are dealt from shuffled decks, so that every option occurs within a few epochs. A seed and an epoch's
number are enough to draw the same configuration again.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, fields, replace
from enum import StrEnum
from typing import Any, TypeVar

from tests.support.combined import thresholds

T = TypeVar("T")
OPTIONAL_FLAGS = (
    ("--initial-corrupt-check=true",),
    ("--corrupt-check-time=7s", "--scrub-interval=3s"),
    ("--compact-hash-check-enabled=true", "--compact-hash-check-time=3s"),
    ("--watch-progress-notify-interval=300ms",),
    ("--metrics-prefixes=k,large/",),
)


class Medium(StrEnum):
    """The medium of a member's log. Except for `DISK`, the values are those of `--adr-medium`."""

    DISK = "disk"
    MAPPED = "auto"
    MEMORY = "memory"
    LOCAL_DISK = "local-disk"


@dataclass(frozen=True)
class MemberSetup:
    """The configuration of one member. A replacement inherits it."""

    medium: Medium = Medium.MAPPED
    buffer_mib: int = 4
    memory_limit_mib: int = 0
    wal_dir: bool = False
    audit_log: bool = False
    flags: tuple[str, ...] = ()
    previous_release: bool = False
    """The member runs the previous release. Its memory use and its errors are not checked."""
    probed: bool = False
    """The member runs the interpreted sources with `thresholds`, and reports the mechanisms that it runs."""
    thresholds: dict[str, float] = field(default_factory=dict, repr=False)
    value_cache_kib: int = 0
    """The limit of a probed member's value cache. If 0, the member's own limit applies, which the load never fills."""

    def __str__(self) -> str:
        return _describe(self) or "defaults"


@dataclass(frozen=True)
class Epoch:
    """The lifetime of one cluster: several rounds that share one history."""

    members: tuple[MemberSetup, ...] = field(default=(MemberSetup(),) * 3, repr=False)
    rounds: int = 2
    tls: bool = False
    auth: bool = False
    lasting_tokens: bool = False
    """Tokens last as long as their password, as under the operator. Requires `auth`, and no previous release."""
    prefix_quota_keys: int = 0
    database_quota_mib: int = 0
    round_trip_ms: int = 0
    default_waits: bool = False
    """Whether members keep the default `--newest-disk-patience`. A shorter wait leaves more of a round for writes."""
    archive: bool = False
    encrypted: bool = False
    """The archive and a final snapshot are encrypted and compressed. Each archiver gets a new first key."""
    replica: str = ""
    """How the replica cluster is opened after the last round: "cutover" or "promote". If empty, there is none."""
    replica_memory_limit_mib: int = 0
    backlog_mib: int = 1
    backlog_leases: int = 10
    """The data that is written after the last round, while the archiver and `raftkv follow` are stopped."""
    source_restored: bool = False
    """A further replica cluster follows a source that is restored from the archive meanwhile. Requires `archive`."""

    def __str__(self) -> str:
        return "\n".join([_describe(self), *(f"  n{number}: {one}" for number, one in enumerate(self.members, 1))])

    @property
    def election_seconds(self) -> int:
        return 5 if self.round_trip_ms else 1

    @property
    def newest_disk_wait_seconds(self) -> int:
        return 10 if self.default_waits else 3

    def flags(self) -> list[str]:
        """Returns the flags that all members share."""
        timeouts = [
            f"--election-timeout={1000 * self.election_seconds}",
            f"--heartbeat-interval={100 * self.election_seconds}",
        ]
        waits = [] if self.default_waits else [f"--newest-disk-patience={self.newest_disk_wait_seconds}s"]
        return ["--bcrypt-cost=4", f"--quota-backend-bytes={self.database_quota_mib << 20}", *timeouts, *waits]

    def features(self) -> dict[str, bool]:
        """Returns whether each feature is in use, by its name in the coverage report."""
        return {
            **{f"medium {medium}": any(one.medium is medium for one in self.members) for medium in Medium},
            "--wal-dir": any(one.wal_dir for one in self.members),
            "memory limit": any(one.memory_limit_mib for one in self.members),
            "previous release": any(one.previous_release for one in self.members),
            "single member": len(self.members) == 1,
            "TLS": self.tls,
            "lasting tokens": self.lasting_tokens,
            "long round trips": bool(self.round_trip_ms),
            "default waits": self.default_waits and len(self.members) > 1,
            "archive": self.archive,
            "encrypted backups": self.encrypted,
            "replica cluster": bool(self.replica),
        }


def _describe(setup: Any) -> str:
    changed = (one.name for one in fields(setup) if one.repr and getattr(setup, one.name) != one.default)
    return " ".join(f"{name}={getattr(setup, name)}" for name in changed)


def draw_epoch(seed: int, number: int, has_previous_release: bool) -> Epoch:
    """Returns the configuration of an epoch."""

    def deal(deck: str, *options: T) -> T:
        shuffles, place = divmod(number, len(options))
        return random.Random(f"{seed}/{deck}/{shuffles}").sample(options, len(options))[place]

    rng = random.Random(f"{seed}/{number}/configuration")
    peers = deal("peers", "none", "local", "local", "distant", "mixed releases", "mixed releases")
    size = 1 if peers == "none" else deal("size", 3, 3, 5)
    previous = rng.randint(1, max(1, size - 1)) * (peers == "mixed releases" and has_previous_release)
    quota_mib, backlog_mib = deal("data", (8, 1), (0, 8), (0, 50))
    archive, source_restored = deal("archive", (False, False), (True, False), (True, True))
    login = deal("auth", "", "", "simple", "lasting", "lasting")
    return Epoch(
        members=tuple(_draw_member(rng, place < previous) for place in range(size)),
        tls=deal("tls", False, True),
        auth=bool(login),
        lasting_tokens=login == "lasting" and not previous,
        prefix_quota_keys=deal("prefix quota", 0, 4),
        database_quota_mib=quota_mib,
        round_trip_ms=rng.randint(300, 450) if peers == "distant" else 0,
        default_waits=deal("waits", False, True),
        archive=archive,
        encrypted=archive and deal("encrypted", False, True, True),
        replica=deal("replica", "", "cutover", "cutover", "promote"),
        replica_memory_limit_mib=deal("replica memory", 0, 160),
        backlog_mib=backlog_mib,
        backlog_leases=deal("leases", 10, 10, 2500, 12_000),
        source_restored=source_restored,
    )


def _draw_member(rng: random.Random, previous_release: bool) -> MemberSetup:
    medium = rng.choice(list(Medium))
    setup = MemberSetup(
        medium=medium,
        buffer_mib=rng.choice((4, 256) if medium is Medium.LOCAL_DISK else (4, 16)),
        memory_limit_mib=rng.choice((0, 256, 256, 512)),
        wal_dir=medium is Medium.DISK and rng.random() < 0.5,
        audit_log=rng.random() < 0.5,
        flags=tuple(flag for group in OPTIONAL_FLAGS if rng.random() < 0.4 for flag in group),
        previous_release=previous_release,
        probed=rng.random() < 0.6 and not previous_release,
    )
    sizes = random.Random(rng.random())
    return replace(
        setup, thresholds=thresholds.draw(sizes), value_cache_kib=sizes.choice((0, 2, 16)) if setup.probed else 0
    )
