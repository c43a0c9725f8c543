"""Keeps etcd from starting in a member's data directory, and detects a restore that replaced only `member`.

etcd ignores RaftKV's files, and would serve an empty store next to them, for example after `kubeadm upgrade` without
`--patches`. It keeps its data in the subdirectory `member`, so a plain file of that name makes it exit. If `member` is
a directory, for example because `--wal-dir` is inside it, the plain file `member/snap` has the same effect.

Runbooks for etcd restore a snapshot elsewhere and move the resulting `member` into the data directory. A member would
ignore it and serve its old data. Each start therefore compares a fingerprint of `member` with the one in the file
`member.seen`. Both files have checksums, so that damage to them is never mistaken for a restore.

Other runbooks wipe a member by deleting `member`. `member.seen` therefore also records that the guard file is durable,
and a standalone member then refuses to start without it. Releases before 0.8.0 advise moving the file away, and drop
the record at their start.
"""

from __future__ import annotations

import errno
import hashlib
import os
import zlib
from pathlib import Path
from typing import Final

from raftkv_node.adr.files import Files, replace_file
from raftkv_node.server.datadir.identity import FILE_NAME as IDENTITY_FILE_NAME
from raftkv_node.server.datadir.identity import ForeignDirectory, Identity

FILE_NAME: Final = "member"
SEEN_FILE_NAME: Final = "member.seen"
_NESTED_FILE_NAME: Final = "snap"
_TEXT: Final = b"This is a RaftKV data directory. This file keeps etcd from starting here with an empty store.\n"
_ANONYMOUS: Final = b"anonymous"
"""The fingerprint of a guard file that 0.4.0 wrote, which names no disk."""
_DISK: Final = b"disk "
_WRITTEN: Final = b" written"
"""Follows the fingerprint in `member.seen` if the guard file was durable by then."""
_MAX_READ_BYTES: Final = 1 << 20


def is_etcd_data(entry: Path) -> bool:
    """Returns whether an entry of a data directory may hold etcd's database or log. It must then never be deleted."""
    return entry.name == FILE_NAME and bool(_etcd_paths(entry))


def _etcd_paths(member: Path) -> list[Path]:
    snapshots = member / _NESTED_FILE_NAME
    return [snapshots] if snapshots.is_dir() else sorted(member.glob("*/*.wal"))


def is_missing(data_dir: Path) -> bool:
    """Returns whether nothing is at the guard file's path, and `member` does not hold etcd's data either."""
    return not (os.path.lexists(_guard_path(data_dir)) or _fingerprint(data_dir))


def check(data_dir: Path, identity: Identity) -> None:
    """Raises `ForeignDirectory` if `member` was deleted, or replaced with the result of a restore. Writes nothing."""
    member, seen_path = data_dir / FILE_NAME, data_dir / SEEN_FILE_NAME
    found, record = _fingerprint(data_dir), _decode(_read(seen_path))
    seen = record.removesuffix(_WRITTEN)
    if record.endswith(_WRITTEN) and not identity.operated and is_missing(data_dir):
        raise ForeignDirectory(
            f"{_guard_path(data_dir)} was deleted or moved, but RaftKV does not keep its data there and would serve "
            f"the old data (nothing was changed). To wipe this member, move all of {data_dir} aside, and also its log "
            f"buffer and the contents of its --wal-dir if it has them. To keep the data, delete {seen_path}"
        )
    if found in (b"", seen, _own_fingerprint(identity)):
        return
    if not seen and not found.startswith(_DISK):
        return  # An earlier release has started with this `member`.
    raise ForeignDirectory(
        f"{member} was replaced, but RaftKV does not keep its data there and would serve the old data "
        f"(nothing was changed). To restore a snapshot, move all of {data_dir} aside on every member, and run "
        f"`raftkv snapshot restore` with --data-dir={data_dir}. To keep the old data, undo the replacement, or move "
        f"{member} out of the data directory and delete {seen_path}"
    )


def create(data_dir: Path) -> None:
    """Creates the guard file, and records what `member` is. Raises OSError if that fails, or if it holds etcd's data.

    The identity and the manifest must be durable, because earlier releases refuse an unknown file without them.
    """
    identity = Identity.decode((data_dir / IDENTITY_FILE_NAME).read_bytes())
    path, own = _guard_path(data_dir), _own_fingerprint(identity)
    etcd_paths = _etcd_paths(data_dir / FILE_NAME)
    if not etcd_paths and not path.is_symlink() and (not path.exists() or _read(path).startswith(_TEXT)):
        _write(path, _TEXT + _encode(own))
    found = _fingerprint(data_dir)
    is_written = found == own and not identity.operated
    record = _encode(own + _WRITTEN if is_written else found or own)
    if is_written and _read(data_dir / SEEN_FILE_NAME) != record:
        Files().sync_folder(path.parent)  # An earlier process may have been killed right after it renamed the file.
    _write(data_dir / SEEN_FILE_NAME, record)
    if etcd_paths:
        raise FileExistsError(errno.EEXIST, "it may hold etcd's data; move etcd's files elsewhere", str(etcd_paths[0]))


def _guard_path(data_dir: Path) -> Path:
    path = data_dir / FILE_NAME
    return path / _NESTED_FILE_NAME if path.is_dir() else path


def _own_fingerprint(identity: Identity) -> bytes:
    return _DISK + identity.disk_uuid.hex().encode()


def _fingerprint(data_dir: Path) -> bytes:
    """Identifies `member` by its content, so that a copied data directory still starts. Empty if it is unrecognized."""
    path = _guard_path(data_dir)
    if path.parent != data_dir and not os.access(path.parent, os.R_OK | os.X_OK):
        return b"unreadable"  # For example, root has run `etcdutl snapshot restore`.
    if _etcd_paths(data_dir / FILE_NAME):
        return b"etcd " + hashlib.sha256(_read(path / "db")).hexdigest().encode()
    if path.exists() and not os.access(path, os.R_OK):
        return b"unreadable"
    content = _read(path)
    return _ANONYMOUS if content == _TEXT else _decode(content.removeprefix(_TEXT))


def _encode(fingerprint: bytes) -> bytes:
    return b"%s %08x\n" % (fingerprint, zlib.crc32(fingerprint))


def _decode(line: bytes) -> bytes:
    fingerprint = line.rpartition(b" ")[0]
    return fingerprint if _encode(fingerprint) == line else b""


def _read(path: Path) -> bytes:
    """Returns the beginning of a file, or nothing if the file is missing or unreadable."""
    try:
        with path.open("rb") as file:
            return file.read(_MAX_READ_BYTES)
    except OSError:
        return b""


def _write(path: Path, content: bytes) -> None:
    if _read(path) != content:
        replace_file(Files(), path, content)
