"""Keeps etcd from starting in a member's data directory.

etcd ignores RaftKV's files, and would serve an empty store next to them, for example after `kubeadm upgrade` without
`--patches`. It keeps its data in the subdirectory `member`, so a plain file of that name makes it exit.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from raftkv_node.adr.files import Files, replace_file

FILE_NAME: Final = "member"
_TEXT: Final = b"This is a RaftKV data directory. This file keeps etcd from starting here with an empty store.\n"


def create(data_dir: Path) -> None:
    """Creates the file unless it exists. Raises OSError if that fails, or if a directory has its name.

    The identity and the manifest must be durable, because earlier releases refuse an unknown file without them.
    """
    path = data_dir / FILE_NAME
    if path.is_dir():
        raise IsADirectoryError(errno.EISDIR, "it may hold etcd's data; move it elsewhere", str(path))
    if not path.exists() and not path.is_symlink():
        replace_file(Files(), path, _TEXT)
