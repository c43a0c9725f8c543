"""Free ports and process resource usage on this machine, for tests and benchmarks."""

from __future__ import annotations

import os
import random
import socket
import time
from collections.abc import Iterator
from functools import cache
from itertools import cycle, islice
from pathlib import Path

# The low bits of the clock ID that clock_getcpuclockid(3) returns for a process. /proc has a resolution of only 10 ms.
_CPU_CLOCK = 2
_TICKS = os.sysconf("SC_CLK_TCK")
_PORTS = range(13_000, 30_000)
"""Below the node ports of Kubernetes and the default ephemeral ports of Linux."""


def free_ports(count: int) -> list[int]:
    """Returns free loopback ports that stay free while a server starts or restarts.

    A port from ``bind(0)`` may be assigned to another test before the server binds it. These ports are below the
    kernel's ephemeral range, each pytest-xdist worker has its own, and a process uses all of them before it reuses one.
    """
    candidates = islice(_port_cycle(os.getpid()), len(_PORTS))
    ports = list(islice(filter(_is_free, candidates), count))
    assert len(set(ports)) == count, f"fewer than {count} ports are free in {_PORTS}"
    return ports


@cache
def _port_cycle(_pid: int) -> Iterator[int]:
    """Returns this worker's ports. The order is random for each process, because test runs may share a machine."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    ports = list(_PORTS[worker % workers :: workers])
    random.SystemRandom().shuffle(ports)
    return cycle(ports)


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def cpu_seconds(pid: int) -> float:
    """User and system time of a process so far."""
    return time.clock_gettime((~pid << 3) | _CPU_CLOCK)


def thread_seconds(pid: int) -> dict[int, float]:
    """Returns each thread's CPU seconds, with a resolution of 10 ms. The main thread's ID is the process ID."""
    tasks = Path(f"/proc/{pid}/task").iterdir()
    fields = {int(task.name): (task / "stat").read_text().rpartition(")")[2].split() for task in tasks}
    return {thread: (int(each[11]) + int(each[12])) / _TICKS for thread, each in fields.items()}


def memory_bytes(pid: int | None, *kinds: str) -> int:
    """Returns the sum of memory fields (VmRSS, RssAnon, ...) in a process's status. None selects this process."""
    lines = Path(f"/proc/{pid or 'self'}/status").read_text().splitlines()
    fields = dict(line.split(":", 1) for line in lines if ":" in line)
    return sum(int(fields[kind].split()[0]) << 10 for kind in kinds)
