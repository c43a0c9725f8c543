"""The backend's format: its versions, tables and metadata keys (`docs/formats/backend.md`)."""

from __future__ import annotations

import struct
from pathlib import Path

from raftkv_node.store.errors import StoreCorrupt, StoreNewer

FIRST_VERSION = 1
SECOND_VERSION = 2
"""The format version of a backend that has ever held leases, users, roles or similar state. Release 0.1.0 would
silently ignore that state, so this version makes it refuse the backend. All other backends stay at `FIRST_VERSION`,
which allows an upgrade to be rolled back."""
QUOTAS_VERSION = 3
"""The format version of a backend that has ever held quotas, which release 0.2.0 would silently ignore."""
CHECKSUMS_VERSION = 4
"""The format version of a backend with stored checksums, which release 0.3.0 would not update."""
FORMAT_VERSION = CHECKSUMS_VERSION
"""The newest format version that this release can read."""
LMDB_LIB_VERSION = 0
"""Selects LMDB 0.9 for a new file. `LMDB_DEFAULT_LIB_VERSION` could otherwise select the incompatible format of 1.0."""
DATA_FILE = "data.mdb"

REVISIONS_TABLE = b"revisions"
META_TABLE = b"meta"
CHECKSUMS_TABLE = b"checksums"
ITEM_TABLES = (META_TABLE, b"members", b"leases", b"accounts")
"""The tables whose contents change in place."""
DATA_TABLES = (REVISIONS_TABLE, *ITEM_TABLES)
TABLES = (*DATA_TABLES, CHECKSUMS_TABLE)
"""The named LMDB databases that every backend has."""

AFTER_LAST_ID = b"\xff" * 13
ROOT_KEY = b"\0"
ROOT = struct.Struct(">4s5Q")
"""The root of the checksums: the encoded format version, and the sum of each of `DATA_TABLES`."""

VERSION_KEY = b"version"
APPLIED_KEY = b"applied"
CONFIGURATION_KEY = b"configuration"
ALARMS_KEY = b"alarms"
FOLLOWING_KEY = b"following"
QUOTAS_KEY = b"quotas"
REVISION_KEY = b"revision"
SNAPSHOT_KEY = b"snapshot"
"""The key of the snapshot's index and term (encoded as `APPLIED`), in a backend that was created from a snapshot."""

APPLIED = struct.Struct(">QQ")
REVISIONS = struct.Struct(">qq")
VERSION = struct.Struct(">I")
MEMBER_ID = struct.Struct(">Q")


def check_version(directory: Path, found: bytes) -> int:
    """Decodes and returns a backend's stored format version.

    Raises `StoreNewer` if the version is too new, and `StoreCorrupt` if it is invalid.
    """
    version = VERSION.unpack(found)[0] if len(found) == VERSION.size else 0
    if version > FORMAT_VERSION:
        raise StoreNewer(f"the backend in {directory}", f"format version {version}")
    if version < FIRST_VERSION:
        raise StoreCorrupt(f"the backend in {directory} has an invalid format version")
    return int(version)
