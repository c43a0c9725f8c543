"""Helpers for the log's tests: a configurable fake machine, small rings, and shorthands."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftkv_node.adr.environment import Environment, FileSystemInfo, Medium, Probe
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import Manifest, read_manifest, write_manifest
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.pmem_devices import BadBlocks
from raftkv_node.adr.records import RECORD_ALIGN_BYTES, Record, entry
from raftkv_node.adr.ring_file import RingFile, find_rings, ring_directory
from raftkv_node.adr.ring_log import DrainedLog
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES

from tests.support.polling import wait_until

KIB = 1 << 10
#: Small enough to enumerate, large enough for a few records: two header pages and the data.
SMALL_RING_BYTES = 8 * KIB + 16 * KIB
CLUSTER, MEMBER, NUMBER, DISK = 0xC1, 0xA1, 3, b"\x07" * 16
#: Persistent-memory directories between which a member's ring may move.
PLACES = ("pmem", "pmem-2")
TIMEOUT_SECONDS = 30.0
NEVER_BYTES = 1 << 62
NO_BAD_BLOCKS = BadBlocks()
#: Options for a log buffer of eight blocks on a local disk.
LOCAL_DISK: dict[str, Any] = {
    "adr_medium": Medium.LOCAL_DISK,
    "adr_survives_power_loss": True,
    "adr_size_bytes": 8 * KIB + 32 * KIB,
}


@dataclass
class Machine(Environment):
    """A fake host whose persistent memory has durability level `level`. Any field may change between generations."""

    name: str = "host-a"
    boot: str = "boot-1"
    level: Level = Level.POWER
    disk_level: Level = Level.POWER
    file_system: str = "uuid:pmem0"
    kind: str = "ext4"
    shutdowns: int | None = None
    #: File system identities by directory name, for directories that are not on `file_system`.
    others: dict[str, str] = dataclasses.field(default_factory=dict)
    bad: BadBlocks = NO_BAD_BLOCKS

    def host(self) -> str:
        return self.name

    def boot_id(self) -> str:
        return self.boot

    def probe_ring(self, folder: Path) -> Probe:
        medium = Medium.FILE if self.level == Level.PROCESS else Medium.PMEM
        return Probe(
            self.level,
            medium,
            self.kind,
            self.file_system_of(folder),
            unsafe_shutdowns=self.shutdowns,
            bad_sectors=self.bad.sectors,
        )

    def whereabouts(self, folder: Path) -> FileSystemInfo:
        folder.stat()
        return FileSystemInfo(self.file_system_of(folder), self.shutdowns, self.kind)

    def file_system_of(self, folder: Path) -> str:
        return self.others.get(folder.name, self.file_system)

    def bad_blocks(self, folder: Path) -> BadBlocks:
        return self.bad

    def deep_flush(self, folder: Path) -> bool | None:
        return None

    def probe_disk(self, folder: Path) -> Probe:
        return Probe(self.disk_level, Medium.DISK, "ext4", "uuid:disk0")


@dataclass
class Member:
    """A member's directories. `folder` contains `data` and `pmem`."""

    folder: Path
    machine: Machine
    ring: bool = True
    changes: dict[str, Any] = dataclasses.field(default_factory=dict)
    #: The name of the persistent-memory directory. Tests change it to relocate the ring.
    place: str = "pmem"

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def pmem(self) -> Path:
        return self.folder / self.place

    def make(self) -> Member:
        self.data.mkdir(parents=True, exist_ok=True)
        for place in (*PLACES, self.place):
            (self.folder / place).mkdir(exist_ok=True)
        return self

    def options(self, **changes: Any) -> LogOptions:
        values: dict[str, Any] = {
            "data_dir": self.data,
            "identity": Identity(CLUSTER, MEMBER, NUMBER, DISK, "default", "demo"),
            "adr_path": self.pmem if self.ring else None,
            "adr_size_bytes": SMALL_RING_BYTES,
            "adr_size_limits_bytes": (KIB, 100 << 20),
            # Tests drain explicitly.
            "drain_interval_seconds": 3600.0,
            "drain_size_bytes": 100 << 20,
            # Only a batch or two, so that the zeroed space runs out often.
            "zero_ahead_bytes": 512,
            "environment": self.machine,
        }
        return LogOptions(**{**values, **self.changes, **changes})

    def open(self, **changes: Any) -> tuple[Log, Recovered]:
        log, recovered = Log.open(self.options(**changes))
        if isinstance(log, DrainedLog):
            log._drain_at_bytes = NEVER_BYTES
        return log, recovered

    @property
    def ring_directory(self) -> Path:
        return ring_directory(self.pmem, CLUSTER, NUMBER)

    def rings(self) -> list[RingFile]:
        return find_rings(self.ring_directory)

    def manifest(self) -> Manifest:
        manifest = read_manifest(self.data)
        assert manifest is not None
        return manifest

    def rewrite_manifest(self, **changes: Any) -> None:
        options = self.options()
        write_manifest(options.files, self.data, self.manifest().replace(**changes))

    def segments(self) -> list[Path]:
        return self.segments_in(self.data / "wal")

    @staticmethod
    def segments_in(folder: Path) -> list[Path]:
        return sorted(folder.glob("*.seg"))


def entries(term: int, first: int, count: int, payload: bytes = b"value") -> list[Record]:
    return [entry(term, index, 0, payload + b"-%d" % index) for index in range(first, first + count)]


def append_durably(log: Log, batch: Iterable[Record]) -> int:
    """Appends a batch and waits until it is durable."""
    lsn = log.append(list(batch))
    until(lambda: log.durable_lsn >= lsn or log.failed is not None)
    assert log.failed is None, log.failed
    return lsn


def until(condition: Any) -> None:
    wait_until("the condition", condition, TIMEOUT_SECONDS, interval_seconds=0.001)


def last_lsn(segment: Path, start_lsn: int) -> int:
    """Returns the end LSN of the last record in a segment file, ignoring the trailing zeros of disk mode."""
    written = len(segment.read_bytes().rstrip(b"\0")) - SEGMENT_HEADER_BYTES
    return start_lsn + -(-max(0, written) // RECORD_ALIGN_BYTES) * RECORD_ALIGN_BYTES


def contents(folder: Path) -> dict[str, bytes]:
    """Returns the contents of every file under a directory, by relative path."""
    return {str(path.relative_to(folder)): path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file()}
