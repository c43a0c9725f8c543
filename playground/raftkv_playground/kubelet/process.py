"""Starts and stops container processes, using Linux sessions, pidfds and parent-death signals."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import datetime
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

_LAUNCH = Path(__file__).with_name("launch.py")
_SYS_PIDFD_OPEN = 434
"""The number of the system call on both amd64 and arm64."""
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


def _open_pidfd(pid: int) -> int:
    """Calls pidfd_open(2). A Python that was built with old kernel headers, such as conda's, lacks `os.pidfd_open`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0)))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), f"pidfd_open: {os.strerror(ctypes.get_errno())}")
    return descriptor


class Process:
    """A running process. It has its own session and process group, so signals can also reach its descendants."""

    def __init__(self, popen: subprocess.Popen[bytes]) -> None:
        self._popen = popen
        self.pid = popen.pid
        self.started = datetime.datetime.now(datetime.UTC)
        self._exit: asyncio.Future[Exit] = asyncio.get_running_loop().create_future()
        self._pidfd = _open_pidfd(popen.pid)
        asyncio.get_running_loop().add_reader(self._pidfd, self._ended)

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

    def _ended(self) -> None:
        asyncio.get_running_loop().remove_reader(self._pidfd)
        os.close(self._pidfd)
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
