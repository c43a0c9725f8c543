"""Decides when a standalone member starts to reject peers whose source address does not match their certificate.

A member that bootstraps a cluster does so from its first start, as in etcd. Any other member may belong to a cluster
that has never passed this check, because releases before 0.9.0 skipped it. Enforcing it there would cost the quorum.
Such a member runs the check *on trial*: it accepts a peer that fails, and logs the remedy. Once all other members have
passed, it enforces the check, and records that in its identity file.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from queue import Full

from raftkv_node import _engine
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.member.member import Member
from raftkv_node.server.peers.hello import Hello, HelloError
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_member
from raftkv_node.server.transport.tls_settings import checks_source_address


def is_on_trial(config: NodeConfig, identity: Identity) -> bool:
    """Whether the member checks the addresses of its peers, but does not reject any yet."""
    is_default = config.peer_skip_client_san_verification is None
    return is_default and checks_source_address(config) and not identity.checks_peer_addresses


class SourceAddressTrial:
    """Collects the results of the trial, and enforces the check when all peers have passed."""

    def __init__(self, config: NodeConfig, identity: Identity, engine: _engine.Engine, logger: Logger) -> None:
        self._engine = engine
        self._logger = logger
        self._is_running = is_on_trial(config, identity)
        self._has_passed: dict[int, bool] = {}
        """The result of each peer's latest connection, by member ID."""

    def tick(self, member: Member) -> None:
        if not self._is_running:
            return
        members = member.configuration.ids
        if member.raft.id not in members:  # A member that has just joined does not know its peers yet.
            return
        peers = members - {member.raft.id}
        for data, address, has_passed in self._engine.source_trials():
            with suppress(HelloError):  # `Peers` has rejected that connection.
                hello = Hello.decode(data)
                if hello.cluster_id == member.identity.cluster_id and hello.from_id in peers:
                    self._record(hello.from_id, address, has_passed)
        if all(self._has_passed.get(peer) for peer in peers):
            with suppress(Full):  # The next tick tries again.
                member.workers.submit(partial(self._save, member))
                self._is_running = False
                self._engine.enforce_source_addresses(True)

    def _record(self, peer: int, address: str, has_passed: bool) -> None:
        if not has_passed and self._has_passed.get(peer, True):
            self._logger.warn(
                "the source address of a peer does not match its certificate, so no peer's address is enforced yet",
                peer=format_member(peer),
                address=address,
                remedy="add the address to the certificate and restart that peer, or set "
                "--peer-skip-client-san-verification on all members",
            )
        self._has_passed[peer] = has_passed

    def _save(self, member: Member) -> None:
        """Runs on a worker thread. If the file cannot be written, the next start repeats the trial."""
        with suppress(OSError):
            member.update_identity(lambda identity: replace(identity, checks_peer_addresses=True))
        self._logger.info("all peers connect from addresses that match their certificates, which is now required")
