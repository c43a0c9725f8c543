"""Recognizes the exit messages of released members, and turns them into values.

A member that refuses to start leaves only an exit code and a line of text. No other module reads that text.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, Self

from raftkv_operator.api import constants

_LAST_ENTRY: Final = re.compile(r"its disk has entry (\d{1,19}) of term (\d{1,19})")
_POSITION_NOTE: Final = re.compile(r" \(its disk has entry [^)]*\)")
_NO_SPACE: Final = re.compile(
    r"No space left on device|Disk quota exceeded|there is no space for|has \d{1,6} bytes free"
)
"""LMDB reports a short write as an I/O error, so the member adds the free space to that message."""
_DAMAGED_BUFFER: Final = re.compile(r"the (log buffer|ring) \S+ is damaged")
_COPIED_DISK: Final = re.compile(r"the data (directory|folder) belongs to cluster ")


@dataclass(frozen=True, slots=True)
class ExitReport:
    """The facts in a member's exit message."""

    last_entry: tuple[int, int] | None
    """The index and term of the last entry on the disk, if reported."""
    position_note: str
    """The part of the message that gives ``last_entry``, for quoting."""
    concerns_log_buffer: bool
    copied_disk: bool
    """Whether the disk was copied under another cluster name."""
    data_volume_full: bool
    only_buffer_damaged: bool
    """With exit code 67, whether the damage is in the log buffer and not on the disk."""

    @classmethod
    def parse(cls, message: str) -> Self:
        """Reads an exit message, or a text that quotes one."""
        entry = _LAST_ENTRY.search(message)
        return cls(
            last_entry=(int(entry[1]), int(entry[2])) if entry else None,
            position_note="".join(_POSITION_NOTE.findall(message)),
            concerns_log_buffer="log buffer" in message,
            copied_disk=bool(_COPIED_DISK.search(message)),
            data_volume_full=bool(_NO_SPACE.search(message)) and constants.LOG_BUFFER_DIR not in message,
            only_buffer_damaged=bool(_DAMAGED_BUFFER.search(message)),
        )
