"""Errors for snapshot files that cannot be used."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path

import lmdb

from raftkv_node.adr.os_errors import with_path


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


@contextmanager
def writing_to(path: Path) -> Iterator[None]:
    """Adds `path` to the errors that a full disk causes, which name no file."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            raise
        raise with_path(path, error) from None
    except lmdb.Error as error:
        raise OSError(errno.EIO, f"{error}; check the free space", str(path)) from error
