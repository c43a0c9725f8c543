"""Copies the source's leases to the replica cluster, and compares them. The watch reports no changes to leases."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from raftkv_node.follow.comparison import ClustersDiffer
from raftkv_node.follow.source import Source
from raftkv_node.follow.target import FOLLOWING, Target
from raftkv_node.pb import admin_pb2
from raftkv_node.remote.client import in_pages
from raftkv_node.store.apply.replica_cluster import UNKNOWN_LEASE_SECONDS
from raftkv_node.store.lease.missing import (
    MISSING_LEASE_SECONDS,
    regrant_warnings,
)

LEASES_PER_STEP: Final = 2000
LEASES_PER_LINE: Final = 50
MAX_TTLS_COMPARED: Final = 10_000
"""Maximum number of leases whose TTLs are read again while the source rejects writes. Each TTL costs one call."""


def send_leases(target: Target, phase: int, leases: list[tuple[int, int]]) -> None:
    """Creates the leases in the replica cluster, or updates their granted TTLs. `leases` holds (ID, TTL) pairs."""
    for batch in in_pages(leases, LEASES_PER_STEP):
        target.step(phase, leases=[admin_pb2.FollowedLease(id=lease, granted_seconds=ttl) for lease, ttl in batch])


class LeaseCopier:
    """Copies leases, and remembers their TTLs, because reading a TTL costs one call per lease.

    Each `revision` parameter is a revision that the source had reached before the call.
    """

    def __init__(self, source: Source, replica: Source, target: Target, check_source: Callable[[], None]) -> None:
        """`check_source` raises an error if the source may have been restored since its history was proven."""
        self._source = source
        self._replica = replica
        self._target = target
        self._check_source = check_source
        self._ttls: dict[int, int] = {}
        """The source's granted TTL of each lease that was sent to the replica cluster."""
        self._read_at: dict[int, int] = {}
        """The revision after which each of those TTLs was read."""

    def reset(self, ttls: dict[int, int], revision: int) -> None:
        """Replaces the remembered TTLs."""
        self._ttls, self._read_at = ttls, dict.fromkeys(ttls, revision)

    def copy_attached(self, attached_at: Mapping[int, int], revision: int) -> None:
        """Copies the leases of new keys, which must happen before the keys are sent.

        `attached_at` maps each lease to the revision of its newest key. A TTL that was read earlier is read again,
        because a client may have revoked the lease and reused its ID. A lease that no longer exists is not copied.
        """
        self._copy([lease for lease, at in attached_at.items() if lease and at > self._read_at.get(lease, 0)], revision)

    def copy_all(self, revision: int) -> None:
        """Copies all new leases, and deletes the leases that the source no longer has."""
        # Read the replica first. Another command may concurrently add a newly granted lease, which must not be taken
        # for expired.
        in_replica = set(self._replica.leases())
        in_source = set(self._source.leases())
        self._check_source()
        for lease in self._ttls.keys() - (in_source & in_replica):
            del self._ttls[lease], self._read_at[lease]
        self._copy(list(in_source - self._ttls.keys()), revision)
        for batch in in_pages(list(in_replica - in_source), LEASES_PER_STEP):
            self._target.step(FOLLOWING, ended_leases=batch)

    def _copy(self, leases: Sequence[int], revision: int) -> None:
        for page in in_pages(leases, LEASES_PER_STEP):
            ttls = dict(self._source.granted_seconds(page))
            self._check_source()
            changed = [(lease, ttl) for lease, ttl in ttls.items() if self._ttls.get(lease) != ttl]
            send_leases(self._target, FOLLOWING, changed)
            self._ttls.update(ttls)
            self._read_at.update(dict.fromkeys(ttls, revision))

    def compare(self, log: Callable[[str], None]) -> tuple[int, int]:
        """Compares the leases of both clusters, and returns the numbers of compared IDs and TTLs.

        A TTL that is not read again is only checked against the remembered TTL, and does not count as compared.
        Raises `ClustersDiffer` if the leases differ.
        """
        listed = self._target.leases()
        in_replica = dict(zip(listed.ids, listed.granted_seconds, strict=True))
        in_source = set(self._source.leases())
        if in_source != in_replica.keys() - self._regrant(in_replica.keys() - in_source, log):
            raise ClustersDiffer(
                f"the lease IDs differ: the source has {len(in_source)} leases and the replica cluster has "
                f"{len(in_replica)}"
            )
        current = dict(self._source.granted_seconds(in_source)) if len(in_source) <= MAX_TTLS_COMPARED else {}
        for lease in in_source:
            ttl = current.get(lease, self._ttls.get(lease, 0))
            if ttl != in_replica[lease]:
                raise ClustersDiffer(
                    f"the lease {lease:x} has a TTL of {ttl} s in the source and "
                    f"{in_replica[lease]} s in the replica cluster"
                )
        return len(in_source), len(current)

    def _regrant(self, absent: set[int], log: Callable[[str], None]) -> set[int]:
        """Applies E8 to the leases that the source lacks although keys name them. Returns their IDs.

        Both clusters must have the same keys, because the deletions of an expired lease may otherwise be in flight.
        """
        lease_of = {key: lease for lease in absent for key in self._replica.attached_keys(lease)}
        missing = set(lease_of.values())
        send_leases(self._target, FOLLOWING, [(lease, MISSING_LEASE_SECONDS) for lease in missing])
        for warning in regrant_warnings(lease_of):
            log(warning)
        return missing


def report_unknown_ttls(target: Target, log: Callable[[str], None]) -> None:
    """Logs the leases of the replica cluster whose TTL may differ from the source's."""
    effect = f"They expire with their keys unless they are renewed every {UNKNOWN_LEASE_SECONDS} s"
    unknown = sorted(target.leases().unconfirmed)
    if unknown:
        log(f"warning: the source has not confirmed the TTL of {len(unknown)} leases. {effect}")
    for page in in_pages(unknown, LEASES_PER_LINE):
        log("leases with an unknown TTL: " + " ".join(f"{lease:x}" for lease in page))
