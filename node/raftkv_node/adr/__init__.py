"""A member's write-ahead log, built on a log buffer in persistent memory (ADR).

An append is durable as soon as it is in the log buffer, whose on-media data structure is a ring. A background thread
drains the buffer to segment files on disk. If no directory is configured for the buffer, the log consists of the
segments alone (disk mode). The buffer can also be in volatile memory, or on a local disk that a second thread syncs.

`Log.open` returns a recovered log. If the log buffer and the disk cannot be shown to belong together, it raises an
error with a one-sentence message and an exit code. The log handles records, terms and indexes, and does not interpret
payloads. `DurableLog` offers the same log as a general-purpose library (docs/reference/log-library.md).

docs/internals/durability-rules.md defines rules D1 to D15, the durability levels, the decision table and the exit
codes. docs/formats/ specifies the file formats.
"""

from raftkv_node._engine import RingFull
from raftkv_node.adr.adopt import adopt_log, adoption_begun
from raftkv_node.adr.durable_log import DurableLog, Released
from raftkv_node.adr.environment import Environment, Medium, Probe
from raftkv_node.adr.errors import (
    EXIT_ABSENT,
    EXIT_CORRUPT,
    EXIT_DURABILITY,
    EXIT_MISMATCH,
    EXIT_NEWER,
    EXIT_OWNED,
    EXIT_PROVEN_LOST,
    EXIT_UNUSABLE,
    DurabilityTooLow,
    LogError,
    LogFailed,
    Newer,
    Owned,
    Refusal,
    Refused,
    Unusable,
)
from raftkv_node.adr.files import Files, read_document, write_document
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import (
    ALARM_FAILING,
    ALARM_FULL,
    ALARM_NO_SPACE,
    ALARM_STALLED,
    PRESSURE_FULL,
    PRESSURE_SHRINK,
    Log,
)
from raftkv_node.adr.loss import note_loss, noted_loss
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.records import (
    CONFIGURATION,
    ENTRY,
    HARD_STATE,
    MARK,
    MARK_SNAPSHOT,
    MARK_USER,
    HardState,
    Mark,
    Record,
    StoredEntry,
    configuration,
    entry,
    hard_state,
    mark,
    record_bytes,
    snapshot,
)
from raftkv_node.adr.ring_directories import leave_rings, wipe
from raftkv_node.adr.startup import open_log

Log.opener = staticmethod(open_log)

__all__ = [
    "ALARM_FAILING",
    "ALARM_FULL",
    "ALARM_NO_SPACE",
    "ALARM_STALLED",
    "CONFIGURATION",
    "ENTRY",
    "EXIT_ABSENT",
    "EXIT_CORRUPT",
    "EXIT_DURABILITY",
    "EXIT_MISMATCH",
    "EXIT_NEWER",
    "EXIT_OWNED",
    "EXIT_PROVEN_LOST",
    "EXIT_UNUSABLE",
    "HARD_STATE",
    "MARK",
    "MARK_SNAPSHOT",
    "MARK_USER",
    "PRESSURE_FULL",
    "PRESSURE_SHRINK",
    "DurabilityTooLow",
    "DurableLog",
    "Environment",
    "Files",
    "HardState",
    "Identity",
    "Level",
    "Log",
    "LogError",
    "LogFailed",
    "LogOptions",
    "Mark",
    "Medium",
    "Newer",
    "Owned",
    "Probe",
    "Record",
    "Recovered",
    "Refusal",
    "Refused",
    "Released",
    "RingFull",
    "StoredEntry",
    "Unusable",
    "adopt_log",
    "adoption_begun",
    "configuration",
    "entry",
    "hard_state",
    "leave_rings",
    "mark",
    "note_loss",
    "noted_loss",
    "read_document",
    "record_bytes",
    "snapshot",
    "wipe",
    "write_document",
]
