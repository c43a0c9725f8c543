"""The flags of ``raftkv bench log-buffer``. Those that a member also has mean the same here."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv_node.bench.options import bounded_integer, seconds
from raftkv_node.config.values import size
from raftkv_node.util.usage import add_json

SUMMARY: Final = "compare disk mode with a log buffer, on five local members in your directories"
MEMBERS: Final = 5
MEDIA: Final = {"auto": "PersistentMemory", "local-disk": "LocalDisk", "memory": "Memory"}
"""Maps ``--adr-medium`` to ``spec.logBuffer.medium``."""
_DEFAULT_SIZE_BYTES: Final = 64 << 20
_MAX_ROUNDS: Final = 100


@dataclass(frozen=True)
class LogBuffer:
    """The settings of each member's log buffer."""

    path: Path
    medium: str
    size_bytes: int = _DEFAULT_SIZE_BYTES
    survives_power_loss: bool = False


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Adds the command's flags to its parser."""
    add = parser.add_argument
    add("--data-dir", type=Path, required=True, metavar="DIR", help="existing directory on the data volume")
    add("--adr-path", type=Path, required=True, metavar="DIR", help="existing directory on the log buffer's medium")
    add(
        "--adr-medium",
        choices=list(MEDIA),
        default="auto",
        help="medium of --adr-path (default auto: persistent memory)",
    )
    add(
        "--adr-size",
        type=size,
        default=_DEFAULT_SIZE_BYTES,
        metavar="SIZE",
        help="size of each log buffer (default 64Mi)",
    )
    add(
        "--adr-survives-power-loss",
        action="store_true",
        help="declare that the buffer's device keeps its data without power",
    )
    add(
        "--election-timeout",
        type=bounded_integer(500, 50_000),
        default=1000,
        metavar="MS",
        help="election timeout of the members (default 1000)",
    )
    add("--rounds", type=bounded_integer(1, _MAX_ROUNDS), default=3, help="runs of each mode (default 3)")
    add("--duration", type=seconds, default=5.0, help="maximum duration of each load in a run (default 5s)")
    add(
        "--progress", action=argparse.BooleanOptionalAction, default=True, help="print progress on stderr (default: on)"
    )
    add_json(parser)
