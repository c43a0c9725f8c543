"""Detects data from a newer release in the log and the store, before anything on disk is changed.

Each file's format is checked when the file is read, and the `feature-level` file is read first (L6). That is not
enough, for two reasons. The store is opened after the log, and opening the log changes the disk. Also, only the server
can interpret the settings in the configuration.
"""

from __future__ import annotations

from pathlib import Path

from google.protobuf.message import DecodeError

from raftkv_node.adr.errors import REPLACE, Newer, Refusal, Refused
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.errors import ConfigurationError, ConfigurationTooNew
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.store.backend import install
from raftkv_node.store.recovery import read_last_commit

_SUBJECT = "the cluster's configuration"


def check_store(data_dir: Path) -> None:
    """Raises `Newer` if the backend, or a snapshot that will replace it, has a later format or feature level."""
    for name in (install.BACKEND, install.COMPLETE):
        backend = read_last_commit(data_dir / name)
        if backend is not None and backend.configuration:
            check_configuration(backend.configuration)


def check_configuration(encoded: bytes) -> None:
    """Checks that this release can use an encoded configuration.

    Raises `Newer` if its format or feature level is not supported, and `Refused` (*corrupt*) if it cannot be decoded.
    """
    try:
        settings = admin_pb2.Settings.FromString(Configuration.decode(encoded).settings)
    except ConfigurationTooNew as error:
        raise Newer(_SUBJECT, str(error)) from error
    except (ConfigurationError, DecodeError) as error:
        raise Refused(Refusal.CORRUPT, f"{_SUBJECT} cannot be read: {error}", remedy=REPLACE) from error
    if settings.feature_level > FEATURE_LEVEL:
        raise Newer(_SUBJECT, f"feature level {settings.feature_level}")
