"""The interface through which services access the node."""

from __future__ import annotations

from typing import Protocol

from raftkv_node import _engine
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.integrity.service import Integrity
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers.dial_errors import DialErrors
from raftkv_node.server.runtime.conditions import Conditions
from raftkv_node.server.runtime.internal_errors import InternalErrors
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.frontend import Frontend


class NodeContext(Protocol):
    """The parts of the node that a service uses."""

    config: NodeConfig
    identity: Identity
    member: Member | None
    """The member, or None while the node waits for its identity."""
    frontend: Frontend | None
    conditions: Conditions
    dial_errors: DialErrors
    started: float
    engine: _engine.Engine
    logger: Logger
    metrics: Metrics
    internal_errors: InternalErrors
    workers: Workers

    @property
    def integrity(self) -> Integrity | None:
        """The member's checks and repairs."""

    def adopt_identity(self, identity: Identity) -> None:
        """Saves a newly issued identity and starts running as that member. Raises the log's and the store's errors."""

    def retire(self, identity: Identity) -> None:
        """Requests that the log buffer and the data directory be wiped and the process exit, after the response is
        sent."""
