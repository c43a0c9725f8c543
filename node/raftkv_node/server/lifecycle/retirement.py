"""Deletes the data of a member that was removed from its cluster (M10)."""

from __future__ import annotations

import shutil
from dataclasses import replace

from raftkv_node.adr.directory_guard import DirectoryGone
from raftkv_node.adr.environment import Environment
from raftkv_node.adr.files import Files
from raftkv_node.adr.options import SEGMENT_DIRECTORY, is_unrelated
from raftkv_node.adr.ring_directories import wipe as wipe_log
from raftkv_node.adr.ring_directories import wipe_rings
from raftkv_node.adr.ring_file import ring_directory
from raftkv_node.adr.volume import BALLAST_FILE
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.datadir import etcd_guard
from raftkv_node.server.datadir.identity import (
    FILE_NAME,
    Identity,
    save,
)
from raftkv_node.server.node.node import Node
from raftkv_node.server.runtime.log import Logger


def retire(node: Node, identity: Identity, logger: Logger) -> None:
    """Durably records the retirement, then wipes the member's data (M10). The next start finishes an interrupted
    wipe."""
    try:
        save(node.config.data_dir, replace(identity, retired=True))
    except DirectoryGone as error:  # The path may now hold other data, and no later start knows the log buffer (D32).
        if node.member is not None:
            node.member.close()
        if (adr_path := node.config.adr_path) is not None:
            wipe_rings(Files(), [ring_directory(adr_path, identity.cluster_id, identity.number)], identity.cluster_id)
        logger.warn("this member is retired, and only its log buffer is deleted", reason=str(error))
        return
    if node.member is not None:
        node.member.store.close(commit=False)
        node.member.log.retire()
    wipe(node.config, identity)
    logger.info("this member is retired and its data is deleted")


def wipe(config: NodeConfig, identity: Identity) -> None:
    """Deletes this member's log buffers, its segments and the contents of the data directory, the identity file last.

    etcd's data is kept.
    """
    directory = config.data_dir
    if identity.issued:
        segments = config.adr_drain_dir if config.adr_drain_dir is not None else directory / SEGMENT_DIRECTORY
        (segments / BALLAST_FILE).unlink(missing_ok=True)
        wipe_log(Files(), directory, segments, config.adr_path, (identity.cluster_id, identity.number), Environment())
    for entry in directory.iterdir():
        if entry.name == FILE_NAME or is_unrelated(entry.name) or etcd_guard.is_etcd_data(entry):
            continue
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry, ignore_errors=True)
        else:
            entry.unlink(missing_ok=True)
    (directory / FILE_NAME).unlink(missing_ok=True)
