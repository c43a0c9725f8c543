"""The manifest: a small file on disk that links the log buffer, segments and backend (docs/formats/manifest.md)."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

import raftkv_node
from raftkv_node._engine import crc32c
from raftkv_node.adr.files import Files, check_format, read_document, write_document
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, GENERATION_LIMIT, LSN_LIMIT, SIZE_LIMIT_BYTES

MANIFEST_FILE = "manifest.json"
MANIFEST_FORMAT = 1
#: The format of a manifest whose log buffer is in use on a local disk. Releases that lack this medium refuse it.
LOCAL_DISK_FORMAT = 2
LOCAL_DISK_RELEASE = "0.3.0"
_LSN_ALIGN_BYTES = 64
_WORD_LIMIT = 1 << 64


class State(StrEnum):
    #: A new generation is being created and has no records yet.
    PREPARED = "prepared"
    #: The generation is or was in use. The log buffer and the disk are both required.
    DIRTY = "dirty"
    #: The entire log is on disk. The log buffer is not required.
    CLEAN = "clean"


class Mode(StrEnum):
    RING = "ring"
    DISK = "disk"


class ManifestInvalid(Exception):
    """The manifest exists but is damaged."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """The contents of the manifest file.

    IDs, UUIDs and secrets are hexadecimal strings. All records below `drained_lsn` are in synced segments.
    """

    state: State
    mode: Mode
    generation: int
    ring_uuid: str
    ring_file: str
    ring_size_bytes: int
    secret: str
    drained_lsn: int
    level: str
    host: str
    boot_id: str
    file_system: str
    #: None if the platform does not count unsafe shutdowns.
    unsafe_shutdowns: int | None
    cluster_id: str
    member_id: str
    number: int
    disk_uuid: str
    nonce: str
    namespace: str
    cluster_name: str
    #: Directory that holds the log buffer. Empty in disk mode.
    adr_path: str
    #: Directories that may still hold log buffers of older generations, each with the identity of its file system.
    old_places: tuple[tuple[str, str], ...] = ()
    #: Whether the log buffer is on a local disk. It is stored only in the state `dirty`.
    local_disk: bool = False

    @property
    def seed(self) -> int:
        return seed_of(bytes.fromhex(self.secret))

    def replace(self, **changes: Any) -> Manifest:
        return dataclasses.replace(self, **changes)


def seed_of(secret: bytes) -> int:
    """Returns the initial checksum value for the records of the generation that has this secret."""
    return crc32c(secret)


def write_manifest(files: Files, directory: Path, manifest: Manifest) -> None:
    """Replaces the manifest, atomically and durably.

    Unless a buffer on a local disk is in use, the manifest has exactly the fields that every earlier release reads.
    """
    document = {"format": MANIFEST_FORMAT, **dataclasses.asdict(manifest)}
    if manifest.local_disk and manifest.state == State.DIRTY:
        document.update(format=LOCAL_DISK_FORMAT, release=raftkv_node.__version__, oldest_release=LOCAL_DISK_RELEASE)
    else:
        del document["local_disk"]
    write_document(files, directory / MANIFEST_FILE, document)


def read_manifest(directory: Path) -> Manifest | None:
    """Returns the manifest of the data directory `directory`, or None if it has none.

    Raises `ManifestInvalid` if the manifest is damaged, and `Newer` if a newer release wrote it.
    """
    path = directory / MANIFEST_FILE
    try:
        document = read_document(path)
        if document is None:
            return None
        check_format(path, document, LOCAL_DISK_FORMAT)
        document["old_places"] = tuple((str(path), str(system)) for path, system in document.get("old_places", ()))
        manifest = Manifest(**{name: document[name] for name in Manifest.__slots__ if name in document})
        manifest = manifest.replace(state=State(manifest.state), mode=Mode(manifest.mode))
        _check(manifest)
        return manifest
    except (ValueError, TypeError, RecursionError) as error:
        raise ManifestInvalid(str(error)) from error


def _check(manifest: Manifest) -> None:
    """Raises ValueError or TypeError if a field has an impossible value, which a valid checksum does not rule out."""
    for name in ("ring_uuid", "secret", "disk_uuid", "nonce"):
        bytes.fromhex(getattr(manifest, name))
    for name in ("cluster_id", "member_id"):
        _within(name, int(getattr(manifest, name), 16), 0, _WORD_LIMIT)
    for name in ("level", "host", "boot_id", "file_system", "namespace", "cluster_name", "adr_path", "ring_file"):
        if not isinstance(getattr(manifest, name), str):
            raise TypeError(f"{name} is not a string")
    if not isinstance(manifest.local_disk, bool):
        raise TypeError("local_disk is not a boolean")
    _within("generation", manifest.generation, 0, GENERATION_LIMIT)
    _within("number", manifest.number, 0, _WORD_LIMIT)
    _within("drained_lsn", manifest.drained_lsn, 0, LSN_LIMIT)
    if manifest.drained_lsn % _LSN_ALIGN_BYTES:
        raise ValueError(f"drained_lsn {manifest.drained_lsn} is not a multiple of {_LSN_ALIGN_BYTES}")
    if manifest.unsafe_shutdowns is not None:
        _within("unsafe_shutdowns", manifest.unsafe_shutdowns, 0, _WORD_LIMIT // 2)
    low = DATA_OFFSET_BYTES + 1 if manifest.mode == Mode.RING else 0
    _within("ring_size_bytes", manifest.ring_size_bytes, low, SIZE_LIMIT_BYTES + 1)


def _within(name: str, value: object, low: int, end: int) -> None:
    if not isinstance(value, int):
        raise TypeError(f"{name} is not an integer")
    if not low <= value < end:
        raise ValueError(f"{name} is {value}, but must be from {low} to {end - 1}")
