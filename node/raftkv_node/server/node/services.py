"""Builds the services of a node that has an identity."""

from __future__ import annotations

from functools import partial
from typing import Any

from raftkv_node.server.auth.password_queue import PasswordQueue
from raftkv_node.server.fairness.clients import FAIR_SHARE
from raftkv_node.server.integrity.service import Integrity
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.admin import TokenFile
from raftkv_node.server.services.auth import AuthService
from raftkv_node.server.services.auth_gate import (
    AuthGate,
)
from raftkv_node.server.services.cluster import ClusterService
from raftkv_node.server.services.concurrency import KeyAccess
from raftkv_node.server.services.corruption import CorruptionChecks
from raftkv_node.server.services.elections import ElectionService
from raftkv_node.server.services.frontend import Frontend
from raftkv_node.server.services.leases import LeaseService
from raftkv_node.server.services.locks import LockService
from raftkv_node.server.services.maintenance import MaintenanceService
from raftkv_node.server.services.snapshot_save import SnapshotService
from raftkv_node.server.services.unary import UnaryService


class Services:
    """The auth gate, and the services that handle one call at a time."""

    def __init__(
        self,
        member: Member,
        frontend: Frontend,
        answers: Responses,
        workers: Workers,
        logger: Logger,
        admin_token: TokenFile,
        signer: Any,
    ) -> None:
        """`signer` is a `SignedTokens` or None. Its module is imported only if tokens are signed."""
        config, multi_step_calls = member.config, frontend.multi_step_calls
        self._metrics = member.metrics
        self._frontend, self._logger, self._signer = frontend, logger, signer
        if signer is not None:
            signer.cluster_id = member.identity.cluster_id
        self.auth_gate = AuthGate(member, admin_token, answers.fail, signer)
        count_rejected = partial(frontend.scheduler.clients.count_rejected, reason=FAIR_SHARE)
        self.passwords = PasswordQueue(workers, count_rejected, frontend.scheduler.queues.cancelled)
        self.cluster = ClusterService(config, member)
        self.maintenance = MaintenanceService(config, member, workers, logger)
        self.snapshot_save = SnapshotService(config.data_dir, member, multi_step_calls, workers, logger)
        self.corruption = CorruptionChecks(config, member, workers, logger)
        self.integrity = Integrity(member, workers, logger, self.maintenance.defragmenter.request)
        keys = partial(KeyAccess, frontend, answers)
        self.elections = ElectionService(multi_step_calls, keys)
        auth, locks = AuthService(config, member, answers, self.passwords, signer), LockService(multi_step_calls, keys)
        self.of_leader = _by_method(self.cluster, LeaseService(config, member, workers))
        """The services for the methods that other members may forward to the leader."""
        self.by_method = self.of_leader | _by_method(self.maintenance, auth, locks, self.elections)

    def tick(self, now: float) -> None:
        """Runs the periodic work of the services."""
        self.cluster.tick()
        self.maintenance.tick(now)
        self.snapshot_save.tick()
        self.corruption.tick(now)
        self.integrity.tick(now)
        self._metrics.password_queue_calls = self.passwords.waiting
        if self._signer is not None:
            self._reload_token_key(now)

    def _reload_token_key(self, now: float) -> None:
        previous_error: str = self._signer.reload_error
        if self._signer.reload(now):
            self._logger.info("loaded a new key for auth tokens, which revokes the tokens of the previous key")
            self._frontend.end_streams_of_signed_tokens()
        elif self._signer.reload_error not in ("", previous_error):
            self._logger.warn("keeping the previous key for auth tokens", reason=self._signer.reload_error)


def _by_method(*services: UnaryService) -> dict[int, UnaryService]:
    return {method: service for service in services for method in service.handlers}
