"""The handshake of a member in repair mode, which has a log but no Raft core.

Peers are checked as in `peers/admission.py` (M4, M5). The member confirms no log generations, so it counts as down for
every decision of its peers.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.adr.open_state import Recovered
from raftkv_node.raft.configuration import Configuration
from raftkv_node.releases import FEATURE_LEVEL, ReleaseInfo
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.membership.members import bindings
from raftkv_node.server.peers.generations import GenerationId, GenerationReport
from raftkv_node.server.peers.hello import (
    REMOVED,
    Hello,
    HelloKind,
    HelloValidator,
    is_outdated_disk,
    with_fragment,
)
from raftkv_node.server.runtime.versions import RAFTKV_VERSION


class RepairHandshake:
    """Implements `Handshake` from the log's last configuration, which may not be committed."""

    def __init__(
        self,
        data_dir: Path,
        identity: identities.Identity,
        recovered: Recovered,
        configuration: Configuration,
        generations: Mapping[int, GenerationId],
    ) -> None:
        self._data_dir = data_dir
        self._identity = identity
        self._recovered = recovered
        self._leaving = configuration.removed
        disks = {**identity.bindings, **bindings(configuration)}
        self._validator = HelloValidator(identity.cluster_id, identity.member_id, (), disks, generations)
        self.is_removed = False

    def hello(self, to_id: int) -> Hello:
        identity, recovered = self._identity, self._recovered
        return Hello(
            HelloKind.MEMBER,
            identity.cluster_id,
            identity.member_id,
            to_id,
            identity.disk_uuid,
            recovered.generation,
            int.from_bytes(recovered.nonce[:8], "little"),
            with_fragment(identity.peer_url, ReleaseInfo(RAFTKV_VERSION, FEATURE_LEVEL)),
            recovered.hard_state.term,
            recovered.last_index,
        )

    def is_newcomer(self, hello: Hello) -> bool:
        return hello.is_newcomer(self._identity.cluster_id, self._validator.generations)

    def refusal(self, hello: Hello) -> str | None:
        reason = self._validator.refusal(hello)
        if reason is None and hello.from_id in self._leaving:  # The usual text would stop the peer permanently.
            reason = f"member {hello.from_id:x} is not in the configuration of this member, which is in repair mode"
        return reason

    def rejected(self, by: int, reason: str) -> None:
        if is_outdated_disk(reason):
            identities.save(self._data_dir, replace(self._identity, disowned=True))
            raise Refused(Refusal.MISMATCH, f"{identities.STALE_DISK_MESSAGE} (member {by:x} reports: {reason})")
        if REMOVED in reason and not self.is_removed:
            self.is_removed, self._identity = True, self._identity.with_removal()
            with suppress(OSError):  # The repair of a member with a full volume must continue.
                identities.save(self._data_dir, self._identity)

    def encode_generations(self) -> bytes:
        return GenerationReport().encode()

    def handle_generations(self, by: int, data: bytes) -> None:
        """Ignores the report. The member checks its own generation when it starts after the repair."""

    def members_body(self) -> None:
        return None
