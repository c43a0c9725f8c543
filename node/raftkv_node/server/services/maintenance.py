"""The Maintenance service: status, hashes, alarms, defragmentation, downgrade checks and leadership transfer."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from queue import Full
from typing import Final

from google.protobuf.message import Message

from raftkv_node.api.errors import (
    BAD_LEADER_TRANSFEREE,
    INVALID_DOWNGRADE_TARGET,
    NO_DOWNGRADE,
    NO_LEADER,
    NOT_LEADER,
    TIMEOUT,
    WRONG_DOWNGRADE_FORMAT,
)
from raftkv_node.api.methods import MAINTENANCE
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.releases import FIRST_RELEASE, OLDEST_PEER, series
from raftkv_node.server.consensus.alarms import alarm_name
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.members import settings
from raftkv_node.server.runtime import versions
from raftkv_node.server.runtime.calls import Call, ClientCall, respond_with
from raftkv_node.server.runtime.faults import fault_guard, guarded
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.defragmentation import Defragmenter
from raftkv_node.server.services.member_service import MemberService
from raftkv_node.store import commands
from raftkv_node.store.apply.alarms import alarm_response
from raftkv_node.store.auth.checks import encode_caller
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

_WITHOUT_HEADER: Final = b""
"""The empty response that etcd sends for MoveLeader. Some clients depend on it having no header."""


@dataclass(slots=True)
class _Transfer:
    call: Call
    target: int
    deadline: float


class MaintenanceService(MemberService):
    """Handles the unary RPCs of etcd's Maintenance service."""

    def __init__(self, config: NodeConfig, member: Member, workers: Workers, logger: Logger) -> None:
        self._workers = workers
        self.defragmenter = Defragmenter(config.data_dir, member, logger)
        self._transfers: list[_Transfer] = []
        super().__init__(config, member, (MAINTENANCE,))

    def tick(self, now: float) -> None:
        """Advances defragmentation and leadership transfers."""
        self.defragmenter.tick(now)
        waiting, self._transfers = self._transfers, []
        for transfer in waiting:
            if self._member.leader_id == transfer.target:
                transfer.call.ok(_WITHOUT_HEADER)
            elif now >= transfer.deadline:
                transfer.call.error(TIMEOUT)
            else:
                self._transfers.append(transfer)

    def _status(self, call: Call, _request: rpc_pb2.StatusRequest, _now: float) -> None:
        member = self._member
        raft, store = member.raft, member.store
        call.ok(
            self.respond(
                rpc_pb2.StatusResponse(
                    version=versions.ETCD_VERSION,
                    dbSize=store.db_size_bytes,
                    leader=member.leader_id,
                    raftIndex=raft.commit_index,
                    raftTerm=raft.term,
                    raftAppliedIndex=store.applied_index,
                    errors=self._errors(),
                    dbSizeInUse=store.db_size_in_use_bytes,
                    isLearner=member.is_learner,
                    storageVersion=versions.STORAGE_VERSION,
                    dbSizeQuota=store.quota_bytes,
                )
            )
        )

    def _errors(self) -> list[str]:
        """Returns the errors for a Status response. Those that etcd defines have its exact format."""
        errors = [] if self._member.leader_id else [NO_LEADER.message]
        errors += self._member.current_conditions().status_errors
        alarms = sorted(self._member.alarms.active)
        return errors + [f"memberID:{member} alarm:{alarm_name(alarm)} " for alarm, member in alarms]

    def _hash(self, call: Call, _request: rpc_pb2.HashRequest, _now: float) -> None:
        """Responds with a hash of the member's current data. Hashes differ between members while one of them lags."""

        def convert(hashed: bytes) -> bytes:
            response = rpc_pb2.HashKVResponse.FromString(hashed)
            return rpc_pb2.HashResponse(header=response.header, hash=response.hash).SerializeToString()

        self._respond_with_hash(call, 0, convert)

    def _hash_kv(self, call: Call, request: rpc_pb2.HashKVRequest, _now: float) -> None:
        self._respond_with_hash(call, request.revision, lambda hashed: hashed)

    def _respond_with_hash(self, call: Call, revision: int, convert: Callable[[bytes], bytes]) -> None:
        """Hashes all keys up to `revision` on a worker thread, and responds with the result converted by `convert`."""
        try:
            cold = self._member.store.start_hash(revision)
        except EtcdError as error:
            call.error(error)
            return

        def finish(result: bytes | EtcdError) -> None:
            self._workers.done.append(guarded(self._workers, call, partial(respond_with, call, result)))

        def job() -> None:
            with fault_guard(call.method, finish, call.user):
                finish(convert(cold.run()))

        try:
            self._workers.submit(job)
        except Full:
            cold.close()
            call.error(TOO_MANY_REQUESTS)

    def _alarm(self, call: Call, request: rpc_pb2.AlarmRequest, now: float) -> None:
        member = self._member
        if request.action == rpc_pb2.AlarmRequest.GET:
            self.respond_after_read_index(call, partial(self._alarms, request.alarm), now)
        elif not isinstance(call, ClientCall):
            call.error(NOT_LEADER)  # members forward only the calls that require the leader
        else:
            request.DiscardUnknownFields()  # unknown fields could make the entry too large for the log buffer
            payload, caller = request.SerializeToString(), encode_caller(member.store.accounts, call.user)
            if member.writes.accept(commands.ALARM, [call.call_id], [payload], now, caller):
                call.error(TOO_MANY_REQUESTS)

    def _alarms(self, alarm_type: int) -> rpc_pb2.AlarmResponse:
        """Returns the active alarms of type `alarm_type`, or all of them if `alarm_type` is NONE."""
        active = self._member.alarms.active
        return alarm_response([alarm for alarm in active if alarm_type in (rpc_pb2.NONE, alarm[0])])

    def _defragment(self, call: Call, _request: rpc_pb2.DefragmentRequest, now: float) -> None:
        self.defragmenter.request(call, now)

    def _downgrade(self, call: Call, request: rpc_pb2.DowngradeRequest, now: float) -> None:
        """Checks whether members can currently be rolled back to the requested release.

        A downgrade does not have to be enabled. ENABLE is therefore the same as VALIDATE, and there is never anything
        to cancel.
        """

        def build_response() -> Message | EtcdError:
            target = series(request.version)
            if target is None:
                return WRONG_DOWNGRADE_FORMAT
            oldest = series(FIRST_RELEASE[settings(self._member.configuration.settings).feature_level])
            current = series(versions.RAFTKV_VERSION)
            if oldest is None or current is None or not max(oldest, OLDEST_PEER) <= target < current:
                return INVALID_DOWNGRADE_TARGET
            return rpc_pb2.DowngradeResponse(version=versions.RAFTKV_VERSION)

        if request.action == rpc_pb2.DowngradeRequest.CANCEL:
            call.error(NO_DOWNGRADE)
        else:
            self.respond_after_read_index(call, build_response, now)

    # -- leadership transfer -------------------------------------------------------------------------------------------

    def _move_leader(self, call: Call, request: rpc_pb2.MoveLeaderRequest, now: float) -> None:
        raft = self._member.raft
        if not raft.is_leader:
            call.error(NOT_LEADER)
        elif request.targetID == raft.id:
            call.ok(_WITHOUT_HEADER)
        elif not raft.transfer_leader(request.targetID):
            call.error(BAD_LEADER_TRANSFEREE)
        else:
            deadline = now + self._config.request_timeout_seconds
            self._transfers.append(_Transfer(call, request.targetID, deadline))
