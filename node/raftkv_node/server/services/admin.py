"""The admin service: identity (M1, M2), configuration changes conditional on an index (M7, M9, M10), and Retire."""

from __future__ import annotations

import hmac
from pathlib import Path
from time import monotonic

from google.protobuf.message import Message

from raftkv_node.adr.environment import Environment
from raftkv_node.adr.local_disk_ring import rewrite_risk
from raftkv_node.adr.log import Log
from raftkv_node.adr.os_errors import describe_error
from raftkv_node.api.errors import NO_LEADER, NOT_LEADER
from raftkv_node.api.methods import ADMIN
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.urls import parse_url
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE
from raftkv_node.server.consensus.alarms import alarm_name
from raftkv_node.server.consensus.quota import ALARM_NO_SPACE
from raftkv_node.server.consensus.timestamps import unix_milliseconds
from raftkv_node.server.datadir.identity import Identity, IdentityError
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.configuration_changes import is_caught_up
from raftkv_node.server.membership.members import (
    attributes,
    bootstrap_configuration,
    desired_settings,
    encode_attributes,
    encode_settings,
    from_proto,
    role_settings,
    settings,
    to_proto,
    zones,
)
from raftkv_node.server.membership.preference import MAX_ZONE_CHARACTERS, LeaderPreference
from raftkv_node.server.membership.roles import desired_voter_count
from raftkv_node.server.membership.tickets import HOLD_SECONDS, VALID_SECONDS
from raftkv_node.server.runtime import versions
from raftkv_node.server.runtime.calls import Call, ClientCall
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.faults import guarded
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.services import follow, password_only, prefix_quotas
from raftkv_node.server.services.defragmentation import describe_defragmentation
from raftkv_node.server.services.host import NodeContext
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.store.errors import (
    FAILED_PRECONDITION,
    INVALID_ARGUMENT,
    UNAUTHENTICATED,
    EtcdError,
)
from raftkv_node.util.secret_files import read_token_bytes

NO_TOKEN = EtcdError(UNAUTHENTICATED, "raftkv: the admin service requires the bearer token from --admin-token-file")


MAX_ZONED_MEMBERS = 200
MAX_EXAMINED_WATCHES = 20_000
"""Maximum number of watches that one `Contents` call examines. They are examined in a single turn."""


def _failed_precondition(text: str) -> EtcdError:
    return EtcdError(FAILED_PRECONDITION, f"raftkv: {text}")


class TokenFile:
    """The admin token file. It is reread when it changes, because a mounted Secret is updated in place."""

    def __init__(self, path: Path | None, logger: Logger | None = None) -> None:
        self._path = path
        self._logger = logger
        self._file_version = (-1, -1)
        self._token = b""
        self.read_error = ""
        """The last check's read error, or empty. The text omits the path, because anonymous callers receive it."""

    @property
    def is_set(self) -> bool:
        """Whether a token file is configured."""
        return self._path is not None

    def has(self, authorization: bytes | None) -> bool:
        """Returns True if the `authorization` header carries the admin token as a bearer token."""
        if self._path is None:
            return False
        try:
            status = self._path.stat()
            if (status.st_ino, status.st_mtime_ns) != self._file_version:
                self._token = read_token_bytes(self._path)
                self._file_version = (status.st_ino, status.st_mtime_ns)
        except OSError as error:
            previous, self.read_error = self.read_error, error.strerror or type(error).__name__
            if self._logger is not None and self.read_error != previous:
                self._logger.warn("cannot read the admin token file", reason=describe_error(error))
            return False
        self.read_error = ""
        header = authorization or b""
        return bool(self._token) and hmac.compare_digest(header, b"Bearer " + self._token)


class AdminService(UnaryService):
    """The RPCs of ``raftkv.admin.v1.Admin``."""

    def __init__(self, host: NodeContext) -> None:
        self._host = host
        self.token = TokenFile(host.config.admin_token_file)
        self._log_buffer_risk = log_buffer_risk(host.config)
        super().__init__((ADMIN,))

    def handle(self, call: Call, message: bytes, authorization: bytes | None, now: float) -> None:
        """Authorizes and dispatches one admin call.

        The admin token always grants access. If auth is enabled, a user with the `root` role may call too, except on an
        operator-managed member, because each kind of change has one owner (M7). If auth is disabled and no token file
        is configured, every caller is allowed.
        """
        member = self._host.member
        if self.token.has(authorization):
            allowed = True
        elif member is not None and member.store.accounts.enabled:
            permissions = member.store.accounts.permissions(call.user)
            allowed = not self._host.config.operated and permissions is not None and permissions.is_root
        else:
            allowed = not self.token.is_set
        if allowed:
            if self._host.config.memory_limit and isinstance(call, ClientCall):
                self._host.engine.keep_callers([call.call_id])  # The operator gets in above the connection limit.
            self.dispatch(call, message, now)
        elif reason := self.token.read_error:
            text = f"{NO_TOKEN.message}, but this member cannot read that file: {reason}; make it readable"
            call.error(EtcdError(UNAUTHENTICATED, text))
        else:
            call.error(NO_TOKEN)

    # -- node status ---------------------------------------------------------------------------------------------------

    def _describe(self, call: Call, request: admin_pb2.DescribeRequest, _now: float) -> None:
        host, member = self._host, self._host.member
        # Only the operator may redirect links. On a standalone member this service can be open to every client.
        if member is not None and host.config.operated and request.peer_addresses:
            member.resolver.set_hints(request.peer_addresses)
        response = admin_pb2.DescribeResponse(
            phase=admin_pb2.PHASE_WAITING,
            identity=to_proto(host.identity),
            version=versions.RAFTKV_VERSION,
            host=host.config.host_name,
            uptime_milliseconds=int((monotonic() - host.started) * 1000),
            highest_feature_level=FEATURE_LEVEL,
            oldest_release=FIRST_RELEASE[0],
            integrity=host.integrity.describe() if host.integrity is not None else None,
            log_buffer_risk=self._log_buffer_risk,
            volume=member.space.describe() if member is not None else None,
        )
        if host.identity.retired:
            response.phase = admin_pb2.PHASE_RETIRED
        elif member is not None:
            raft, store = member.raft, member.store
            response.phase = admin_pb2.PHASE_OPENED if member.opened else admin_pb2.PHASE_LATCHED
            response.durability = str(member.log.level)
            response.medium = str(member.log.medium)
            response.alarms.extend(f"{name}: {text}" for name, text in sorted(member.log.alarms().items()))
            response.memory_full = member.quota.memory_full
            if member.quota.exceeded:
                response.alarms.append(f"{ALARM_NO_SPACE}: {member.quota.reason()}")
            response.alarms.extend(
                f"{alarm_name(alarm)}: raised for member {member_id:x}; see etcdctl alarm list"
                for alarm, member_id in sorted(member.store.alarms.raised)
                if member_id != host.identity.member_id or not member.quota.exceeded
            )
            response.ring_size_bytes, response.ring_used_bytes = log_buffer_bytes(member.log, host.config)
            response.leader_id = member.leader_id
            response.term = raft.term
            response.commit_index = raft.commit_index
            response.applied_index = store.applied_index
            response.last_index, response.last_term = raft.last_index, raft.last_term
            response.may_have_clients = host.frontend is not None and host.frontend.may_have_clients
            response.role = own_role(member)
            response.voter_ids.extend(sorted(raft.configuration.all_voters))
            if raft.configuration.voters_outgoing:
                response.incoming_voter_ids.extend(sorted(raft.configuration.voters))
                response.outgoing_voter_ids.extend(sorted(raft.configuration.voters_outgoing))
            response.withholds_vote = not member.may_vote
            response.dial_errors.update(host.dial_errors.current)
            response.blocked_by_disk = Condition.BLOCKED_BY_DISK in member.conditions
            response.commits_stalled = Condition.COMMITS_STALLED in member.conditions
            response.revision, response.writes_stopped = store.revision, store.alarms.fenced
            response.db_size_bytes = store.db_size_bytes
            response.defragmentation.CopyFrom(describe_defragmentation(member))
            response.feature_level = member.feature_level
            # use the latest configuration in the log, which may be committed at any moment
            response.oldest_release = FIRST_RELEASE.get(settings(raft.configuration.settings).feature_level, "")
        call.ok(response.SerializeToString())

    # -- identity -----------------------------------------------------------------------------------------------------

    def _bootstrap(self, call: Call, request: admin_pb2.BootstrapRequest, _now: float) -> None:
        if request.settings.opened:
            call.error(_failed_precondition("Bootstrap cannot open a cluster to clients; use SetSettings"))
            return
        initial_configuration = b""
        if request.identity.member_id:
            initial_configuration = bootstrap_configuration(
                request.identity, desired_settings(request.settings, b"")
            ).encode()
        self._issue(call, from_proto(request.identity, initial_configuration), admin_pb2.BootstrapResponse())

    def _join(self, call: Call, request: admin_pb2.JoinRequest, _now: float) -> None:
        self._issue(call, from_proto(request.identity, peers=request.peers), admin_pb2.JoinResponse())

    def _issue(self, call: Call, requested: Identity, response: Message) -> None:
        """Issues the node's identity once (M1). A repeat with the same content succeeds, and any other is rejected."""
        host = self._host
        if not host.config.operated:
            call.error(_failed_precondition("this member is standalone and derives its identity from its flags"))
            return
        try:
            issued = host.identity.issue(requested)
        except IdentityError as error:
            call.error(_failed_precondition(str(error)))
            return
        if host.member is None:
            host.adopt_identity(issued)
        call.ok(response.SerializeToString())

    # -- configuration ------------------------------------------------------------------------------------------------

    def _require_leader(self, call: Call) -> Member | None:
        member = self._host.member
        if member is None or not member.raft.is_leader:
            call.error(NOT_LEADER)
            return None
        return member

    def _get_configuration(self, call: Call, _request: Message, now: float) -> None:
        member = self._require_leader(call)
        if member is None:
            return

        def respond(error: EtcdError | None) -> None:
            if error is None and not member.raft.is_leader:
                error = NOT_LEADER
            if error is not None:
                call.error(error)
            else:
                call.ok(configuration_response(member, now).SerializeToString())

        member.reads.add(guarded(member.workers, call, respond), now)

    def _read_log(self, call: Call, request: admin_pb2.ReadLogRequest, now: float) -> None:
        """Returns log entries for a backup after a linearizable read, without which the archive's age would be
        unknown."""
        member, milliseconds = self._host.member, unix_milliseconds()
        if member is None:
            call.error(NO_LEADER)
            return

        def respond(error: EtcdError | None) -> None:
            if error is not None:
                call.error(error)
            else:
                member.admin_reads.entries(call, request, member.store, milliseconds)

        member.reads.add(guarded(member.workers, call, respond), now)

    def _read_snapshot(self, call: Call, request: admin_pb2.ReadSnapshotRequest, now: float) -> None:
        member = self._host.member
        if member is None:
            call.error(NO_LEADER)
        else:
            member.admin_reads.snapshot(call, request, now)

    def _change(self, call: Call, change: ConfigurationChange, decided_at: int, now: float) -> None:
        member = self._require_leader(call)
        if member is None:
            return

        def done(error: EtcdError | None, index: int) -> None:
            if error is not None:
                call.error(error)
            else:
                call.ok(admin_pb2.ConfigurationChanged(configuration_index=index).SerializeToString())

        member.changes.propose(change, decided_at, now, done)

    def _add_member(self, call: Call, request: admin_pb2.AddMemberRequest, now: float) -> None:
        identity = request.identity
        if not identity.member_id or not _is_url(identity.peer_url) or len(identity.disk_uuid) != 16:
            call.error(
                EtcdError(INVALID_ARGUMENT, "raftkv: a member requires an ID, a 16-byte disk UUID and a valid peer URL")
            )
            return
        member = self._require_leader(call)
        if member is None:
            return
        others = {
            encoded for member_id, encoded in member.configuration.members.items() if member_id != identity.member_id
        }
        if any(attributes(encoded).disk_uuid == identity.disk_uuid for encoded in others):
            call.error(_failed_precondition(f"disk {identity.disk_uuid.hex()} is bound to another member"))
            return
        change = ConfigurationChange(add_learners={identity.member_id: encode_attributes(identity)})
        self._change(call, change, request.decided_at_index, now)

    def _remove_member(self, call: Call, request: admin_pb2.RemoveMemberRequest, now: float) -> None:
        change = ConfigurationChange(remove=frozenset({request.member_id}))
        self._change(call, change, request.decided_at_index, now)

    def _set_settings(self, call: Call, request: admin_pb2.SetSettingsRequest, now: float) -> None:
        member = self._require_leader(call)
        if member is None:
            return
        desired = desired_settings(request.settings, member.configuration.settings)
        if desired.max_voters > 9 or (desired.max_voters and desired.max_voters % 2 == 0):
            call.error(EtcdError(INVALID_ARGUMENT, "raftkv: max_voters must be an odd number from 1 to 9"))
            return
        try:
            LeaderPreference.parse(desired.leader_preference)
        except ValueError as error:
            call.error(EtcdError(INVALID_ARGUMENT, f"raftkv: leader_preference: {error}"))
            return
        if len(desired.zones) > MAX_ZONED_MEMBERS or any(
            len(zone) > MAX_ZONE_CHARACTERS for zone in desired.zones.values()
        ):
            text = f"raftkv: zones allows at most {MAX_ZONED_MEMBERS} members and {MAX_ZONE_CHARACTERS} characters each"
            call.error(EtcdError(INVALID_ARGUMENT, text))
            return
        current = settings(member.configuration.settings)
        # While authentication is enabled, the setting cuts off no client of a replica cluster.
        may_await_auth = current.awaits_auth or (member.store.follows and member.store.accounts.enabled)
        if current.opened and (not desired.opened or (desired.awaits_auth and not may_await_auth)):
            call.error(_failed_precondition("a cluster that is open to clients cannot be closed again"))
            return
        encoded = encode_settings(desired)
        index, committed = member.raft.committed_configuration
        if encoded == committed.settings and index == request.decided_at_index and not member.changes.changing:
            call.ok(admin_pb2.ConfigurationChanged(configuration_index=index).SerializeToString())
            return
        self._change(call, ConfigurationChange(settings=encoded), request.decided_at_index, now)

    def _contents(self, call: Call, request: admin_pb2.ContentsRequest, _now: float) -> None:
        member, frontend = self._host.member, self._host.frontend
        if member is None or frontend is None:
            call.error(NO_LEADER)
            return
        watched = frontend.watches.watched(MAX_EXAMINED_WATCHES)
        member.admin_reads.contents(call, request, member.store, watched, frontend.watches.hub.watchers_total)

    def _resolve_dispute(self, call: Call, request: admin_pb2.ResolveDisputeRequest, _now: float) -> None:
        if self._host.integrity is None:
            call.error(_failed_precondition("this node has no identity yet"))
        else:
            self._host.integrity.resolve_dispute(call, request)

    def _restart_ticket(self, call: Call, request: admin_pb2.RestartTicketRequest, now: float) -> None:
        """Grants permission to restart a member, or responds with the reason for denying it (M11)."""
        member = self._require_leader(call)
        if member is None:
            return
        member_id, decided_at = request.member_id, request.decided_at_index
        reason = member.tickets.denial(member_id, now)
        if reason is not None:
            call.ok(admin_pb2.RestartTicketResponse(reason=reason).SerializeToString())
            return
        response = admin_pb2.RestartTicketResponse(
            granted=True,
            valid_seconds=VALID_SECONDS,
            hold_seconds=HOLD_SECONDS,
            sole_voter=member.configuration.voters == {member_id},
        )

        def done(error: EtcdError | None, index: int) -> None:
            response.configuration_index = index
            if error is not None:
                call.error(error)
            else:
                call.ok(response.SerializeToString())

        number = member.tickets.grant(member_id, decided_at, now, done)
        response.number = number

    # -- replication from another cluster ------------------------------------------------------------------------------

    def _follow(self, call: Call, request: admin_pb2.FollowStep, now: float) -> None:
        if self._host.member is None:
            call.error(NOT_LEADER)
        else:
            follow.propose_step(self._host.member, call, request, now)

    def _followed_keys(self, call: Call, request: admin_pb2.FollowedKeysRequest, now: float) -> None:
        if self._host.member is None:
            call.error(NOT_LEADER)
        else:
            follow.list_keys(self._host.member, call, request, now)

    def _followed_records(self, call: Call, request: admin_pb2.FollowedRecordsRequest, now: float) -> None:
        if self._host.member is None:
            call.error(NOT_LEADER)
        else:
            follow.list_records(self._host.member, call, request, now)

    def _followed_leases(self, call: Call, request: admin_pb2.FollowedLeasesRequest, now: float) -> None:
        if self._host.member is None:
            call.error(NOT_LEADER)
        else:
            follow.list_leases(self._host.member, call, now)

    # -- users ---------------------------------------------------------------------------------------------------------

    def _set_password_only(self, call: Call, request: admin_pb2.SetPasswordOnlyRequest, now: float) -> None:
        password_only.set_password_only(self._host.member, call, request, now)

    # -- quotas --------------------------------------------------------------------------------------------------------

    def _set_quota(self, call: Call, request: admin_pb2.Quota, now: float) -> None:
        prefix_quotas.set_quota(self._host.member, call, request, now)

    def _delete_quota(self, call: Call, request: admin_pb2.DeleteQuotaRequest, now: float) -> None:
        prefix_quotas.delete_quota(self._host.member, call, request, now)

    def _list_quotas(self, call: Call, _request: admin_pb2.ListQuotasRequest, now: float) -> None:
        prefix_quotas.list_quotas(self._host.member, call, now)

    # -- retirement ----------------------------------------------------------------------------------------------------

    def _retire(self, call: Call, request: admin_pb2.RetireRequest, _now: float) -> None:
        """Retires this member if the request names it exactly (M10).

        Its removal must be committed, unless the whole cluster is being deleted.
        """
        host = self._host
        identity = host.identity
        if not host.config.operated:
            call.error(_failed_precondition("this member is standalone; only operator-managed members can be retired"))
            return
        if (request.cluster_id, request.member_id, request.disk_uuid) != (
            identity.cluster_id, identity.member_id, identity.disk_uuid,
        ):  # fmt: skip
            call.error(
                _failed_precondition(
                    f"the request names another member: this is member {identity.member_id:x} "
                    f"of cluster {identity.cluster_id:x} on disk {identity.disk_uuid.hex()}"
                )
            )
            return
        if not request.cluster_deleted and not self._removal_known(request.configuration_index):
            call.error(
                _failed_precondition(f"the removal of member {identity.member_id:x} is not known to be committed")
            )
            return
        host.retire(identity)
        call.ok(admin_pb2.RetireResponse().SerializeToString())

    def _removal_known(self, configuration_index: int) -> bool:
        """Returns True if this member has seen its own removal, or `configuration_index` is later than its own.

        A removed member usually never learns of its removal, because the entry is not sent to it. The operator reads
        the removal linearizably and passes that configuration's index, which this member cannot have reached as a
        member.
        """
        member = self._host.member
        if member is None:
            return configuration_index > 0
        index, committed = member.raft.committed_configuration
        own_id = self._host.identity.member_id
        return own_id in committed.removed or configuration_index > index


def _is_url(text: str) -> bool:
    try:
        parse_url(text)
    except ValueError:
        return False
    return True


def own_role(member: Member) -> admin_pb2.Role:
    """Returns this member's role according to its own log."""
    if member.is_voter:
        return admin_pb2.ROLE_VOTER
    return admin_pb2.ROLE_STANDBY if member.is_standby else admin_pb2.ROLE_LEARNER


def log_buffer_risk(config: NodeConfig) -> str:
    """Returns why the configured log buffer cannot keep D18, or an empty string if it can."""
    if config.adr_medium != "local-disk" or config.adr_path is None or not config.adr_path.is_dir():
        return ""
    return rewrite_risk(config.adr_path, Environment().disks.mount_of(config.adr_path).kind)


def log_buffer_bytes(log: Log, config: NodeConfig) -> tuple[int, int]:
    """Returns the log buffer's total and used size in bytes. Both are 0 in disk mode."""
    if config.adr_path is None:
        return 0, 0
    return config.adr_size, round(log.pressure() * config.adr_size)


def configuration_response(member: Member, now: float) -> admin_pb2.GetConfigurationResponse:
    """Builds a response with the committed configuration and the leader's view of each member."""
    raft = member.raft
    index, committed = raft.committed_configuration
    desired = role_settings(committed.settings)
    response = admin_pb2.GetConfigurationResponse(
        cluster_id=member.identity.cluster_id,
        configuration_index=index,
        changing=member.changes.changing,
        leader_id=member.leader_id,
        term=raft.term,
        commit_index=raft.commit_index,
        removed=sorted(committed.removed),
        settings=settings(committed.settings),
        wished_voters=desired_voter_count(desired, committed.ids),
        quotas=[quota.limits for quota in member.store.quotas.ordered],
        password_only_users=sorted(name for name, user in member.store.accounts.users.items() if user.password_only),
    )
    if response.settings.HasField("restart"):
        response.restart.CopyFrom(response.settings.restart)
        response.settings.ClearField("restart")
    next_level = member.levels.level_status(now)
    response.next_feature_level = next_level.level
    response.level_waits_for = next_level.waits_for
    response.level_rises_in_seconds = next_level.rises_in_seconds
    states, runs = raft.status().members, member.admission.runs
    election_ticks = raft.config.election_ticks
    zone_of = zones(committed)
    for member_id in sorted(committed.ids):
        identity = admin_pb2.Identity()
        identity.CopyFrom(attributes(committed.members[member_id]))
        identity.cluster_id = member.identity.cluster_id
        identity.zone = zone_of[member_id]
        entry = response.members.add(identity=identity, role=_role(member, committed, member_id))
        if member_id in runs:
            entry.release, entry.highest_feature_level = runs[member_id].release, runs[member_id].level
        state = states.get(member_id)
        if state is None:
            continue
        entry.match_index = state.match
        entry.recent_active = state.answered_ticks_ago is not None and state.answered_ticks_ago <= election_ticks
        entry.caught_up = is_caught_up(state, election_ticks)
        entry.lag_entries = max(0, state.entries_behind)
        if state.ticks_behind is not None:
            entry.lag_milliseconds = state.ticks_behind * member.config.heartbeat_interval
    return response


def _role(member: Member, configuration: Configuration, member_id: int) -> admin_pb2.Role:
    if configuration.is_voter(member_id):
        return admin_pb2.ROLE_VOTER
    desired = role_settings(configuration.settings)
    waiting = desired.replicas > 0 and desired_voter_count(desired, configuration.ids) <= len(configuration.voters)
    return admin_pb2.ROLE_STANDBY if member_id in configuration.standbys or waiting else admin_pb2.ROLE_LEARNER
