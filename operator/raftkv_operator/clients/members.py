"""Client of the members' admin API, over ``grpc.aio``.

All clusters share one pool of channels, keyed by address. Each call carries its cluster's token and its own deadline,
so a hung member delays a reconcile pass by two seconds instead of blocking it forever. Calls that change the
configuration wait for the commit and have a longer deadline.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final, TypeVar

import grpc
import grpc.aio
from raftkv_node.pb import admin_pb2 as pb
from raftkv_node.pb import admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from raftkv_operator import metrics
from raftkv_operator.api import constants
from raftkv_operator.api.quotas import Quota
from raftkv_operator.clients.write_guard import NOT_LEADING, WriteGuard
from raftkv_operator.observe.admin_types import (
    Configuration,
    DefragmentationState,
    Dispute,
    Integrity,
    MemberState,
    NodeIdentity,
    NodePhase,
    NodeView,
    RestartTicket,
    Retirement,
    Role,
    Settings,
)
from raftkv_operator.observe.interfaces import Credentials, MemberError
from raftkv_operator.observe.replication import PROMOTION_MARK, FollowPhase, FollowState, SourceState

READ_TIMEOUT_SECONDS: Final = 2.0
CHANGE_TIMEOUT_SECONDS: Final = 10.0
DEFRAGMENT_TIMEOUT_SECONDS: Final = 4.0
"""A member responds shortly before this deadline, and continues to defragment."""
MAX_CALLS: Final = 400
"""Maximum number of calls in flight across all clusters. Further calls wait."""
MAX_CALLS_PER_CLUSTER: Final = 16
"""Maximum number of calls in flight for one cluster, so that its hung members cannot block other clusters."""
MAX_CHANNELS: Final = 2000
"""Maximum number of open channels. At the limit, the least recently used channel is closed."""

READS: Final = frozenset({"Describe", "GetConfiguration", "Follow"})
"""RPCs that the operator uses read-only. They are allowed even when this operator is not the leader."""
_ALARM: Final = re.compile(
    r"(NOSPACE|CORRUPT|ADR_DRAIN_NO_SPACE|ADR_DRAIN_STALLED|ADR_RING_FULL): (?:raised for member ([0-9a-f]+);)?"
)
_SECURE: Final = "https://"
_NO_CA: Final = "the cluster's client Secret has no CA certificate to verify the member with: restore its ca.crt"
T = TypeVar("T")
# The generated stubs have no type annotations.
_ADMIN: Final[Any] = admin_pb2_grpc.AdminStub
_MAINTENANCE: Final[Any] = rpc_pb2_grpc.MaintenanceStub
_AUTH: Final[Any] = rpc_pb2_grpc.AuthStub


class Channel:
    """A gRPC channel to one member, with a cached admin stub. Creating a stub costs more than making a call."""

    def __init__(self, address: str, tls: Credentials | None = None) -> None:
        options: list[tuple[str, Any]] = [("grpc.enable_http_proxy", 0)]
        if tls is None:
            self.channel = grpc.aio.insecure_channel(address, options=options)
        else:
            options.append(("grpc.ssl_target_name_override", tls.server_name))  # Pods are dialed by IP address.
            known = grpc.ssl_channel_credentials(tls.authorities, tls.key, tls.chain)
            self.channel = grpc.aio.secure_channel(address, known, options=options)
        self.admin = _ADMIN(self.channel)

    async def close(self) -> None:
        """Closes the channel, which cancels the calls in flight."""
        await self.channel.close()


class Channels:
    """The pool of channels, shared by all clusters."""

    def __init__(self, guard: WriteGuard | None = None) -> None:
        self._guard = guard or WriteGuard()
        self._channels: dict[tuple[str, Credentials | None], Channel] = {}
        self._slots = asyncio.Semaphore(MAX_CALLS)

    def for_cluster(self, token: str, tls: Credentials | None = None) -> MemberClient:
        """Returns a client that sends ``token``, and uses the credentials ``tls`` for members that serve TLS."""
        return MemberClient(self, token, tls)

    async def close(self) -> None:
        """Closes all channels."""
        channels, self._channels = list(self._channels.values()), {}
        for channel in channels:
            await channel.close()

    async def forget(self, address: str, tls: Credentials | None = None) -> None:
        """Closes the channel to an address whose pod is gone or does not respond."""
        channel = self._channels.pop((address, tls), None)
        if channel is not None:
            await channel.close()

    async def call(
        self, rpc: str, address: str, invoke: Callable[[Channel], Awaitable[T]], tls: Credentials | None = None
    ) -> T:
        """Makes one call and records its metrics. Raises ``MemberError`` if the call fails."""
        if rpc not in READS and not self._guard.holds():
            raise MemberError("CANCELLED", NOT_LEADING)
        if tls is not None and not tls.authorities:  # gRPC would trust its default CAs instead.
            raise MemberError("UNAVAILABLE", _NO_CA)
        started, code = time.monotonic(), "OK"
        async with self._slots:
            try:
                return await invoke(await self._channel(address, tls))
            except grpc.aio.AioRpcError as error:
                code = error.code().name
                if code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                    # A channel backs off after a refused connection, which would delay noticing that the pod is back.
                    await self.forget(address, tls)
                raise MemberError(code, error.details() or "") from error
            finally:
                metrics.member_rpc(rpc, code, time.monotonic() - started)

    async def _channel(self, address: str, tls: Credentials | None) -> Channel:
        channel = self._channels.pop((address, tls), None)
        if channel is None:
            if len(self._channels) >= MAX_CHANNELS:
                await self.forget(*next(iter(self._channels)))
            channel = Channel(address, tls)
        self._channels[address, tls] = channel
        return channel


class MemberClient:
    """Implements the ``observe.interfaces.Members`` protocol over gRPC for one cluster."""

    def __init__(self, channels: Channels, token: str, tls: Credentials | None = None) -> None:
        self._channels = channels
        self._tls = tls
        self._metadata = (("authorization", f"Bearer {token}"),)
        self._slots = asyncio.Semaphore(MAX_CALLS_PER_CLUSTER)

    async def describe(self, address: str, peers: Mapping[str, str] | None = None) -> NodeView:
        """Returns the member's local state. ``peers`` sends it the members' current IP addresses, by host name."""
        answer = await self._admin("Describe", address, pb.DescribeRequest(peer_addresses=peers), READ_TIMEOUT_SECONDS)
        identity = answer.identity
        try:
            phase = NodePhase(answer.phase)
        except ValueError as error:
            raise MemberError("INTERNAL", f"unknown phase {answer.phase}") from error
        return NodeView(
            phase=phase,
            number=identity.number,
            disk_uuid=identity.disk_uuid.hex(),
            cluster_id=identity.cluster_id,
            member_id=identity.member_id,
            leader_id=answer.leader_id,
            term=answer.term,
            role=_role(answer.role),
            version=answer.version,
            durability=answer.durability,
            medium=answer.medium,
            log_buffer_risk=answer.log_buffer_risk,
            host=answer.host,
            may_have_clients=answer.may_have_clients,
            voters=frozenset(answer.voter_ids),
            highest_feature_level=answer.highest_feature_level,
            oldest_release=answer.oldest_release,
            last_index=answer.last_index,
            last_term=answer.last_term,
            revision=answer.revision,
            writes_stopped=answer.writes_stopped,
            alarms=_alarms(answer),
            volume_full=answer.volume.full or answer.volume.paused,
            memory_full=answer.memory_full,
            paused_for_space=answer.volume.paused,
            dial_errors=tuple(sorted(answer.dial_errors.items())),
            blocked_by_disk=answer.blocked_by_disk,
            commits_stalled=answer.commits_stalled,
            withholds_vote=answer.withholds_vote,
            joint_voters=tuple(frozenset(ids) for ids in (answer.incoming_voter_ids, answer.outgoing_voter_ids) if ids),
            integrity=_integrity(answer.integrity),
            defragmentation=_defragmentation(answer),
        )

    async def configuration(self, address: str) -> Configuration:
        """Returns the committed configuration. The call succeeds only on the leader."""
        answer = await self._admin("GetConfiguration", address, pb.GetConfigurationRequest(), READ_TIMEOUT_SECONDS)
        return Configuration(
            cluster_id=answer.cluster_id,
            index=answer.configuration_index,
            changing=answer.changing,
            leader_id=answer.leader_id,
            term=answer.term,
            members=tuple(
                MemberState(
                    member_id=m.identity.member_id,
                    number=m.identity.number,
                    role=_role(m.role) or Role.LEARNER,
                    disk_uuid=m.identity.disk_uuid.hex(),
                    match_index=m.match_index,
                    recent_active=m.recent_active,
                    caught_up=m.caught_up,
                )
                for m in answer.members
            ),
            removed=frozenset(answer.removed),
            settings=Settings(
                replicas=answer.settings.replicas,
                max_voters=answer.settings.max_voters,
                promote_after_milliseconds=answer.settings.promote_after_milliseconds,
                leaving=tuple(sorted(answer.settings.leaving)),
                opened=answer.settings.opened,
                awaits_auth=answer.settings.awaits_auth,
                leader_preference=tuple(answer.settings.leader_preference),
                zones=tuple(sorted(answer.settings.zones.items())),
                finalize_after_seconds=answer.settings.finalize_after_seconds,
            ),
            feature_level=answer.settings.feature_level,
            next_feature_level=answer.next_feature_level,
            level_waits_for=answer.level_waits_for,
            level_rises_in_seconds=answer.level_rises_in_seconds,
            quotas=tuple(Quota(q.prefix, q.max_bytes, q.max_keys, q.declared) for q in answer.quotas),
            password_only_users=frozenset(answer.password_only_users),
        )

    async def bootstrap(self, address: str, identity: NodeIdentity, settings: Settings) -> None:
        """Bootstraps a new cluster with an empty member as its first voter."""
        request = pb.BootstrapRequest(identity=_identity(identity), settings=_settings(settings))
        await self._admin("Bootstrap", address, request)

    async def join(self, address: str, identity: NodeIdentity, peers: tuple[NodeIdentity, ...]) -> None:
        """Assigns an empty member its identity in an existing cluster."""
        request = pb.JoinRequest(identity=_identity(identity), peers=[_identity(p) for p in peers])
        await self._admin("Join", address, request)

    async def add_member(self, address: str, decided_at: int, identity: NodeIdentity) -> None:
        """Adds a learner."""
        request = pb.AddMemberRequest(decided_at_index=decided_at, identity=_identity(identity))
        await self._admin("AddMember", address, request)

    async def remove_member(self, address: str, decided_at: int, member_id: int) -> None:
        """Removes a member. An ID that was never added is also recorded as removed, so it can never join."""
        await self._admin(
            "RemoveMember", address, pb.RemoveMemberRequest(decided_at_index=decided_at, member_id=member_id)
        )

    async def set_settings(self, address: str, decided_at: int, settings: Settings) -> None:
        """Sets the replicated settings."""
        request = pb.SetSettingsRequest(decided_at_index=decided_at, settings=_settings(settings))
        await self._admin("SetSettings", address, request)

    async def set_quota(self, address: str, quota: Quota) -> None:
        """Creates or replaces the quota of a prefix."""
        request = pb.Quota(
            prefix=quota.prefix, max_bytes=quota.max_bytes, max_keys=quota.max_keys, declared=quota.declared
        )
        await self._admin("SetQuota", address, request)

    async def delete_quota(self, address: str, prefix: bytes) -> None:
        """Deletes the quota of a prefix, if it has one."""
        await self._admin("DeleteQuota", address, pb.DeleteQuotaRequest(prefix=prefix))

    async def resolve_dispute(self, address: str, dispute_id: str, member_id: int) -> None:
        """Keeps one member's data. The members that differ from it discard theirs (D31)."""
        await self._admin(
            "ResolveDispute", address, pb.ResolveDisputeRequest(dispute_id=dispute_id, member_id=member_id)
        )

    async def restart_ticket(self, address: str, decided_at: int, member_id: int) -> RestartTicket:
        """Requests the leader's permission to restart a member (M11)."""
        request = pb.RestartTicketRequest(member_id=member_id, decided_at_index=decided_at)
        answer = await self._admin("RestartTicket", address, request)
        return RestartTicket(answer.granted, answer.reason, answer.valid_seconds, answer.sole_voter)

    async def retire(self, address: str, retirement: Retirement) -> None:
        """Instructs a member to wipe its log buffer and its disk."""
        request = pb.RetireRequest(
            cluster_id=retirement.cluster_id,
            member_id=retirement.member_id,
            disk_uuid=bytes.fromhex(retirement.disk_uuid),
            configuration_index=retirement.configuration_index,
            cluster_deleted=retirement.cluster_deleted,
        )
        await self._admin("Retire", address, request)

    async def set_password_only(self, address: str, user: str, *, password_only: bool) -> None:
        """Sets whether a user must log in with a password, so that no certificate identifies that user."""
        await self._admin("SetPasswordOnly", address, pb.SetPasswordOnlyRequest(user=user, password_only=password_only))

    async def auth(self, address: str, rpc: str, request: Any, token: str) -> Any:
        """Calls the method ``rpc`` of etcd's Auth service.

        ``token`` is a user's auth token. The admin token is always sent, because a closed cluster requires it (M2).
        """
        metadata = (("token", token), *self._metadata) if token else self._metadata

        async def invoke(channel: Channel) -> Any:
            return await getattr(_AUTH(channel.channel), rpc)(
                request, timeout=CHANGE_TIMEOUT_SECONDS, metadata=metadata
            )

        return await self._call(rpc, address, invoke)

    async def follow_state(self, address: str) -> FollowState:
        """Returns a replica cluster's replication progress. A ``FollowStep`` without a source is read-only."""
        answer = await self._admin("Follow", address, pb.FollowStep())
        return FollowState(
            phase=FollowPhase(answer.phase),
            revision=answer.revision,
            source_revision=answer.source_revision % PROMOTION_MARK,
            is_marked=answer.source_revision >= PROMOTION_MARK,
            silent_seconds=answer.silent_seconds,
            claims=answer.claim,
            missed=range(max(1, answer.first_missed_revision), answer.last_missed_revision + 1),
            missed_users=answer.former_source.missed_users,
            source_state=SourceState(answer.former_source.state),
            has_two_writers=answer.former_source.accepts_writes,
            source_error=answer.source_problem.error,
            is_source_unreachable=answer.source_problem.is_unreachable,
        )

    async def move_leader(self, address: str, target: int) -> None:
        """Transfers leadership to the voter with the member ID ``target``."""

        async def invoke(channel: Channel) -> None:
            stub = _MAINTENANCE(channel.channel)
            request = rpc_pb2.MoveLeaderRequest(targetID=target)
            await stub.MoveLeader(request, timeout=CHANGE_TIMEOUT_SECONDS, metadata=self._metadata)

        await self._call("MoveLeader", address, invoke)

    async def stop_writes(self, address: str, *, stopped: bool) -> None:
        """Raises the operator's CORRUPT alarm to block writes if ``stopped``, and otherwise clears it."""
        action = rpc_pb2.AlarmRequest.ACTIVATE if stopped else rpc_pb2.AlarmRequest.DEACTIVATE
        request = rpc_pb2.AlarmRequest(action=action, memberID=constants.FENCE_ID, alarm=rpc_pb2.CORRUPT)

        async def invoke(channel: Channel) -> None:
            stub = _MAINTENANCE(channel.channel)
            await stub.Alarm(request, timeout=CHANGE_TIMEOUT_SECONDS, metadata=self._metadata)

        await self._call("Alarm", address, invoke)

    async def defragment(self, address: str) -> None:
        """Starts to defragment the member's database. ``describe`` reports the progress and the outcome."""

        async def invoke(channel: Channel) -> None:
            stub = _MAINTENANCE(channel.channel)
            request = rpc_pb2.DefragmentRequest()
            await stub.Defragment(request, timeout=DEFRAGMENT_TIMEOUT_SECONDS, metadata=self._metadata)

        await self._call("Defragment", address, invoke)

    async def _admin(self, rpc: str, address: str, request: Any, timeout: float = CHANGE_TIMEOUT_SECONDS) -> Any:
        async def invoke(channel: Channel) -> Any:
            return await getattr(channel.admin, rpc)(request, timeout=timeout, metadata=self._metadata)

        return await self._call(rpc, address, invoke)

    async def _call(self, rpc: str, address: str, invoke: Callable[[Channel], Awaitable[T]]) -> T:
        secure = address.startswith(_SECURE)
        if secure and self._tls is None:
            raise MemberError(
                "UNAVAILABLE", "the member requires TLS, but the operator has no client certificate for this cluster"
            )
        async with self._slots:
            return await self._channels.call(rpc, address.removeprefix(_SECURE), invoke, self._tls if secure else None)


def _alarms(answer: Any) -> frozenset[tuple[str, int]]:
    """Returns the alarms in a Describe response that can block writes, as (name, member ID).

    An alarm that names no member applies to the member that responded.
    """
    found = filter(None, map(_ALARM.match, answer.alarms))
    return frozenset((match[1], int(match[2], 16) if match[2] else answer.identity.member_id) for match in found)


def _dispute(dispute: pb.Dispute) -> Dispute:
    rejected = {name: group.rejected for group in dispute.groups for name in group.names}
    kept = frozenset(name for name in rejected if dispute.decided and not rejected[name])
    return Dispute(dispute.id, frozenset(rejected), kept)


def _integrity(report: pb.Integrity) -> Integrity:
    return Integrity(
        damage=report.damage,
        repair_error=report.repair_error,
        repairs=report.repairs,
        cannot_restart=report.cannot_restart,
        missing_files=report.missing_files,
        repeated_damage=report.repeated_damage,
        scrub_overdue=report.scrub_overdue,
        divergence=report.divergence,
        dispute=_dispute(report.dispute) if report.dispute.id else None,
        verified_ids=frozenset(report.verified_ids),
    )


def _defragmentation(answer: Any) -> DefragmentationState | None:
    if not answer.HasField("defragmentation"):
        return None
    state = answer.defragmentation
    return DefragmentationState(
        file_bytes=answer.db_size_bytes,
        reclaimable_bytes=state.reclaimable_bytes,
        active=state.active,
        finished_at=datetime.fromtimestamp(state.finished_unix_seconds, UTC) if state.finished_unix_seconds else None,
        reclaimed_bytes=state.reclaimed_bytes,
        error=state.error,
    )


def _role(value: int) -> Role | None:
    return Role(value) if value in (1, 2, 3) else None


def _identity(identity: NodeIdentity) -> pb.Identity:
    return pb.Identity(
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        number=identity.number,
        disk_uuid=bytes.fromhex(identity.disk_uuid),
        name=identity.name,
        peer_url=identity.peer_url,
        client_urls=identity.client_urls,
        zone=identity.zone,
    )


def _settings(settings: Settings) -> pb.Settings:
    return pb.Settings(
        replicas=settings.replicas,
        max_voters=settings.max_voters,
        promote_after_milliseconds=settings.promote_after_milliseconds,
        leaving=settings.leaving,
        opened=settings.opened,
        awaits_auth=settings.awaits_auth,
        leader_preference=settings.leader_preference,
        zones=dict(settings.zones),
        finalize_after_seconds=settings.finalize_after_seconds,
    )
