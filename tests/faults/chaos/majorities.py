"""Records when a healthy majority exists, and finds the longest pause of the writes during such a time.

Most long pauses only mean that the faults have left no majority. A member is *healthy* if its process listens, is not
suspended, and has no fault of its storage. A majority is healthy if its members are, and no link between them has a
fault. Nothing that a member reports about itself counts, so a member that hangs is healthy.

A restarted member deliberately waits for a quorum of the other members (M5). It is healthy only once those are healthy
and connected to it, or once `--newest-disk-patience` has elapsed.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import combinations, permutations

from raftkv_node.server.peers.vote_gate import others_needed

from tests.faults.chaos.faults import Injector
from tests.faults.chaos.members import ChaosCluster, ChaosMember

SAMPLE_SECONDS = 0.05
Interval = tuple[float, float]
Majority = tuple[int, ...]


def connected_majorities(
    size: int, healthy: Collection[int], has_fault: Callable[[tuple[int, int]], bool]
) -> set[Majority]:
    """Returns the smallest majorities of `size` members that are among `healthy` and have no faulty link."""
    candidates = combinations(sorted(healthy), size // 2 + 1)
    return {majority for majority in candidates if not any(map(has_fault, permutations(majority, 2)))}


class HealthyMajorities:
    """The healthy majorities of one round."""

    def __init__(self, cluster: ChaosCluster, injector: Injector) -> None:
        self._cluster, self._injector = cluster, injector
        self._listening: dict[int, object] = {}
        """The latest process of each member that has accepted a connection."""
        self._waits_until: dict[int, float] = {}
        """The end of the wait of each restarted member that has not reached enough others yet."""
        self._since: dict[Majority, float] = {}
        self._intervals: list[Interval] = []
        """Each interval in which one majority was healthy without interruption."""

    @contextmanager
    def sampled(self) -> Iterator[None]:
        """Samples for the duration of the block."""
        done = threading.Event()

        def sample() -> None:
            while not done.is_set():
                now = time.monotonic()
                self.record(self._find(now), now)
                done.wait(SAMPLE_SECONDS)
            self.record(set(), time.monotonic())

        with ThreadPoolExecutor(1) as pool:
            sampling = pool.submit(sample)
            try:
                yield
            finally:
                done.set()
            sampling.result()

    def record(self, majorities: set[Majority], now: float) -> None:
        self._intervals += [(since, now) for majority, since in self._since.items() if majority not in majorities]
        self._since = {majority: self._since.get(majority, now) for majority in majorities}

    def longest_pause(self, gaps: Iterable[Interval]) -> Interval:
        """Returns the longest part of one of the `gaps` throughout which the same majority was healthy."""
        overlaps = [(max(start, since), min(end, until)) for start, end in gaps for since, until in self._intervals]
        return max([(0.0, 0.0), *overlaps], key=lambda overlap: overlap[1] - overlap[0])

    def _find(self, now: float) -> set[Majority]:
        members = list(self._cluster.members)
        faulty = {name for fault in list(self._injector.injected_faults) if not fault.ended for name in fault.members}
        working = [member.number for member in members if self._listens(member, now) and member.name not in faulty]
        healthy = [number for number in working if not self._waits_for_others(number, working, now)]
        return connected_majorities(len(members), healthy, self._injector.has_link_fault)

    def _waits_for_others(self, number: int, working: Collection[int], now: float) -> bool:
        has_fault = self._injector.has_link_fault
        reached = [one for one in working if one != number and not any(map(has_fault, permutations((number, one))))]
        if len(reached) >= others_needed(number, [member.number for member in self._cluster.members]):
            self._waits_until.pop(number, None)
        return now < self._waits_until.get(number, now)

    def _listens(self, member: ChaosMember, now: float) -> bool:
        """Excludes the time in which a new process imports its modules, which depends on the machine's load."""
        process = member.process
        if not member.running or member.stopped:
            return False
        if self._listening.get(member.number) is not process:
            try:
                socket.create_connection(("127.0.0.1", member.client_port), SAMPLE_SECONDS).close()
            except OSError:
                return False
            self._listening[member.number] = process
            self._waits_until[member.number] = now + self._cluster.epoch.newest_disk_wait_seconds
        return True
