"""Samples the members during an epoch: their memory use, and the mechanisms that they run."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from raftkv_node.server.runtime.memory_limit import resident_bytes

from tests.faults.chaos.load import Record
from tests.faults.chaos.members import ChaosCluster, ChaosMember
from tests.support.combined.coverage import Coverage
from tests.support.histories.checker import Contradiction

SAMPLE_SECONDS = 0.025
SAMPLES_PER_WINDOW = 40
"""Mechanisms that run within this many samples count as a pair."""


@contextmanager
def monitored(cluster: ChaosCluster, record: Record, coverage: Coverage) -> Iterator[None]:
    """Samples for the duration of the block. A member above its memory limit is added to the record's problems."""
    done = threading.Event()
    offsets: Counter[str] = Counter()

    def close_window() -> None:
        names = [name for name, used in cluster.epoch.features().items() if used]
        names += [record.mechanisms.popleft() for _ in range(len(record.mechanisms))]
        for member in list(cluster.all_members):
            with member.mechanisms_file.open() as file:
                file.seek(offsets[member.name])
                lines = [line for line in file if line.endswith("\n")]
            offsets[member.name] += sum(map(len, lines))
            names += map(str.strip, lines)
        for name, times in Counter(names).items():
            coverage.ran(name, times)
        coverage.close_window()

    def sample() -> None:
        while not done.is_set():
            for _ in range(SAMPLES_PER_WINDOW):
                done.wait(SAMPLE_SECONDS)
                for member in list(cluster.all_members):
                    _check_memory(member, record)
            close_window()

    with ThreadPoolExecutor(1) as pool:
        sampling = pool.submit(sample)
        try:
            yield
        finally:
            done.set()
        sampling.result()  # A sampler that has failed no longer checks the memory.


def _check_memory(member: ChaosMember, record: Record) -> None:
    limit_mib, process = member.setup.memory_limit_mib, member.process
    if limit_mib and not member.setup.previous_release and process is not None and process.returncode is None:
        used_mib = resident_bytes(Path(f"/proc/{process.pid}")) >> 20
        if used_mib > limit_mib:
            text = f"{member.name} uses {used_mib} MiB in run {member.incarnation} of its process ({member.setup})"
            record.problems.append(Contradiction("MEMORY_WITHIN_LIMIT", text))
