"""The log's errors, and the member's exit code for each (docs/internals/durability-rules.md).

Rule D10 distinguishes four reasons to refuse to start, because administrators and automation react differently to each:

- Absent: wait for the log buffer to return.
- Proven lost: replace the member.
- Corrupt: replace the member and keep its files.
- Mismatch: a person has to investigate.
"""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path

import raftkv_node


class Refusal(StrEnum):
    """The reason why a member refuses to start with its log (D10)."""

    ABSENT = "absent"
    PROVEN_LOST = "proven lost"
    CORRUPT = "corrupt"
    MISMATCH = "mismatch"


EXIT_ABSENT = 65
EXIT_PROVEN_LOST = 66
EXIT_CORRUPT = 67
EXIT_MISMATCH = 68
EXIT_DURABILITY = 69
EXIT_UNUSABLE = 70
EXIT_OWNED = 71
EXIT_NEWER = 73

EXIT_CODES = {
    Refusal.ABSENT: EXIT_ABSENT,
    Refusal.PROVEN_LOST: EXIT_PROVEN_LOST,
    Refusal.CORRUPT: EXIT_CORRUPT,
    Refusal.MISMATCH: EXIT_MISMATCH,
}


class LogError(Exception):
    """The log cannot be opened or used. The message is one sentence addressed to the member's administrator."""

    exit_code = EXIT_UNUSABLE


#: Rows of the decision table in which the log buffer is lost or elsewhere, but the drained records are still on disk.
LOST_RING_ROWS = frozenset({9, 10, 11})
REPLACE = "replace this member"


class Refused(LogError):
    """The log buffer and the disk do not prove that this member can safely vote. No file was changed.

    `row` is the matching row of the decision table, or 0 if the problem was found outside the table, for example while
    reading the log. The message consists of `finding`, followed by `remedy` if there is one that applies to every
    member. `disk_is_left` is true if only the records that were not yet drained to disk are missing.
    """

    def __init__(
        self, kind: Refusal, message: str, row: int = 0, remedy: str = "", *, disk_is_left: bool | None = None
    ) -> None:
        super().__init__(f"{message}; {remedy}" if remedy else message)
        self.kind = kind
        self.row = row
        self.finding = message
        self.remedy = remedy
        self.disk_is_left = row in LOST_RING_ROWS if disk_is_left is None else disk_is_left
        self.exit_code = EXIT_CODES[kind]


class RingDamaged(Refused):
    """The log buffer at `path` matches the manifest, but its contents are corrupt (D2)."""

    def __init__(self, path: Path, reason: str) -> None:
        remedy = f"{REPLACE} (its files were left as they are)"
        super().__init__(
            Refusal.CORRUPT, f"the log buffer {path} is damaged: {reason}", remedy=remedy, disk_is_left=True
        )
        self.path = path


class DurabilityTooLow(LogError):
    """The detected durability level is lower than the configured minimum."""

    exit_code = EXIT_DURABILITY


class Unusable(LogError):
    """A problem that the administrator can fix before restarting the member.

    Examples are a directory that cannot be read or written, a size that is out of range, and a full disk.
    """

    exit_code = EXIT_UNUSABLE


class Newer(Unusable):
    """Data is intact, but a newer release wrote it in a format that this release cannot read.

    `what` is the file, or a description of it, and `found` is its format. `release` is the release that wrote it, if
    recorded. `oldest` is the oldest release that can read it, if that differs from `release`.
    """

    exit_code = EXIT_NEWER

    def __init__(self, what: object, found: str, release: str = "", oldest: str = "") -> None:
        writer = f"release {release}" if release else "a newer release"
        start = f"release {oldest or release}" if release else "that release"
        super().__init__(
            f"{what} ({found}) was written by {writer}, and this release ({raftkv_node.__version__}) cannot read it: "
            f"start {start} or newer; nothing was changed"
        )


#: Suffix of the engine's error message for an intact record of a newer version or an unknown type.
_UNKNOWN_RECORD = ", which this program does not know"


def check_record_format(path: Path, reason: object) -> None:
    """Raises `Newer` if the engine stopped reading `path` at a record written by a newer release.

    `reason` is the reason that the engine gave for stopping.
    """
    found, marked, _ = str(reason).partition(_UNKNOWN_RECORD)
    if marked:
        raise Newer(path, found)


class Owned(LogError):
    """Another process holds the lock on the log buffer's directory or on the data directory (D11)."""

    exit_code = EXIT_OWNED


class LogFailed(LogError):
    """A flush or drain failed permanently, or the log is closed. Nothing more can be made durable, so the member must
    stop."""
