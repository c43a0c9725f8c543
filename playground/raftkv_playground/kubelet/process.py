"""Starts and stops container processes, using Linux sessions and parent-death signals."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

_LAUNCH = Path(__file__).with_name("launch.py")
KILL_WAIT_SECONDS = 5.0
"""Maximum time to wait for a process to exit after its group was sent SIGKILL."""


@dataclass(frozen=True, slots=True)
class Exit:
    """A process's exit status. As in container runtimes, ``code`` is 128 + the signal number if it was killed."""

    code: int
    signal: int | None
    started: datetime.datetime
    finished: datetime.datetime


def launch_argv(argv: Sequence[str]) -> list[str]:
    return [sys.executable, "-I", "-S", str(_LAUNCH), str(os.getpid()), "--", *argv]


class Process:
    """A running process. It has its own session and process group, so signals can also reach its descendants."""

    def __init__(self, popen: subprocess.Popen[bytes]) -> None:
        self._popen = popen
        self.pid = popen.pid
        self.started = datetime.datetime.now(datetime.UTC)
        self._exit: asyncio.Future[Exit] = asyncio.get_running_loop().create_future()
        threading.Thread(target=self._wait_without_reaping, name=f"wait {self.pid}", daemon=True).start()

    @classmethod
    def start(
        cls, argv: Sequence[str], env: Mapping[str, str], cwd: str, output: Path, input: int = subprocess.DEVNULL
    ) -> Process:
        """Starts a process whose stdout and stderr are appended to ``output``. Raises OSError."""
        with output.open("ab", buffering=0) as log:
            popen = subprocess.Popen(
                launch_argv(argv),
                stdin=input,
                stdout=log,
                stderr=log,
                env=dict(env),
                cwd=cwd,
                start_new_session=True,
            )
        return cls(popen)

    def _wait_without_reaping(self) -> None:
        """Runs on a thread, because gVisor and kernels before Linux 5.3 have no pidfd that the loop could poll."""
        with contextlib.suppress(ChildProcessError):  # With SIGCHLD ignored, the kernel reaps the process.
            os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._exit.get_loop().call_soon_threadsafe(self._ended)

    def _ended(self) -> None:
        # As in a container, kill the remaining processes when the main process exits. Do so before reaping it, so that
        # its PID cannot yet have been reused for another process group.
        self.signal_group(signal.SIGKILL)
        status = self._popen.wait()
        number = -status if status < 0 else None
        finished = datetime.datetime.now(datetime.UTC)
        if not self._exit.done():
            self._exit.set_result(Exit(status if number is None else 128 + number, number, self.started, finished))

    @property
    def running(self) -> bool:
        return not self._exit.done()

    async def wait(self) -> Exit:
        return await asyncio.shield(self._exit)

    def signal(self, number: int) -> None:
        if self.running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def signal_group(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, number)

    async def stop(self, grace_seconds: float) -> Exit:
        """Sends SIGTERM to the process, and SIGKILL to its process group if it still runs after ``grace_seconds``."""
        self.signal(signal.SIGTERM)
        # Avoid asyncio.wait_for. Before Python 3.12, it swallows a cancellation that coincides with completion. A probe
        # task that kills its container is cancelled at exactly that moment.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(grace_seconds, 0)):
                return await self.wait()
        self.signal_group(signal.SIGKILL)
        async with asyncio.timeout(KILL_WAIT_SECONDS):
            return await self.wait()


async def run_once(
    argv: Sequence[str], env: Mapping[str, str], cwd: str, timeout_seconds: float, output_limit_bytes: int = 10_240
) -> tuple[int, str]:
    """Runs the command of a probe or hook to completion. Returns its exit code and the beginning of its output.

    On timeout, kills the process and raises TimeoutError. Also raises OSError.
    """
    child = await asyncio.create_subprocess_exec(
        *launch_argv(argv),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=dict(env),
        cwd=cwd,
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(timeout_seconds):
            output, _ = await child.communicate()
    except BaseException:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(child.pid, signal.SIGKILL)
        await child.wait()
        raise
    return child.returncode or 0, output[:output_limit_bytes].decode(errors="replace")
