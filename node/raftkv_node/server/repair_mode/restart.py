"""Moves a member into repair mode and out of it, by replacing its process.

A new process needs no supervisor, and shares no memory with an LMDB that has read a damaged file.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import Final

from raftkv_node import _engine
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.output import drain

HAND_OVER_POLL_SECONDS: Final = 0.01


def _inheritable_descriptors() -> set[int]:
    found = set()
    for entry in Path("/proc/self/fd").glob("*"):
        with contextlib.suppress(OSError):  # The descriptor was closed meanwhile.
            if os.get_inheritable(int(entry.name)):
                found.add(int(entry.name))
    return found


_FROM_PARENT: Final = _inheritable_descriptors()
"""The descriptors that the process started with, such as a wrapper's lock or a configuration in /dev/fd."""


def hand_over(member: Member, engine: _engine.Engine, timeout_seconds: float) -> None:
    """Transfers the leadership without using the store. Client calls fail when their connections close."""
    target, deadline = member.transfer_target(), monotonic() + timeout_seconds
    if not target or not member.raft.transfer_leader(target):
        return
    while member.leader_id in (0, member.identity.member_id) and monotonic() < deadline:
        member.replica.advance()
        engine.flush()
        member.receive(engine.poll(HAND_OVER_POLL_SECONDS).peer, monotonic())


def restart_process(is_stopping: Callable[[], bool]) -> None:
    """Executes this process's command again. Returns if that fails, or if the member is part of another program."""
    if sys.argv[1:2] != ["node"] or "node" not in sys.orig_argv:
        return
    drain()
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})  # The signal stays pending for the new process.
    if is_stopping():
        signal.raise_signal(signal.SIGTERM)
    # LMDB opens its data file without O_CLOEXEC. The new process would keep a replaced file's space allocated.
    for descriptor in _inheritable_descriptors() - _FROM_PARENT:
        with contextlib.suppress(OSError):
            os.set_inheritable(descriptor, False)
    with contextlib.suppress(OSError):
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
