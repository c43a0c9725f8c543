"""Identifies operating system errors that an administrator can fix, and builds messages that explain how.

These errors imply nothing about a file's contents. A member is not damaged or lost because a file belongs to another
user, a file system became read-only, or descriptors, memory or disk space ran out. An I/O error does not belong to this
group (D2).
"""

from __future__ import annotations

import errno
import os
import resource
import stat
from pathlib import Path

UNREACHABLE_ERRORS = frozenset(
    {
        *(errno.ESTALE, errno.ENODEV, errno.ENXIO, errno.ENOMEDIUM, errno.ESHUTDOWN, errno.ETIMEDOUT, errno.ENOTCONN),
        *(errno.ECONNRESET, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ENETUNREACH),
        *(errno.EAGAIN, errno.EBUSY, errno.EINTR, errno.ENOLCK),
    }
)
"""Errors that mean the storage is currently unreachable, such as a detached network disk. No data was read."""
REPAIRABLE_ERRORS = UNREACHABLE_ERRORS | {
    *(errno.EACCES, errno.EPERM, errno.EROFS),
    *(errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOSPC, errno.EDQUOT),
}


def is_repairable(error: OSError) -> bool:
    """Returns whether the error is caused by the host or its configuration, rather than by the stored data."""
    return error.errno in REPAIRABLE_ERRORS


def with_path(path: Path, error: OSError) -> OSError:
    """Returns the error with `path` as its file name if it has none, as after an operation on a descriptor."""
    return error if error.filename else OSError(error.errno, error.strerror or str(error), str(path))


def describe_error(error: OSError) -> str:
    """Returns a message that names the file, the problem and, if known, the remedy."""
    where = f" {error.filename}" if error.filename else " a file"
    reason = error.strerror or str(error)
    if error.errno in (errno.EACCES, errno.EPERM) and error.filename:
        return _not_permitted(Path(os.fsdecode(error.filename)), reason)
    if error.errno == errno.EROFS:
        return f"cannot write{where}: {reason}; mount it writable (after a disk error, check the disk first)"
    if error.errno == errno.EMFILE:
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        return (
            f"cannot open{where}: {reason}; this process is limited to {limit} open files: raise the limit (ulimit -n, "
            "LimitNOFILE)"
        )
    if error.errno == errno.ENFILE:
        return (
            f"cannot open{where}: {reason}; the host has run out of file descriptors: raise fs.file-max, or stop the "
            "processes that hold them"
        )
    if error.errno == errno.ENOMEM:
        return f"cannot use{where}: {reason}; give this process more memory, or more address space (ulimit -v)"
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"there is no space for{where}: {reason}; free space on its disk"
    if error.errno in UNREACHABLE_ERRORS:
        return f"cannot use{where}: {reason}; its storage is not responding: check the disk, the mount and the network"
    return f"cannot use{where}: {reason}"


def _not_permitted(path: Path, reason: str) -> str:
    place = blocking_path(path)
    runs_as = f"{os.geteuid()}:{os.getegid()}"
    try:
        found = place.stat()
    except OSError:
        return f"cannot use {place}: {reason}"
    owner = f"{found.st_uid}:{found.st_gid}"
    if has_access(place):
        return (
            f"cannot use {place}: {reason}, although its owner ({owner}) and mode permit access by this process, which "
            f"runs as {runs_as}: look for an immutable attribute (lsattr) or a security policy on the host"
        )
    return (
        f"cannot use {place}: {reason}; it belongs to {owner} with mode {found.st_mode & 0o7777:04o}, and this process "
        f"runs as {runs_as}: change its owner or mode, or run the process as its owner"
    )


def blocking_path(path: Path) -> Path:
    """Returns the path whose permissions block access to `path`.

    That is `path` itself or its innermost visible ancestor, or else the parent of that path.
    """
    visible = path
    while visible != visible.parent and not _is_visible(visible):
        visible = visible.parent
    return next((place for place in (visible, visible.parent) if not has_access(place)), visible)


def _is_visible(path: Path) -> bool:
    try:
        path.lstat()
    except OSError:
        return False
    return True


def has_access(path: Path) -> bool:
    """Returns whether this process may read and write a file, or list, create and delete files in a directory."""
    try:
        is_directory = stat.S_ISDIR(path.stat().st_mode)
    except OSError:
        return False
    return os.access(path, os.R_OK | os.W_OK | (os.X_OK if is_directory else 0))
