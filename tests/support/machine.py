"""Free ports and process resource usage on this machine, for tests and benchmarks."""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path

# The low bits of the clock ID that clock_getcpuclockid(3) returns for a process. /proc has a resolution of only 10 ms.
_CPU_CLOCK = 2
_TICKS = os.sysconf("SC_CLK_TCK")


def free_ports(count: int) -> list[int]:
    """Ports on the loopback address that were free a moment ago."""
    sockets = [socket.socket() for _ in range(count)]
    try:
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [int(each.getsockname()[1]) for each in sockets]
    finally:
        for each in sockets:
            each.close()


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
