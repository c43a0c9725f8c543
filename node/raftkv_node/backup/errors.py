"""Errors for snapshot files that cannot be used."""

from __future__ import annotations

from enum import Enum
from pathlib import Path


class Kind(Enum):
    """The reason why a file is not a usable snapshot. The value is the exit code (`docs/reference/exit-codes.md`)."""

    NEWER = 73
    TRUNCATED = 74
    CHANGED = 75
    FOREIGN = 76


class SnapshotFileError(Exception):
    """A file cannot be read as a snapshot. The message is one sentence that names the file and the problem."""

    def __init__(self, path: Path, kind: Kind, text: str) -> None:
        super().__init__(f"{path} {_VERDICTS[kind]}: {text}")
        self.path = path
        self.kind = kind

    @property
    def exit_code(self) -> int:
        """The exit code of a command that fails with this error."""
        return self.kind.value


_VERDICTS = {
    Kind.NEWER: "was written by a newer release than this one can read",
    Kind.TRUNCATED: "is truncated",
    Kind.CHANGED: "was changed or damaged",
    Kind.FOREIGN: "is not an etcd or RaftKV snapshot",
}
