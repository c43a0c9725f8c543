"""The location and the header of the log buffer's file (docs/formats/adr-ring.md, rule D7)."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import struct
from dataclasses import dataclass
from pathlib import Path

from raftkv_node._engine import RingImage, crc32c
from raftkv_node.adr.errors import Newer
from raftkv_node.adr.files import ZERO_CHUNK_BYTES, Files, is_directory
from raftkv_node.adr.os_errors import with_path

HEADER_PAGE_BYTES = 4096
DATA_OFFSET_BYTES = 2 * HEADER_PAGE_BYTES
HEADER_COPIES = 2
#: Upper bound on the file size, far above any real size. A header that exceeds it is damaged, even if its checksum is
#: valid.
SIZE_LIMIT_BYTES = 1 << 30
#: Upper bound on LSNs, generations and sequence numbers. It ensures that adding a size cannot overflow 64 bits.
LSN_LIMIT = GENERATION_LIMIT = SEQUENCE_LIMIT = 1 << 62
RING_VERSION = 1
RING_SUFFIX = ".ring"
#: Appended to the name of a log buffer whose loss was accepted. The file is kept for inspection.
DAMAGED_SUFFIX = ".damaged"
#: Empty marker file that preserves the log buffers of a member whose disk is damaged.
KEEP_FILE = "keep"
#: Empty marker file next to the log buffers of a removed member. Its modification time starts their retention period.
REMOVED_FILE = "removed"

_MAGIC = b"RAFTKVRB"
#: magic, version, crc32c, sequence, cluster, member, number, ring uuid, disk uuid, size, generation, start and
#: reclaimed LSN, unsafe shutdowns (-1: not counted), clean, then level, boot id, host and file system as zero-padded
#: text.
_LAYOUT = struct.Struct("<8sIIQQQQ16s16sQQQQqQ16s40s256s128s")
_CRC_AT = 12
#: Indexes of the unsafe shutdown count and of the first text field, among the fields after the checksum.
_UNSAFE, _FIRST_TEXT = 10, 12


@dataclass(frozen=True, slots=True)
class RingHeader:
    """One of the two copies of the log buffer's header."""

    sequence: int
    cluster_id: int
    member_id: int
    number: int
    uuid: bytes
    disk_uuid: bytes
    size_bytes: int
    generation: int
    start_lsn: int
    reclaimed_lsn: int
    unsafe_shutdowns: int | None
    clean: bool
    level: str
    boot_id: str
    host: str
    file_system: str

    def encode(self) -> bytes:
        """Returns the encoded header, including its checksum."""
        packed = bytearray(
            _LAYOUT.pack(
                _MAGIC,
                RING_VERSION,
                0,
                self.sequence,
                self.cluster_id,
                self.member_id,
                self.number,
                self.uuid,
                self.disk_uuid,
                self.size_bytes,
                self.generation,
                self.start_lsn,
                self.reclaimed_lsn,
                -1 if self.unsafe_shutdowns is None else self.unsafe_shutdowns,
                int(self.clean),
                self.level.encode(),
                self.boot_id.encode(),
                self.host.encode(),
                self.file_system.encode(),
            )
        )
        struct.pack_into("<I", packed, _CRC_AT, crc32c(bytes(packed)))
        return bytes(packed)


def decode_header(data: bytes, path: object = "a log buffer") -> RingHeader | None:
    """Decodes a header that was read from `path`. Returns None if it is damaged or has impossible values.

    Raises `Newer` if the header is intact but has a newer version. Every version keeps the magic, the version and the
    checksum at the same offsets.
    """
    if len(data) < _LAYOUT.size:
        return None
    packed = bytearray(data[: _LAYOUT.size])
    (crc,) = struct.unpack_from("<I", packed, _CRC_AT)
    struct.pack_into("<I", packed, _CRC_AT, 0)
    if crc != crc32c(bytes(packed)):
        return None
    magic, version, _, *fields = _LAYOUT.unpack(packed)
    if magic != _MAGIC or version < 1:
        return None
    if version > RING_VERSION:
        raise Newer(path, f"version {version}")
    values = [
        field.rstrip(b"\0").decode(errors="replace") if position >= _FIRST_TEXT else field
        for position, field in enumerate(fields)
    ]
    found = RingHeader(*values)
    if not DATA_OFFSET_BYTES < found.size_bytes <= SIZE_LIMIT_BYTES or found.size_bytes % 64:
        return None
    if max(found.start_lsn, found.reclaimed_lsn) >= LSN_LIMIT:
        return None
    if found.generation >= GENERATION_LIMIT or found.sequence >= SEQUENCE_LIMIT:
        return None
    return dataclasses.replace(
        found, unsafe_shutdowns=None if fields[_UNSAFE] < 0 else fields[_UNSAFE], clean=bool(found.clean)
    )


@dataclass(frozen=True, slots=True)
class RingFile:
    """A log buffer file that was found, with its newest valid header (by sequence number) and its actual size."""

    path: Path
    header: RingHeader
    file_size_bytes: int

    def damage(self, size_bytes: int) -> str | None:
        """Returns a description of the problem if the header's or the file's size is not `size_bytes`, else None.

        `size_bytes` is the size recorded in the manifest. With any other size, records would be read from the wrong
        offsets.
        """
        if self.header.size_bytes != size_bytes:
            return f"its header records a size of {self.header.size_bytes} bytes, but the manifest records {size_bytes}"
        if self.file_size_bytes != size_bytes:
            return f"the file has {self.file_size_bytes} of {size_bytes} bytes"
        return None

    def load(self) -> RingImage:
        """Opens the file's data area for reading. Requires that `damage` returned None.

        Raises OSError if the file cannot be opened. An unreadable part is reported only when that part is accessed.
        The file is closed when the result is dropped, so do not keep it in a variable that a traceback could hold.
        """
        try:
            self.path.open("rb").close()  # The engine's errors have no errno, which selects the remedy.
            return RingImage.load(self.path, self.header.size_bytes - DATA_OFFSET_BYTES)
        except OSError as error:
            raise with_path(self.path, error) from error


def read_headers(path: Path) -> list[RingHeader]:
    """Returns the file's valid header copies, newest first. An unreadable copy is skipped.

    Raises `Newer` if a copy has a newer version.
    """
    found = []
    with path.open("rb", buffering=0) as file:
        for copy in range(HEADER_COPIES):
            with contextlib.suppress(OSError):
                header = decode_header(os.pread(file.fileno(), _LAYOUT.size, copy * HEADER_PAGE_BYTES), path)
                if header is not None:
                    found.append(header)
    return sorted(found, key=lambda header: -header.sequence)


def zero_records(files: Files, path: Path, size_bytes: int, start_lsn: int, end_lsn: int) -> None:
    """Durably overwrites an LSN range of a log buffer with zeros. Raises OSError.

    The manifest must durably say `clean`, and both header copies must have reclaimed the range (D9).
    """
    data_bytes = size_bytes - DATA_OFFSET_BYTES
    zeros = memoryview(bytes(min(data_bytes, ZERO_CHUNK_BYTES)))
    fd = files.open(path)
    try:
        lsn = max(start_lsn, end_lsn - data_bytes)
        while lsn < end_lsn:
            offset = lsn % data_bytes
            chunk = zeros[: min(end_lsn - lsn, data_bytes - offset)]
            files.pwrite(fd, chunk, DATA_OFFSET_BYTES + offset)
            lsn += len(chunk)
        files.fdatasync(fd)
    finally:
        files.close(fd)


def ring_directory(adr_path: Path, cluster_id: int, number: int) -> Path:
    """Returns the directory for a member's log buffers (D11).

    The path uses the Raft cluster ID, so that a re-created custom resource finds the same buffers.
    """
    return adr_path / f"{cluster_id:016x}" / str(number)


def ring_files(directory: Path) -> list[Path]:
    """Returns the paths of all log buffer files in a member's directory, valid or not."""
    return sorted(path for path in directory.iterdir() if path.suffix == RING_SUFFIX) if is_directory(directory) else []


def find_rings(directory: Path) -> list[RingFile]:
    """Returns the log buffers in a member's directory. Files without a valid header are skipped.

    Raises `Newer` if a header has a newer version.
    """
    observed = []
    for path in ring_files(directory):
        headers = read_headers(path)
        if headers:
            observed.append(RingFile(path, headers[0], path.stat().st_size))
    return observed


def is_blank(path: Path) -> bool:
    """Returns whether both header copies are all zeros, which means the member stopped while creating the file."""
    try:
        with path.open("rb") as file:
            return not any(file.read(DATA_OFFSET_BYTES))
    except OSError:
        return False
