"""Verifies a backend that no process writes to, without changing it.

The work runs in a child process, because LMDB may crash on a damaged file. The child first checks the file's structure
without LMDB, and prints its verdict as a line of JSON after each stage.
"""

from __future__ import annotations

import json
import resource
import signal
import subprocess
import sys
from collections import deque
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.environment import Access, file_bytes, structure_problems
from raftkv_node.store.backend.schema import DATA_FILE
from raftkv_node.store.backend.scrub import find_damage
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import StoreCorrupt, StoreError, StoreUnusable
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.recovery import recover
from raftkv_node.util.scans import scan_timeout_seconds

BASE_TIMEOUT_SECONDS = 120.0
PASSES = 3
"""Maximum number of times that the child reads the file."""
CRASH_SIGNALS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE)


class Verdict(NamedTuple):
    """The result of a verification. The backend is intact if it has no problems."""

    problems: list[str]
    damaged_ids: list[bytes]
    needs_snapshot: bool
    """Whether fetching records cannot repair the backend. Opening it may then crash the process."""
    has_checksums: bool
    damaged_keys: tuple[str, ...] = ()
    """Descriptions of the damaged records whose keys are still legible."""


def verify_backend(directory: Path, access: Access = Access.DEVICE) -> Verdict:
    """Verifies the backend in `directory`. Raises `StoreUnusable` if the verification itself fails."""
    try:
        command = [sys.executable, "-m", "raftkv_node.store.verify", str(directory), access.name]
        seconds = scan_timeout_seconds(BASE_TIMEOUT_SECONDS, PASSES * file_bytes(directory / DATA_FILE))
        child = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=seconds
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise StoreUnusable(f"the backend in {directory} cannot be verified: {error}") from error
    if child.stdout:
        problems, ids, needs_snapshot, has_checksums, keys = json.loads(child.stdout.splitlines()[-1])
        if -child.returncode in CRASH_SIGNALS:
            problems.append(f"LMDB crashes with {signal.Signals(-child.returncode).name} when it reads the file")
        if problems or not child.returncode:
            return Verdict(problems, list(map(bytes.fromhex, ids)), needs_snapshot, has_checksums, tuple(keys))
    reason = child.stderr.strip().rpartition("\n")[2] or f"the process exited with code {child.returncode}"
    raise StoreUnusable(f"the backend in {directory} cannot be verified: {reason}")


def _verify_contents(directory: Path, problems: list[str], access: Access) -> Verdict:
    with closing(Backend(directory, readonly=True, access=access)) as backend:
        if not backend.has_checksums:
            recover(backend, Mvcc(backend, 0))  # Only the checks of a start are possible.
            problems = [*problems, *sorted(backend.database.damage.defects)]
            return Verdict(problems, [], bool(problems), False)
        find_damage(backend, access)
        damage = backend.damage
        if damage is None:
            return Verdict(problems, [], False, True)
        keys = tuple(f"revision {main_of(rid)}: {name}" for rid, name in backend.database.damage.names.items())
        return Verdict([str(damage), *problems], backend.damaged_ids(), damage.needs_snapshot, True, keys)


def _print(verdict: Verdict) -> None:
    print(json.dumps(verdict, default=bytes.hex), flush=True)


def _main(directory: Path, access: Access) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    problems = structure_problems(directory / DATA_FILE, access is Access.DEVICE)
    _print(Verdict(problems, [], True, False))
    try:
        verdict = _verify_contents(directory, problems, access)
        if verdict.has_checksums and not verdict.problems:  # A start reads the file through LMDB.
            with closing(Backend(directory, readonly=True)) as backend, backend.contents.all_records() as records:
                deque(records, maxlen=0)
        _print(verdict)
    except StoreCorrupt as error:
        _print(Verdict([str(error), *problems], [], True, False))


if __name__ == "__main__":
    try:
        _main(Path(sys.argv[1]), Access[sys.argv[2]])
    except (OSError, StoreError) as failure:
        sys.exit(str(failure))
