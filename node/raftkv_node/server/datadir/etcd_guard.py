"""Keeps etcd from starting in a member's data directory.

etcd ignores RaftKV's files, and would serve an empty store next to them, for example after `kubeadm upgrade` without
`--patches`. It keeps its data in the subdirectory `member`, so a plain file of that name makes it exit. If `member` is
a directory, for example because `--wal-dir` is inside it, the plain file `member/snap` has the same effect.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from raftkv_node.adr.files import Files, replace_file

FILE_NAME: Final = "member"
_NESTED_FILE_NAME: Final = "snap"
_TEXT: Final = b"This is a RaftKV data directory. This file keeps etcd from starting here with an empty store.\n"


def is_etcd_data(entry: Path) -> bool:
    """Returns whether an entry of a data directory may hold etcd's database or log. It must then never be deleted."""
    return entry.name == FILE_NAME and bool(_etcd_paths(entry))


def _etcd_paths(member: Path) -> list[Path]:
    snapshots = member / _NESTED_FILE_NAME
    return [snapshots] if snapshots.is_dir() else sorted(member.glob("*/*.wal"))


def create(data_dir: Path) -> None:
    """Creates the file unless it exists. Raises OSError if that fails, or if `member` holds etcd's data.

    The identity and the manifest must be durable, because earlier releases refuse an unknown file without them.
    """
    path = data_dir / FILE_NAME
    if path.is_dir():
        if found := _etcd_paths(path):
            raise FileExistsError(errno.EEXIST, "it may hold etcd's data; move etcd's files elsewhere", str(found[0]))
        path /= _NESTED_FILE_NAME
    if not path.exists() and not path.is_symlink():
        replace_file(Files(), path, _TEXT)
