"""Implements `--force-new-cluster`, the manual recovery from a lost quorum (M6, D12).

One member's data becomes a new cluster with a single voter. Entries that only other members had are lost. The first run
therefore only reports what may be lost, and changes nothing. The second run must name the cluster whose loss is
accepted.

The new cluster has a **new cluster ID and member ID**, and all old IDs are in its removed set. With the old IDs,
members that were believed lost could return as members of two clusters at once. They would vote, acknowledge and lead
in one history while this member continues another. With new IDs, they are rejected.

Each step is durable before the next begins:

1. The identity file records the new IDs, which are generated once (``forcing``). From then on, every start finishes the
   procedure before it does anything else with the disk, with or without the flags.
2. The backend applies the whole log, and gets a higher revision and a configuration with only the new member, as in
   `recreate.py`. The log restarts after that index and is closed cleanly, so the log buffer is no longer needed.
3. The segments and then the manifest get the new IDs (`adr/adopt.py`).
4. The identity file switches to the new member, and ``forcing`` is cleared.
5. The old member's log buffers, its record of other members' log generations and any recorded loss are deleted. A log
   buffer that was damaged or unreliable is renamed in step 2, and is kept.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from types import MappingProxyType

from raftkv_node.adr.adopt import adopt_log, adoption_begun
from raftkv_node.adr.errors import LogError, Refused
from raftkv_node.adr.files import Files
from raftkv_node.adr.log import Log
from raftkv_node.adr.loss import LOSS_FILE, noted_loss
from raftkv_node.adr.ring_directories import leave_rings
from raftkv_node.adr.ring_file import DAMAGED_SUFFIX
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.configuration import Configuration
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.datadir.damage import read_marker
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.member.storage import log_options, resolve_snapshot_install
from raftkv_node.server.peers import generations
from raftkv_node.server.recovery.recreate import configurations, rewrite_state
from raftkv_node.store.backend import install
from raftkv_node.store.store import Store


class ForceError(LogError):
    """Raised when `--force-new-cluster` is not carried out. The message states the remedy."""

    exit_code = EXIT_USAGE


@dataclass(frozen=True, slots=True)
class LossEstimate:
    """The state of this member's data, and what is known to be missing from it."""

    last_index: int
    last_term: int
    commit: int
    applied: int
    configuration: Configuration
    durability: str
    lost_log_buffer: str = ""
    """Reason why the log buffer cannot be used. Empty if it is usable."""
    noted_loss: str = ""
    """Description of a loss that this member recorded earlier (see `data_loss.py`). Empty if there is none."""

    def report(self, identity: Identity) -> str:
        """Returns a description of the possible data loss, for the administrator who has to accept it."""
        own = identity.member_id
        others = sorted(self.configuration.voters - {own}) or sorted(self.configuration.ids - {own})
        shown = ", ".join(f"{member:x}" for member in others)
        scope = "on other members after this member's" if others else "after the"
        lines = [
            f"Member {own:x} of cluster {identity.cluster_id:x} will become a new single-member cluster.",
            "What may be lost:",
            f"  entries {scope} last entry, index {self.last_index} of term {self.last_term}",
            f"  known to be committed here: index {self.commit}; applied: index {self.applied}",
        ]
        later = self.last_index - self.commit
        if later > 0:
            lines.append(f"  {later} later entries may never have been acknowledged; they will count as committed")
        if others:
            lines.append(f"  members that may have acknowledged more: {shown}")
        lines.append(f"  durability of this member: {self.durability}")
        if self.lost_log_buffer:
            lines.append(f"  entries that were only in its log buffer: {self.lost_log_buffer}")
            lines.append(f"  (the log buffer's file, if there is one, is kept with the suffix {DAMAGED_SUFFIX})")
        if self.noted_loss:
            lines.append(f"  data loss that was recorded earlier: {self.noted_loss}")
        if others:
            lines.append("The other members must never be started again: they would continue as the old cluster.")
        return "\n".join(lines)


def is_due(config: NodeConfig, identity: Identity) -> bool:
    """Returns True if `force` must run before the member starts: the flag is set, or an earlier run was interrupted."""
    return config.force_new_cluster or identity.forcing is not None


def force(config: NodeConfig, identity: Identity, report: Callable[[str], None]) -> Identity:
    """Reports what may be lost and, once the loss is accepted, creates the new cluster.

    Returns the identity to start with. Raises :class:`ForceError` if nothing was changed, and propagates the log's
    errors.
    """
    if identity.forcing is None:
        if not identity.issued:
            raise ForceError("--force-new-cluster: there is no member in the data directory")
        if identity.operated:
            raise ForceError("--force-new-cluster is only for standalone members; the operator manages this member")
        accepted = config.force_new_cluster_accept_loss
        if identity.forced_from and accepted in ("", f"{identity.forced_from:x}"):
            report(
                f"--force-new-cluster has already run: cluster {identity.forced_from:x} is now "
                f"{identity.cluster_id:x}; remove the flags. To recover from another loss, stop this member and set "
                f"--force-new-cluster-accept-loss={identity.cluster_id:x}"
            )
            return identity
        identity = _accept(config, identity, accepted, report)
    return finish(config, identity)


def _accept(config: NodeConfig, identity: Identity, accepted: str, report: Callable[[str], None]) -> Identity:
    if (marker := read_marker(config.data_dir)) is not None:
        raise ForceError(f"--force-new-cluster: {marker.reason}; use another member, or restore a backup")
    lost = noted_loss(config.data_dir, identity.member_id) or ""
    estimate = replace(estimate_loss(config, identity), noted_loss=lost)
    own = f"{identity.cluster_id:x}"
    can_start = not (estimate.lost_log_buffer or lost or identity.is_removed)
    if estimate.configuration.voters == {identity.member_id} and can_start and accepted != own:
        raise ForceError(
            "--force-new-cluster: this member is already the only voter; start it without the flag. If its disk was "
            f"restored from a copy, add --force-new-cluster-accept-loss={own} instead, so that no revision is reused"
        )
    report(estimate.report(identity))
    if not accepted:
        raise ForceError(f"nothing was changed; to accept this loss, add --force-new-cluster-accept-loss={own}")
    if accepted != own:
        raise ForceError(f"nothing was changed: --force-new-cluster-accept-loss names {accepted}, not cluster {own}")
    decided = replace(identity, forcing=new_ids(identity))
    identities.save(config.data_dir, decided)
    return decided


def new_ids(_old: Identity) -> tuple[int, int]:
    """Returns a new random cluster ID and member ID."""
    return secrets.randbits(63) | 1 << 63, secrets.randbits(63) | 1 << 63


def estimate_loss(config: NodeConfig, identity: Identity) -> LossEstimate:
    """Inspects the member's log and store.

    A usable log is opened as in a normal start. A log whose buffer is lost is left unchanged.
    """
    bootstrap = Configuration.decode(identity.founding) if identity.founding else Configuration()
    with contextlib.ExitStack() as stack:
        try:
            log, recovered = Log.open(log_options(config, identity))
        except Refused as refused:
            if not refused.disk_is_left:
                raise
            # It is not yet known whether a snapshot was being installed, so the backend's state is a lower bound. The
            # exception is a missing backend. A snapshot is then partly moved into place, and the move must be finished
            # or the store would appear empty.
            install.finish_interrupted_swap(Files(), config.data_dir)
            store = stack.enter_context(_opened_store(config, identity))
            known = Configuration.decode(store.configuration) if store.configuration else bootstrap
            applied = store.applied_index
            return LossEstimate(applied, store.applied_term, applied, applied, known, "-", refused.finding)
        stack.callback(log.close)
        resolve_snapshot_install(Files(), config.data_dir, recovered)
        store = stack.enter_context(_opened_store(config, identity))
        found = configurations(recovered, log, store, bootstrap)
        return LossEstimate(
            recovered.last_index,
            recovered.last_term,
            max(recovered.hard_state.commit, store.applied_index),
            store.applied_index,
            found[-1],
            f"{log.level} ({log.medium})",
        )


@contextlib.contextmanager
def _opened_store(config: NodeConfig, identity: Identity) -> Iterator[Store]:
    store = Store.open(
        config.data_dir / install.BACKEND,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        quota_backend_bytes=config.quota_backend_bytes,
    )
    try:
        yield store
    finally:
        store.close(commit=False)


def finish(config: NodeConfig, identity: Identity) -> Identity:
    """Runs steps 2 to 5 of the module's procedure, resuming an interrupted run. Returns the new identity."""
    assert identity.forcing is not None
    cluster, member = identity.forcing
    new = replace(
        identity,
        cluster_id=cluster,
        member_id=member,
        founding=b"",
        peers=(),
        bindings=MappingProxyType({}),
        forcing=None,
        forced_from=identity.cluster_id,
    )
    old_options, new_options = log_options(config, identity), log_options(config, new)
    if not adoption_begun(old_options, new_options.identity):
        rewrite_state(config, identity, new, replace(old_options, accept_loss=True))
    adopt_log(old_options, new_options.identity)
    identities.save(config.data_dir, new)
    for name in (generations.FILE_NAME, LOSS_FILE):
        (config.data_dir / name).unlink(missing_ok=True)
    if config.adr_path is not None:
        with contextlib.suppress(OSError):
            leave_rings(Files(), config.adr_path, (identity.cluster_id, identity.number))
    return new
