"""Fault injection for the dashboard's buttons: killing member processes and stalling their disks."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterable, Mapping
from pathlib import Path

from raftkv_playground.page.cluster_state import Member

VARIABLE = "PLAYGROUND_DISK_STALL"
_STALL_HOOK = Path(__file__).parent / "stalling"


class Disks:
    """Controls a simulated disk stall for all pods.

    Disks stall while a flag file exists. ``stalling/sitecustomize.py`` implements the stall inside the pods.
    """

    def __init__(self, state: Path) -> None:
        self._flag_file = state / "disks-stalled"
        self._flag_file.unlink(missing_ok=True)

    @property
    def stalled(self) -> bool:
        """True while the disks are stalled."""
        return self._flag_file.exists()

    def stall(self, *, on: bool) -> None:
        """Starts or stops the disk stall."""
        if on:
            self._flag_file.touch()
        else:
            self._flag_file.unlink(missing_ok=True)

    def variables(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Returns the environment variables that the kubelet needs to enable disk stalls in its pods."""
        paths = [str(_STALL_HOOK), *filter(None, [environment.get("PYTHONPATH")])]
        return {VARIABLE: str(self._flag_file), "PYTHONPATH": os.pathsep.join(paths)}


def kill(members: Iterable[Member]) -> None:
    """Kills the members' processes with SIGKILL to simulate a crash. The kubelet restarts them."""
    for member in members:
        if member.process:
            with contextlib.suppress(ProcessLookupError):
                os.kill(member.process, signal.SIGKILL)
