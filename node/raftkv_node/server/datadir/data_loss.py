"""Handles a member that has lost acknowledged data: records the loss permanently, and explains how to recover.

The operator replaces a lost member, so under the operator the startup error adds no remedy to the log's own. A
standalone member may have no peer to be rebuilt from. Its error therefore says what is lost, and names
`--force-new-cluster` (force.py), which continues with the data on disk.
"""

from __future__ import annotations

import contextlib

from raftkv_node.adr.errors import REPLACE, LogError, Refusal, Refused
from raftkv_node.adr.files import Files
from raftkv_node.adr.loss import note_loss, noted_loss
from raftkv_node.adr.manifest import MANIFEST_FILE, ManifestInvalid, read_manifest
from raftkv_node.adr.ring_cleanup import keep_rings
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.configuration import Configuration
from raftkv_node.server.datadir.identity import FILE_NAME, Identity, IdentityError
from raftkv_node.store.backend import install
from raftkv_node.store.recovery import read_last_commit


def check(config: NodeConfig, identity: Identity) -> None:
    """Raises `Refused` (*proven lost*) if an earlier run recorded a loss, regardless of what has changed since."""
    reason = noted_loss(config.data_dir, identity.member_id) if identity.issued else None
    if reason is not None:
        finding = f"the log of this member is proven lost, as an earlier start has recorded ({reason})"
        raise explained(config, identity, Refused(Refusal.PROVEN_LOST, finding, remedy=REPLACE, disk_is_left=True))


def note(config: NodeConfig, identity: Identity, reason: str) -> None:
    """Records a proven loss before the process exits. Raises OSError if it cannot be recorded.

    Nothing is recorded if there is no manifest. A directory with only an identity file reveals the loss at every start,
    and earlier versions would report it as corrupt if it had one more file.
    """
    if (config.data_dir / MANIFEST_FILE).exists() and noted_loss(config.data_dir, identity.member_id) is None:
        note_loss(Files(), config.data_dir, identity.member_id, reason)


def keep_log_buffer(config: NodeConfig) -> None:
    """Marks this member's log buffer to be kept, even if it was drained, because the disk is damaged.

    Either the identity file or the manifest can identify the buffer's owner.
    """
    if config.adr_path is None:
        return
    owners = set()
    with contextlib.suppress(OSError, IdentityError):
        identity = Identity.decode((config.data_dir / FILE_NAME).read_bytes())
        owners.add((identity.cluster_id, identity.number))
    with contextlib.suppress(OSError, LogError, ManifestInvalid):
        manifest = read_manifest(config.data_dir)
        if manifest is not None:
            owners.add((int(manifest.cluster_id, 16), manifest.number))
    for owner in owners:
        with contextlib.suppress(OSError):
            keep_rings(Files(), config.adr_path, owner)


def explained(config: NodeConfig, identity: Identity, refused: Refused) -> Refused:
    """Returns `refused` with added information about what is lost and how to recover.

    For an operator-managed member it adds the disk's applied index and term, in case this disk is the only one left.
    """
    if not refused.disk_is_left and refused.kind != Refusal.MISMATCH:
        return refused
    backend = read_last_commit(config.data_dir / install.BACKEND)
    if identity.operated:
        if backend is None:
            return refused
        position = f"its disk has entry {backend.applied_index} of term {backend.applied_term}"
        finding, disk_is_left = f"{refused.finding} ({position})", refused.disk_is_left
        return Refused(refused.kind, finding, refused.row, refused.remedy, disk_is_left=disk_is_left)
    if not refused.disk_is_left:
        return refused
    configuration = backend.configuration if backend is not None and backend.configuration else identity.founding
    voters = Configuration.decode(configuration).voters if configuration else frozenset()
    index = backend.applied_index if backend is not None else 0
    if voters != {identity.member_id}:
        if refused.kind == Refusal.ABSENT:
            return refused
        remedy = f"{refused.remedy}; if the quorum is lost, --force-new-cluster re-creates the cluster from one member"
    elif refused.kind == Refusal.ABSENT:
        remedy = (
            "if the log buffer is lost, --force-new-cluster continues with the data on disk, "
            f"which is complete at least up to entry {index}"
        )
    else:
        remedy = (
            f"writes acknowledged after entry {index} may be lost, and no other member has them, because this is the "
            "cluster's only voter: --force-new-cluster continues with the data on disk"
        )
    return Refused(refused.kind, refused.finding, refused.row, remedy, disk_is_left=True)
