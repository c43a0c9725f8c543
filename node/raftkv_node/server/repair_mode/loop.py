"""The event loop of a member whose backend cannot be loaded.

The member takes no part in consensus and serves no data to clients. It exchanges records with its peers, which needs no
leader, and answers probes, /metrics and Describe. `offline_repair.py` does the repair.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

from google.protobuf.message import DecodeError

from raftkv_node import _engine
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import admin_pb2, peer_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.server.datadir import damage
from raftkv_node.server.datadir.dispute import StoredDispute
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.integrity.damage.records import RecordExchange
from raftkv_node.server.integrity.deletions.start_files import StartFiles
from raftkv_node.server.integrity.divergence.dispute_exchange import DisputeExchange
from raftkv_node.server.integrity.report import Report
from raftkv_node.server.integrity.steps import DISPUTE, RECORDS, Runner, Steps
from raftkv_node.server.member.configuration import urls_to_dial
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers.dial_errors import DialErrors, targets_of
from raftkv_node.server.peers.forwarded import PeerCall
from raftkv_node.server.peers.generations import PeerGenerations
from raftkv_node.server.peers.links import Peers, PeerTls
from raftkv_node.server.peers.pending_requests import PendingRequests
from raftkv_node.server.peers.resolver import make_resolver
from raftkv_node.server.repair_mode.handshake import RepairHandshake
from raftkv_node.server.repair_mode.offline_repair import OfflineRepair, confirm_crash, review_crash
from raftkv_node.server.repair_mode.offline_responder import OfflineResponder, poll_during
from raftkv_node.server.runtime import systemd
from raftkv_node.server.runtime.faults import DAMAGED, RequestFault
from raftkv_node.server.runtime.internal_errors import InternalErrors
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.transport.certificates import Certificates
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.backend.schema import DATA_FILE
from raftkv_node.store.errors import MALFORMED_REQUEST

WORKER_THREADS: Final = 2
"""One worker repairs, and the other reads records for peers."""
_PEER_EVENTS: Final = (
    _engine.EV_PEER_INBOUND,
    _engine.EV_PEER_INBOUND_CLOSED,
    _engine.EV_PEER_UP,
    _engine.EV_PEER_DOWN,
    _engine.EV_PEER_DIAL_FAILED,
    _engine.EV_PEER_REJECTED,
)


class RepairMode:
    """Runs one repair. `engine` must be listening, and must not be started yet."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        opened_log: tuple[Log, Recovered],
        files: StartFiles,
        engine: _engine.Engine,
        certificates: Certificates,
        logger: Logger,
    ) -> None:
        self._config, self._logger = config, logger
        self._log, recovered = opened_log
        self._workers = workers = Workers(WORKER_THREADS, engine.wake)
        self._report = Report(config.data_dir, logger)
        self._files = files
        self._errors = InternalErrors(logger)
        self._responder = OfflineResponder(
            config,
            identity,
            engine,
            self._describe,
            lambda: {**self._report.metric_values(), **files.metric_values()},
            self._errors,
        )
        encoded = identity.founding if recovered.configuration is None else recovered.configuration.payload
        configuration = Configuration.decode(encoded) if encoded else Configuration()
        generations = PeerGenerations(config.data_dir, workers, lambda: None, lambda _reason: None).known
        self._handshake = RepairHandshake(config.data_dir, identity, recovered, configuration, generations)
        self._resolver, metrics = make_resolver(config.resolver), Metrics()
        tls_files = (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
        tls = PeerTls(*tls_files, certificates.peer, config.peer_tls)
        self._peers = Peers(
            engine,
            self._handshake,
            resolver=self._resolver,
            tls=tls,
            metrics=metrics,
            logger=logger,
            challenge_seconds=config.election_timeout / 1000,
        )
        self._peers.set_members(urls_to_dial(configuration, identity))
        self._dial_errors = DialErrors(engine, logger)
        self._requests = PendingRequests(self._peers)
        self._runner = Runner(self._peers, self._requests, workers)
        self._dispute = StoredDispute(config.data_dir, identity.member_id)
        self._dispute_exchange = DisputeExchange(
            self._dispute,
            self._runner,
            logger,
            self._connected,
            lambda: configuration.removed,
            lambda: self._peers.known,
        )
        self._exchange = RecordExchange(self._runner, self._connected, self._dispute, is_offline=True)
        self._repair = OfflineRepair(
            config,
            identity.cluster_id,
            opened_log,
            runner=self._runner,
            exchange=self._exchange,
            report=self._report,
            may_have_source=lambda: bool(self._peers.known) and not self._handshake.is_removed,
        )
        self._is_finished = False
        engine.start()
        certificates.start(engine, logger, metrics)

    def _connected(self) -> list[int]:
        return sorted(self._peers.connected)

    def run(self, marker: damage.DamageMarker | None, is_stopping: Callable[[], bool]) -> None:
        """Runs until the backend can be loaded, or until `is_stopping`. Raises `StoreCorrupt` if it never can be."""
        self._runner.tick(monotonic())
        self._runner.start(self._verify_and_repair(marker))
        while not (self._is_finished or is_stopping()):
            self._turn()

    def _verify_and_repair(self, marker: damage.DamageMarker | None) -> Steps[None]:
        data_dir = self._config.data_dir
        if damage.has_crashed(data_dir):
            self._logger.warn("verifying the database after a crash", crash=damage.describe_crash(data_dir))
            marker = yield from self._runner.work(partial(confirm_crash, self._config, marker))
        elif marker is not None and marker.has_crashed and marker.needs_snapshot:
            marker = yield from self._runner.work(partial(review_crash, self._config, marker))
        damage.record_crashes(data_dir)
        if marker is not None:
            if self._peers.known:  # The only member finishes or fails without waiting, and reports that instead.
                self._report.damaged(marker.reason)
                systemd.notify("READY=1", self._logger)  # The repair may take longer than a start is allowed to.
            yield from self._repair.run(marker)
        if source := (yield from self._repair.replace_rejected(self._dispute)):
            yield from self._dispute_exchange.await_stored()
            self._logger.info("replaced the rejected data", source=f"{source:x}")
        self._is_finished = True

    def _save_deleted_files(self) -> None:
        """The repair starts no step meanwhile, so it cannot append to the log or swap the backend."""
        with suppress(OSError):  # The repair reports a failing disk itself.
            if self._files.needs_saving():
                poll_during(self._files.save, self._poll)
        self._files.require_directory()

    def _poll(self) -> None:
        batch = self._responder.poll()
        for event in batch.events:
            if event[0] in _PEER_EVENTS:
                self._peers.handle(event)
        self._peers.receive(batch.peer, monotonic())  # Raft messages are dropped.
        self._serve_peers()

    def _turn(self) -> None:
        self._poll()
        self._save_deleted_files()
        if self._log.failed is not None:
            raise Failure(f"the log failed: {self._log.failed}") from self._log.failed
        while self._workers.failures:
            if not isinstance(failure := self._workers.failures.popleft(), RequestFault):
                raise failure
            self._errors.report(str(failure.method), failure.error)
        self._requests.deliver_responses()
        while self._workers.done:
            self._workers.done.popleft()()
        for component in (self._peers, self._requests, self._runner):
            component.tick(monotonic())
        self._dial_errors.tick(targets_of(self._peers, self._resolver), monotonic())

    def _serve_peers(self) -> None:
        requests, self._peers.requests = self._peers.requests, []
        for request in requests:
            call = PeerCall(request.connection, request.request_id, request.method, self._peers)
            if request.method not in (RECORDS, DISPUTE) or request.sender not in self._peers.known:
                call.error(DAMAGED)
                continue
            try:
                if request.method == DISPUTE:
                    self._dispute_exchange.serve(call, request.message)
                    continue
                wanted = peer_pb2.RecordsRequest.FromString(request.message)
                file = self._config.data_dir / BACKEND / DATA_FILE
                self._runner.start(self._exchange.serve(call, wanted, file, peer_pb2.RecordsResponse()))
            except DecodeError:
                call.error(MALFORMED_REQUEST)

    def _describe(self, request: admin_pb2.DescribeRequest) -> admin_pb2.Integrity:
        if self._config.operated and request.peer_addresses:
            self._resolver.set_hints(request.peer_addresses)
        state = self._report.describe()
        state.missing_files = self._files.describe()
        state.divergence = self._dispute.describe()
        return state
