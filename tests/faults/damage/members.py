"""Members that are forked from a process that has imported their code, so that a start takes milliseconds.

Such a member exits with `EXIT_FAILED` where `raftkv node` would execute itself again. The campaign then restarts it.
"""

from __future__ import annotations

import multiprocessing
import os
import resource
import signal
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from raftkv_node.server import lifecycle
from raftkv_node.server.integrity.damage import scrubber
from raftkv_node.server.repair_mode import offline_repair
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.environment import structure_problems
from raftkv_node.store.backend.scrub import find_damage
from raftkv_node.store.errors import StoreError

_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload([__name__, "lmdb.verify", "tests.faults.damage.campaign"])
INTACT, BAD_CONTENTS, BAD_STRUCTURE = 0, 3, 4
NEXT_DAY = signal.SIGUSR2
"""Advances the clock of a member's scrubber by one day."""


class Forked:
    """A forked process with the methods of `subprocess.Popen` that `NodeProcess` uses."""

    def __init__(self, target: Callable[..., None], *arguments: Any) -> None:
        self._process = _FORKS.Process(target=target, args=arguments, daemon=True)
        self._process.start()
        self.pid: Any = self._process.pid

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, seconds: float) -> int:
        self._process.join(seconds)
        assert self._process.exitcode is not None, f"process {self.pid} still runs after {seconds} s"
        return self._process.exitcode

    def send_signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)


def run_member(arguments: list[str], log: Path) -> None:
    """Runs a member whose cache is so small that most reads use the file."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with log.open("ab") as file:
        for descriptor in (1, 2):
            os.dup2(file.fileno(), descriptor)
    DEFAULT_BUDGET.value_cache_bytes = 2048
    offline_repair.REPEAT_PAUSE_SECONDS = 0.0  # type: ignore[misc]
    days: list[int] = []
    signal.signal(NEXT_DAY, lambda *_: days.append(86400))
    clock = SimpleNamespace(time=lambda: time.time() + sum(days), monotonic=time.monotonic)
    with patch.multiple(scrubber, time=clock, PAUSE_RATIO=0.0):
        sys.exit(lifecycle.main(arguments))


def verify_copy(directory: Path) -> None:
    """Exits with the state of the backend in `directory`."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    try:
        with closing(Backend(directory, readonly=True)) as backend:
            find_damage(backend)
            if backend.damage is not None or not backend.has_checksums:
                sys.exit(BAD_CONTENTS)
    except StoreError:
        sys.exit(BAD_CONTENTS)
    sys.exit(BAD_STRUCTURE if structure_problems(directory / "data.mdb") else INTACT)
