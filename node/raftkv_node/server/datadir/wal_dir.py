"""Decides where the log's segments are stored when ``--wal-dir`` is set.

Releases up to 0.2.0 ignore ``ETCD_WAL_DIR`` and always use ``wal`` in the data directory. Two rules keep an upgrade and
a rollback safe. A log that already exists there is never moved. For a new log, ``wal`` becomes a symbolic link to the
directory, through which those releases and ``raftkv adr`` find the segments.
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from raftkv_node.adr.files import Files, make_directory
from raftkv_node.adr.options import SEGMENT_DIRECTORY, is_unrelated
from raftkv_node.adr.segments import has_segments
from raftkv_node.config.loading import Settings
from raftkv_node.config.node_config import NodeConfig


def resolve(settings: Settings, config: NodeConfig) -> NodeConfig:
    """Return the configuration with `adr_drain_dir` set to ``--wal-dir``, or record why the setting has no effect."""
    wal_dir, default = config.wal_dir, config.data_dir / SEGMENT_DIRECTORY
    if wal_dir is None:
        return config
    if config.adr_drain_dir is not None:
        reason = "--adr-drain-dir takes precedence."
    elif has_segments(default) and not _same_path(default, wal_dir):
        reason = f"The existing log stays in {default}. To relocate it, stop the member and move the files."
    else:
        return replace(config, adr_drain_dir=wal_dir)
    settings.ignore("wal-dir", reason)
    return replace(config, wal_dir=None)


def create(config: NodeConfig) -> None:
    """Create the directory and the link to it. Requires a configuration from `resolve`. Raises OSError."""
    if config.wal_dir is not None:
        create_linked(config.data_dir, config.wal_dir)


def create_linked(data_dir: Path, wal_dir: Path) -> None:
    """Create `wal_dir`, and link to it unless ``wal`` in the data directory holds files. Raises OSError."""
    link = data_dir / SEGMENT_DIRECTORY
    for directory in reversed([path for path in (wal_dir, *wal_dir.parents) if not path.is_dir()]):
        make_directory(Files(), directory)
    if _same_path(link, wal_dir) or _same_path(link, wal_dir.parent):
        return
    if link.is_symlink():
        link.unlink()
    elif link.exists():
        if os.path.ismount(link) or any(link.iterdir()):
            return
        link.rmdir()
    link.symlink_to(wal_dir.absolute())


def configured_entries(config: NodeConfig) -> frozenset[str]:
    """Names in the data directory that exist only because of ``--wal-dir``, ``--log-outputs`` and the audit log.

    They are no sign of an earlier member. A ``--wal-dir`` that holds files is not included.
    """
    names = {path.name for path in (*config.log_files, *config.audit_files) if _same_path(path.parent, config.data_dir)}
    wal_dir = config.wal_dir
    if wal_dir is not None:
        if _same_path(wal_dir.parent, config.data_dir) and _is_empty(wal_dir):
            names.add(wal_dir.name)
        if (config.data_dir / SEGMENT_DIRECTORY).is_symlink() and not has_segments(wal_dir):
            names.add(SEGMENT_DIRECTORY)
    return frozenset(names)


def _same_path(path: Path, other: Path) -> bool:
    return os.path.realpath(path) == os.path.realpath(other)


def _is_empty(directory: Path) -> bool:
    return directory.is_dir() and all(is_unrelated(entry.name) for entry in directory.iterdir())
