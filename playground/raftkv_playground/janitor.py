"""Cleans up after a playground that could not clean up itself.

Usage: ``python -m raftkv_playground.janitor MARKER DIRECTORY...``

The supervisor starts the janitor in a separate session and holds the write end of its standard input. The pipe closes
when the supervisor exits, even by SIGKILL. The janitor then kills every process that has the playground's marker in its
environment, and removes the directories. Parent-death signals have already killed the supervisor's direct children, so
the janitor is needed for their descendants.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time
from pathlib import Path

MARKER = "RAFTKV_PLAYGROUND"
KILL_ROUNDS = 20
ROUND_SECONDS = 0.1


def marked_pids(marker: str) -> list[int]:
    """Returns the PIDs of all other processes whose environment contains the marker."""
    wanted = f"{MARKER}={marker}".encode()
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            variables = (entry / "environ").read_bytes().split(b"\0")
        except OSError:
            continue
        if wanted in variables:
            found.append(int(entry.name))
    return found


def kill_marked(marker: str) -> None:
    """Kills all marked processes. Repeats up to ``KILL_ROUNDS`` times, because a process may fork in the meantime."""
    for _ in range(KILL_ROUNDS):
        left = marked_pids(marker)
        if not left:
            return
        for pid in left:
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:
                continue
        time.sleep(ROUND_SECONDS)


def main() -> None:
    marker, directories = sys.argv[1], sys.argv[2:]
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    while sys.stdin.buffer.read(1):
        pass
    kill_marked(marker)
    for directory in directories:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
