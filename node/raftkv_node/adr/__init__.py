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

from raftkv_node.adr.durable_log import DurableLog, Released
from raftkv_node.adr.errors import DurabilityTooLow, LogError, LogFailed, Owned, Refused, Unusable
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.startup import open_log

Log.opener = staticmethod(open_log)

# The public names of the library. Code in this repository imports from the modules.
__all__ = [
    "DurabilityTooLow",
    "DurableLog",
    "Level",
    "LogError",
    "LogFailed",
    "Owned",
    "Refused",
    "Released",
    "Unusable",
]
