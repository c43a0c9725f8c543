"""The files that carry a damaged backend's state from one process to the next (docs/formats/backend.md).

The two markers are in the backend's directory, so they disappear when a snapshot or a restore replaces it.
"""

from __future__ import annotations

import contextlib
import faulthandler
import os
from pathlib import Path
from typing import Final, NamedTuple

from raftkv_node.adr.directory_guard import require_directory
from raftkv_node.adr.files import Files, make_directory, read_document, write_document
from raftkv_node.store.backend.install import BACKEND

DAMAGE_FILE: Final = f"{BACKEND}/damaged"
CRASH_FILE: Final = f"{BACKEND}/crash"
HISTORY_FILE: Final = "repairs"
REPEATED_REPAIRS: Final = 3
REPEATED_WITHIN_SECONDS: Final = 30 * 86400
"""A disk that has needed `REPEATED_REPAIRS` within this time should be replaced."""
_NO_CRASH: Final = b"\n"
"""The crash file is never empty, so that a full disk cannot prevent the record of a crash."""


class DamageMarker(NamedTuple):
    """Damage that must be repaired before the backend is loaded."""

    reason: str
    needs_snapshot: bool = False
    has_crashed: bool = False
    """Whether the file was verified after a crash. If it also needs a snapshot, it is not opened again."""


def read_marker(data_dir: Path) -> DamageMarker | None:
    """Returns the recorded damage, or None."""
    try:
        document = read_document(data_dir / DAMAGE_FILE)
        return None if document is None else DamageMarker(*(document[name] for name in DamageMarker._fields))
    except (ValueError, KeyError):
        return DamageMarker(f"the file {data_dir / DAMAGE_FILE} is damaged")
    except (PermissionError, NotADirectoryError):
        return None  # Opening the backend reports the problem.


def write_marker(data_dir: Path, marker: DamageMarker) -> None:
    make_directory(Files(), data_dir / BACKEND)
    write_document(Files(), data_dir / DAMAGE_FILE, {"format": 1, **marker._asdict()})


def remove_marker(data_dir: Path) -> None:
    with contextlib.suppress(FileNotFoundError):
        (data_dir / DAMAGE_FILE).unlink()
        Files().sync_folder(data_dir / BACKEND)


def has_crashed(data_dir: Path) -> bool:
    """Returns whether a signal such as SIGSEGV or SIGBUS has killed the previous process."""
    try:
        return (data_dir / CRASH_FILE).read_bytes().startswith(b"Fatal")
    except OSError:
        return False


def describe_crash(data_dir: Path) -> str:
    """Returns the signal of the last crash, and the innermost frames of the thread that received it."""
    text = (data_dir / CRASH_FILE).read_text(errors="replace")
    frames = text.partition("Current thread")[2].splitlines()[1:4]
    return "; ".join(line.strip() for line in (text.partition("\n")[0], *frames))


def record_crashes(data_dir: Path) -> None:
    """Forgets an earlier crash, and has the threads' stacks written to the crash file if this process crashes."""
    with contextlib.suppress(OSError):  # The member also runs without the file.
        require_directory(data_dir)
        fd = os.open(data_dir / CRASH_FILE, os.O_WRONLY | os.O_CREAT, 0o600)
        if os.fstat(fd).st_size != len(_NO_CRASH):
            os.pwrite(fd, _NO_CRASH, 0)
            os.ftruncate(fd, len(_NO_CRASH))
        faulthandler.enable(fd)


class RepairHistory(NamedTuple):
    """The finished repairs of one disk."""

    total: int = 0
    latest: tuple[float, ...] = ()
    """The Unix times of the last `REPEATED_REPAIRS` repairs, oldest first."""

    @classmethod
    def read(cls, data_dir: Path) -> RepairHistory:
        """Reads the history. A missing or unreadable file counts as empty."""
        try:
            document = read_document(data_dir / HISTORY_FILE) or {}
            return cls(document["total"], tuple(document["latest"]))
        except (OSError, ValueError, KeyError):
            return cls()

    def add(self, data_dir: Path, unix_seconds: float) -> RepairHistory:
        """Stores and returns the history with one more repair."""
        history = RepairHistory(self.total + 1, (*self.latest, unix_seconds)[-REPEATED_REPAIRS:])
        write_document(Files(), data_dir / HISTORY_FILE, {"format": 1, **history._asdict()})
        return history

    def is_repeated(self, unix_seconds: float) -> bool:
        return len(self.latest) == REPEATED_REPAIRS and unix_seconds - self.latest[0] < REPEATED_WITHIN_SECONDS
