from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Phase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PHASE_UNSPECIFIED: _ClassVar[Phase]
    PHASE_WAITING: _ClassVar[Phase]
    PHASE_LATCHED: _ClassVar[Phase]
    PHASE_OPENED: _ClassVar[Phase]
    PHASE_RETIRED: _ClassVar[Phase]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_VOTER: _ClassVar[Role]
    ROLE_LEARNER: _ClassVar[Role]
    ROLE_STANDBY: _ClassVar[Role]

class FollowPhase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FOLLOW_PHASE_NONE: _ClassVar[FollowPhase]
    FOLLOW_PHASE_LOADING: _ClassVar[FollowPhase]
    FOLLOW_PHASE_FOLLOWING: _ClassVar[FollowPhase]
    FOLLOW_PHASE_OPENED: _ClassVar[FollowPhase]
    FOLLOW_PHASE_TAKING_OVER: _ClassVar[FollowPhase]
PHASE_UNSPECIFIED: Phase
PHASE_WAITING: Phase
PHASE_LATCHED: Phase
PHASE_OPENED: Phase
PHASE_RETIRED: Phase
ROLE_UNSPECIFIED: Role
ROLE_VOTER: Role
ROLE_LEARNER: Role
ROLE_STANDBY: Role
FOLLOW_PHASE_NONE: FollowPhase
FOLLOW_PHASE_LOADING: FollowPhase
FOLLOW_PHASE_FOLLOWING: FollowPhase
FOLLOW_PHASE_OPENED: FollowPhase
FOLLOW_PHASE_TAKING_OVER: FollowPhase

class Identity(_message.Message):
    __slots__ = ("cluster_id", "member_id", "number", "disk_uuid", "name", "peer_url", "client_urls", "zone", "voter_wished")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DISK_UUID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URL_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    VOTER_WISHED_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    number: int
    disk_uuid: bytes
    name: str
    peer_url: str
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    zone: str
    voter_wished: bool
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., number: _Optional[int] = ..., disk_uuid: _Optional[bytes] = ..., name: _Optional[str] = ..., peer_url: _Optional[str] = ..., client_urls: _Optional[_Iterable[str]] = ..., zone: _Optional[str] = ..., voter_wished: _Optional[bool] = ...) -> None: ...

class Settings(_message.Message):
    __slots__ = ("replicas", "max_voters", "promote_after_milliseconds", "leaving", "opened", "leader_preference", "zones", "finalize_after_seconds", "awaits_auth", "restart", "feature_level", "min_revision")
    class ZonesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    MAX_VOTERS_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_AFTER_MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    OPENED_FIELD_NUMBER: _ClassVar[int]
    LEADER_PREFERENCE_FIELD_NUMBER: _ClassVar[int]
    ZONES_FIELD_NUMBER: _ClassVar[int]
    FINALIZE_AFTER_SECONDS_FIELD_NUMBER: _ClassVar[int]
    AWAITS_AUTH_FIELD_NUMBER: _ClassVar[int]
    RESTART_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    MIN_REVISION_FIELD_NUMBER: _ClassVar[int]
    replicas: int
    max_voters: int
    promote_after_milliseconds: int
    leaving: _containers.RepeatedScalarFieldContainer[int]
    opened: bool
    leader_preference: _containers.RepeatedScalarFieldContainer[str]
    zones: _containers.ScalarMap[int, str]
    finalize_after_seconds: int
    awaits_auth: bool
    restart: Ticket
    feature_level: int
    min_revision: int
    def __init__(self, replicas: _Optional[int] = ..., max_voters: _Optional[int] = ..., promote_after_milliseconds: _Optional[int] = ..., leaving: _Optional[_Iterable[int]] = ..., opened: _Optional[bool] = ..., leader_preference: _Optional[_Iterable[str]] = ..., zones: _Optional[_Mapping[int, str]] = ..., finalize_after_seconds: _Optional[int] = ..., awaits_auth: _Optional[bool] = ..., restart: _Optional[_Union[Ticket, _Mapping]] = ..., feature_level: _Optional[int] = ..., min_revision: _Optional[int] = ...) -> None: ...

class Ticket(_message.Message):
    __slots__ = ("member_id", "generation", "number")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    generation: int
    number: int
    def __init__(self, member_id: _Optional[int] = ..., generation: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class DescribeRequest(_message.Message):
    __slots__ = ("peer_addresses",)
    class PeerAddressesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PEER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    peer_addresses: _containers.ScalarMap[str, str]
    def __init__(self, peer_addresses: _Optional[_Mapping[str, str]] = ...) -> None: ...

class DescribeResponse(_message.Message):
    __slots__ = ("phase", "identity", "version", "durability", "medium", "ring_size_bytes", "ring_used_bytes", "host", "leader_id", "term", "commit_index", "applied_index", "role", "revision", "db_size_bytes", "uptime_milliseconds", "alarms", "voter_ids", "feature_level", "highest_feature_level", "oldest_release", "last_index", "last_term", "writes_stopped", "log_buffer_risk", "may_have_clients", "defragmentation", "integrity", "volume", "dial_errors", "blocked_by_disk", "commits_stalled", "withholds_vote", "incoming_voter_ids", "outgoing_voter_ids", "memory_full")
    class DialErrorsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    PHASE_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DURABILITY_FIELD_NUMBER: _ClassVar[int]
    MEDIUM_FIELD_NUMBER: _ClassVar[int]
    RING_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RING_USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DB_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    VOTER_IDS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    OLDEST_RELEASE_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    WRITES_STOPPED_FIELD_NUMBER: _ClassVar[int]
    LOG_BUFFER_RISK_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    DEFRAGMENTATION_FIELD_NUMBER: _ClassVar[int]
    INTEGRITY_FIELD_NUMBER: _ClassVar[int]
    VOLUME_FIELD_NUMBER: _ClassVar[int]
    DIAL_ERRORS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_BY_DISK_FIELD_NUMBER: _ClassVar[int]
    COMMITS_STALLED_FIELD_NUMBER: _ClassVar[int]
    WITHHOLDS_VOTE_FIELD_NUMBER: _ClassVar[int]
    INCOMING_VOTER_IDS_FIELD_NUMBER: _ClassVar[int]
    OUTGOING_VOTER_IDS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FULL_FIELD_NUMBER: _ClassVar[int]
    phase: Phase
    identity: Identity
    version: str
    durability: str
    medium: str
    ring_size_bytes: int
    ring_used_bytes: int
    host: str
    leader_id: int
    term: int
    commit_index: int
    applied_index: int
    role: Role
    revision: int
    db_size_bytes: int
    uptime_milliseconds: int
    alarms: _containers.RepeatedScalarFieldContainer[str]
    voter_ids: _containers.RepeatedScalarFieldContainer[int]
    feature_level: int
    highest_feature_level: int
    oldest_release: str
    last_index: int
    last_term: int
    writes_stopped: bool
    log_buffer_risk: str
    may_have_clients: bool
    defragmentation: Defragmentation
    integrity: Integrity
    volume: Volume
    dial_errors: _containers.ScalarMap[int, str]
    blocked_by_disk: bool
    commits_stalled: bool
    withholds_vote: bool
    incoming_voter_ids: _containers.RepeatedScalarFieldContainer[int]
    outgoing_voter_ids: _containers.RepeatedScalarFieldContainer[int]
    memory_full: bool
    def __init__(self, phase: _Optional[_Union[Phase, str]] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ..., version: _Optional[str] = ..., durability: _Optional[str] = ..., medium: _Optional[str] = ..., ring_size_bytes: _Optional[int] = ..., ring_used_bytes: _Optional[int] = ..., host: _Optional[str] = ..., leader_id: _Optional[int] = ..., term: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., role: _Optional[_Union[Role, str]] = ..., revision: _Optional[int] = ..., db_size_bytes: _Optional[int] = ..., uptime_milliseconds: _Optional[int] = ..., alarms: _Optional[_Iterable[str]] = ..., voter_ids: _Optional[_Iterable[int]] = ..., feature_level: _Optional[int] = ..., highest_feature_level: _Optional[int] = ..., oldest_release: _Optional[str] = ..., last_index: _Optional[int] = ..., last_term: _Optional[int] = ..., writes_stopped: _Optional[bool] = ..., log_buffer_risk: _Optional[str] = ..., may_have_clients: _Optional[bool] = ..., defragmentation: _Optional[_Union[Defragmentation, _Mapping]] = ..., integrity: _Optional[_Union[Integrity, _Mapping]] = ..., volume: _Optional[_Union[Volume, _Mapping]] = ..., dial_errors: _Optional[_Mapping[int, str]] = ..., blocked_by_disk: _Optional[bool] = ..., commits_stalled: _Optional[bool] = ..., withholds_vote: _Optional[bool] = ..., incoming_voter_ids: _Optional[_Iterable[int]] = ..., outgoing_voter_ids: _Optional[_Iterable[int]] = ..., memory_full: _Optional[bool] = ...) -> None: ...

class Volume(_message.Message):
    __slots__ = ("free_bytes", "total_bytes", "full", "paused")
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    FULL_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    free_bytes: int
    total_bytes: int
    full: bool
    paused: bool
    def __init__(self, free_bytes: _Optional[int] = ..., total_bytes: _Optional[int] = ..., full: _Optional[bool] = ..., paused: _Optional[bool] = ...) -> None: ...

class Integrity(_message.Message):
    __slots__ = ("damage", "repair_error", "repairs", "repeated_damage", "scrubbed_unix_seconds", "scrub_overdue", "divergence", "verified_ids", "dispute", "missing_files", "cannot_restart")
    DAMAGE_FIELD_NUMBER: _ClassVar[int]
    REPAIR_ERROR_FIELD_NUMBER: _ClassVar[int]
    REPAIRS_FIELD_NUMBER: _ClassVar[int]
    REPEATED_DAMAGE_FIELD_NUMBER: _ClassVar[int]
    SCRUBBED_UNIX_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SCRUB_OVERDUE_FIELD_NUMBER: _ClassVar[int]
    DIVERGENCE_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_IDS_FIELD_NUMBER: _ClassVar[int]
    DISPUTE_FIELD_NUMBER: _ClassVar[int]
    MISSING_FILES_FIELD_NUMBER: _ClassVar[int]
    CANNOT_RESTART_FIELD_NUMBER: _ClassVar[int]
    damage: str
    repair_error: str
    repairs: int
    repeated_damage: bool
    scrubbed_unix_seconds: int
    scrub_overdue: bool
    divergence: str
    verified_ids: _containers.RepeatedScalarFieldContainer[int]
    dispute: Dispute
    missing_files: str
    cannot_restart: str
    def __init__(self, damage: _Optional[str] = ..., repair_error: _Optional[str] = ..., repairs: _Optional[int] = ..., repeated_damage: _Optional[bool] = ..., scrubbed_unix_seconds: _Optional[int] = ..., scrub_overdue: _Optional[bool] = ..., divergence: _Optional[str] = ..., verified_ids: _Optional[_Iterable[int]] = ..., dispute: _Optional[_Union[Dispute, _Mapping]] = ..., missing_files: _Optional[str] = ..., cannot_restart: _Optional[str] = ...) -> None: ...

class Dispute(_message.Message):
    __slots__ = ("id", "groups", "decided")
    class Group(_message.Message):
        __slots__ = ("member_ids", "names", "rejected")
        MEMBER_IDS_FIELD_NUMBER: _ClassVar[int]
        NAMES_FIELD_NUMBER: _ClassVar[int]
        REJECTED_FIELD_NUMBER: _ClassVar[int]
        member_ids: _containers.RepeatedScalarFieldContainer[int]
        names: _containers.RepeatedScalarFieldContainer[str]
        rejected: bool
        def __init__(self, member_ids: _Optional[_Iterable[int]] = ..., names: _Optional[_Iterable[str]] = ..., rejected: _Optional[bool] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    DECIDED_FIELD_NUMBER: _ClassVar[int]
    id: str
    groups: _containers.RepeatedCompositeFieldContainer[Dispute.Group]
    decided: bool
    def __init__(self, id: _Optional[str] = ..., groups: _Optional[_Iterable[_Union[Dispute.Group, _Mapping]]] = ..., decided: _Optional[bool] = ...) -> None: ...

class ResolveDisputeRequest(_message.Message):
    __slots__ = ("dispute_id", "member_id")
    DISPUTE_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    dispute_id: str
    member_id: int
    def __init__(self, dispute_id: _Optional[str] = ..., member_id: _Optional[int] = ...) -> None: ...

class Defragmentation(_message.Message):
    __slots__ = ("reclaimable_bytes", "active", "finished_unix_seconds", "reclaimed_bytes", "error")
    RECLAIMABLE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_FIELD_NUMBER: _ClassVar[int]
    FINISHED_UNIX_SECONDS_FIELD_NUMBER: _ClassVar[int]
    RECLAIMED_BYTES_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    reclaimable_bytes: int
    active: bool
    finished_unix_seconds: int
    reclaimed_bytes: int
    error: str
    def __init__(self, reclaimable_bytes: _Optional[int] = ..., active: _Optional[bool] = ..., finished_unix_seconds: _Optional[int] = ..., reclaimed_bytes: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class BootstrapRequest(_message.Message):
    __slots__ = ("identity", "settings")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    settings: Settings
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., settings: _Optional[_Union[Settings, _Mapping]] = ...) -> None: ...

class BootstrapResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("identity", "peers")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    peers: _containers.RepeatedCompositeFieldContainer[Identity]
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., peers: _Optional[_Iterable[_Union[Identity, _Mapping]]] = ...) -> None: ...

class JoinResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetConfigurationRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MemberState(_message.Message):
    __slots__ = ("identity", "role", "match_index", "recent_active", "caught_up", "lag_entries", "lag_milliseconds", "release", "highest_feature_level")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    RECENT_ACTIVE_FIELD_NUMBER: _ClassVar[int]
    CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LAG_MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    role: Role
    match_index: int
    recent_active: bool
    caught_up: bool
    lag_entries: int
    lag_milliseconds: int
    release: str
    highest_feature_level: int
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., role: _Optional[_Union[Role, str]] = ..., match_index: _Optional[int] = ..., recent_active: _Optional[bool] = ..., caught_up: _Optional[bool] = ..., lag_entries: _Optional[int] = ..., lag_milliseconds: _Optional[int] = ..., release: _Optional[str] = ..., highest_feature_level: _Optional[int] = ...) -> None: ...

class GetConfigurationResponse(_message.Message):
    __slots__ = ("cluster_id", "configuration_index", "changing", "leader_id", "term", "commit_index", "members", "removed", "settings", "wished_voters", "restart", "next_feature_level", "level_waits_for", "level_rises_in_seconds", "quotas", "password_only_users")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    CHANGING_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    WISHED_VOTERS_FIELD_NUMBER: _ClassVar[int]
    RESTART_FIELD_NUMBER: _ClassVar[int]
    NEXT_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    LEVEL_WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    LEVEL_RISES_IN_SECONDS_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_ONLY_USERS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    configuration_index: int
    changing: bool
    leader_id: int
    term: int
    commit_index: int
    members: _containers.RepeatedCompositeFieldContainer[MemberState]
    removed: _containers.RepeatedScalarFieldContainer[int]
    settings: Settings
    wished_voters: int
    restart: Ticket
    next_feature_level: int
    level_waits_for: str
    level_rises_in_seconds: int
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    password_only_users: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster_id: _Optional[int] = ..., configuration_index: _Optional[int] = ..., changing: _Optional[bool] = ..., leader_id: _Optional[int] = ..., term: _Optional[int] = ..., commit_index: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberState, _Mapping]]] = ..., removed: _Optional[_Iterable[int]] = ..., settings: _Optional[_Union[Settings, _Mapping]] = ..., wished_voters: _Optional[int] = ..., restart: _Optional[_Union[Ticket, _Mapping]] = ..., next_feature_level: _Optional[int] = ..., level_waits_for: _Optional[str] = ..., level_rises_in_seconds: _Optional[int] = ..., quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ..., password_only_users: _Optional[_Iterable[str]] = ...) -> None: ...

class SetPasswordOnlyRequest(_message.Message):
    __slots__ = ("user", "password_only")
    USER_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_ONLY_FIELD_NUMBER: _ClassVar[int]
    user: str
    password_only: bool
    def __init__(self, user: _Optional[str] = ..., password_only: _Optional[bool] = ...) -> None: ...

class SetPasswordOnlyResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AddMemberRequest(_message.Message):
    __slots__ = ("decided_at_index", "identity")
    DECIDED_AT_INDEX_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    decided_at_index: int
    identity: Identity
    def __init__(self, decided_at_index: _Optional[int] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ...) -> None: ...

class RemoveMemberRequest(_message.Message):
    __slots__ = ("decided_at_index", "member_id")
    DECIDED_AT_INDEX_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    decided_at_index: int
    member_id: int
    def __init__(self, decided_at_index: _Optional[int] = ..., member_id: _Optional[int] = ...) -> None: ...

class SetSettingsRequest(_message.Message):
    __slots__ = ("decided_at_index", "settings")
    DECIDED_AT_INDEX_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    decided_at_index: int
    settings: Settings
    def __init__(self, decided_at_index: _Optional[int] = ..., settings: _Optional[_Union[Settings, _Mapping]] = ...) -> None: ...

class ConfigurationChanged(_message.Message):
    __slots__ = ("configuration_index",)
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    configuration_index: int
    def __init__(self, configuration_index: _Optional[int] = ...) -> None: ...

class RestartTicketRequest(_message.Message):
    __slots__ = ("member_id", "decided_at_index")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    DECIDED_AT_INDEX_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    decided_at_index: int
    def __init__(self, member_id: _Optional[int] = ..., decided_at_index: _Optional[int] = ...) -> None: ...

class RestartTicketResponse(_message.Message):
    __slots__ = ("granted", "reason", "valid_seconds", "hold_seconds", "sole_voter", "number", "configuration_index")
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    VALID_SECONDS_FIELD_NUMBER: _ClassVar[int]
    HOLD_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SOLE_VOTER_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    granted: bool
    reason: str
    valid_seconds: int
    hold_seconds: int
    sole_voter: bool
    number: int
    configuration_index: int
    def __init__(self, granted: _Optional[bool] = ..., reason: _Optional[str] = ..., valid_seconds: _Optional[int] = ..., hold_seconds: _Optional[int] = ..., sole_voter: _Optional[bool] = ..., number: _Optional[int] = ..., configuration_index: _Optional[int] = ...) -> None: ...

class RetireRequest(_message.Message):
    __slots__ = ("cluster_id", "member_id", "disk_uuid", "configuration_index", "cluster_deleted")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    DISK_UUID_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_DELETED_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    disk_uuid: bytes
    configuration_index: int
    cluster_deleted: bool
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., disk_uuid: _Optional[bytes] = ..., configuration_index: _Optional[int] = ..., cluster_deleted: _Optional[bool] = ...) -> None: ...

class RetireResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FollowStep(_message.Message):
    __slots__ = ("source_cluster_id", "phase", "after", "ids", "records", "revision", "compact_revision", "gone", "leases", "ended_leases", "accounts", "source_revision", "claims", "claim", "confirms_ttls", "first_missed_revision", "last_missed_revision", "former_source", "source_problem", "password_only_users")
    SOURCE_CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    ENDED_LEASES_FIELD_NUMBER: _ClassVar[int]
    ACCOUNTS_FIELD_NUMBER: _ClassVar[int]
    SOURCE_REVISION_FIELD_NUMBER: _ClassVar[int]
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    CONFIRMS_TTLS_FIELD_NUMBER: _ClassVar[int]
    FIRST_MISSED_REVISION_FIELD_NUMBER: _ClassVar[int]
    LAST_MISSED_REVISION_FIELD_NUMBER: _ClassVar[int]
    FORMER_SOURCE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_ONLY_USERS_FIELD_NUMBER: _ClassVar[int]
    source_cluster_id: int
    phase: FollowPhase
    after: bytes
    ids: bytes
    records: _containers.RepeatedScalarFieldContainer[bytes]
    revision: int
    compact_revision: int
    gone: _containers.RepeatedScalarFieldContainer[bytes]
    leases: _containers.RepeatedCompositeFieldContainer[FollowedLease]
    ended_leases: _containers.RepeatedScalarFieldContainer[int]
    accounts: FollowedAccounts
    source_revision: int
    claims: bool
    claim: int
    confirms_ttls: bool
    first_missed_revision: int
    last_missed_revision: int
    former_source: FormerSource
    source_problem: SourceProblem
    password_only_users: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, source_cluster_id: _Optional[int] = ..., phase: _Optional[_Union[FollowPhase, str]] = ..., after: _Optional[bytes] = ..., ids: _Optional[bytes] = ..., records: _Optional[_Iterable[bytes]] = ..., revision: _Optional[int] = ..., compact_revision: _Optional[int] = ..., gone: _Optional[_Iterable[bytes]] = ..., leases: _Optional[_Iterable[_Union[FollowedLease, _Mapping]]] = ..., ended_leases: _Optional[_Iterable[int]] = ..., accounts: _Optional[_Union[FollowedAccounts, _Mapping]] = ..., source_revision: _Optional[int] = ..., claims: _Optional[bool] = ..., claim: _Optional[int] = ..., confirms_ttls: _Optional[bool] = ..., first_missed_revision: _Optional[int] = ..., last_missed_revision: _Optional[int] = ..., former_source: _Optional[_Union[FormerSource, _Mapping]] = ..., source_problem: _Optional[_Union[SourceProblem, _Mapping]] = ..., password_only_users: _Optional[_Iterable[str]] = ...) -> None: ...

class FormerSource(_message.Message):
    __slots__ = ("state", "promoted_unix_milliseconds", "revision", "accepts_writes", "auth_revision", "auth_enabled", "missed_users")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNWATCHED: _ClassVar[FormerSource.State]
        LOST: _ClassVar[FormerSource.State]
        FENCED: _ClassVar[FormerSource.State]
        RUNNING: _ClassVar[FormerSource.State]
        CLOSED: _ClassVar[FormerSource.State]
    UNWATCHED: FormerSource.State
    LOST: FormerSource.State
    FENCED: FormerSource.State
    RUNNING: FormerSource.State
    CLOSED: FormerSource.State
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROMOTED_UNIX_MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_WRITES_FIELD_NUMBER: _ClassVar[int]
    AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
    AUTH_ENABLED_FIELD_NUMBER: _ClassVar[int]
    MISSED_USERS_FIELD_NUMBER: _ClassVar[int]
    state: FormerSource.State
    promoted_unix_milliseconds: int
    revision: int
    accepts_writes: bool
    auth_revision: int
    auth_enabled: bool
    missed_users: str
    def __init__(self, state: _Optional[_Union[FormerSource.State, str]] = ..., promoted_unix_milliseconds: _Optional[int] = ..., revision: _Optional[int] = ..., accepts_writes: _Optional[bool] = ..., auth_revision: _Optional[int] = ..., auth_enabled: _Optional[bool] = ..., missed_users: _Optional[str] = ...) -> None: ...

class SourceProblem(_message.Message):
    __slots__ = ("error", "is_unreachable")
    ERROR_FIELD_NUMBER: _ClassVar[int]
    IS_UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    error: str
    is_unreachable: bool
    def __init__(self, error: _Optional[str] = ..., is_unreachable: _Optional[bool] = ...) -> None: ...

class FollowedLease(_message.Message):
    __slots__ = ("id", "granted_seconds")
    ID_FIELD_NUMBER: _ClassVar[int]
    GRANTED_SECONDS_FIELD_NUMBER: _ClassVar[int]
    id: int
    granted_seconds: int
    def __init__(self, id: _Optional[int] = ..., granted_seconds: _Optional[int] = ...) -> None: ...

class FollowedAccounts(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[FollowedAccount]
    def __init__(self, records: _Optional[_Iterable[_Union[FollowedAccount, _Mapping]]] = ...) -> None: ...

class FollowedAccount(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class FollowState(_message.Message):
    __slots__ = ("phase", "source_cluster_id", "position", "revision", "compact_revision", "source_revision", "taken", "claim", "silent_seconds", "first_missed_revision", "last_missed_revision", "former_source", "source_problem")
    PHASE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    SOURCE_REVISION_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    SILENT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    FIRST_MISSED_REVISION_FIELD_NUMBER: _ClassVar[int]
    LAST_MISSED_REVISION_FIELD_NUMBER: _ClassVar[int]
    FORMER_SOURCE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    phase: FollowPhase
    source_cluster_id: int
    position: bytes
    revision: int
    compact_revision: int
    source_revision: int
    taken: bool
    claim: int
    silent_seconds: int
    first_missed_revision: int
    last_missed_revision: int
    former_source: FormerSource
    source_problem: SourceProblem
    def __init__(self, phase: _Optional[_Union[FollowPhase, str]] = ..., source_cluster_id: _Optional[int] = ..., position: _Optional[bytes] = ..., revision: _Optional[int] = ..., compact_revision: _Optional[int] = ..., source_revision: _Optional[int] = ..., taken: _Optional[bool] = ..., claim: _Optional[int] = ..., silent_seconds: _Optional[int] = ..., first_missed_revision: _Optional[int] = ..., last_missed_revision: _Optional[int] = ..., former_source: _Optional[_Union[FormerSource, _Mapping]] = ..., source_problem: _Optional[_Union[SourceProblem, _Mapping]] = ...) -> None: ...

class FollowedKeysRequest(_message.Message):
    __slots__ = ("after",)
    AFTER_FIELD_NUMBER: _ClassVar[int]
    after: bytes
    def __init__(self, after: _Optional[bytes] = ...) -> None: ...

class FollowedKeysResponse(_message.Message):
    __slots__ = ("keys", "ids")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    ids: bytes
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ..., ids: _Optional[bytes] = ...) -> None: ...

class FollowedRecordsRequest(_message.Message):
    __slots__ = ("start",)
    START_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    def __init__(self, start: _Optional[bytes] = ...) -> None: ...

class FollowedRecordsResponse(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[FollowedRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[FollowedRecord, _Mapping]]] = ...) -> None: ...

class FollowedRecord(_message.Message):
    __slots__ = ("id", "key_digest", "digest")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEY_DIGEST_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    id: bytes
    key_digest: bytes
    digest: bytes
    def __init__(self, id: _Optional[bytes] = ..., key_digest: _Optional[bytes] = ..., digest: _Optional[bytes] = ...) -> None: ...

class FollowedLeasesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FollowedLeasesResponse(_message.Message):
    __slots__ = ("ids", "granted_seconds", "unconfirmed")
    IDS_FIELD_NUMBER: _ClassVar[int]
    GRANTED_SECONDS_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[int]
    granted_seconds: _containers.RepeatedScalarFieldContainer[int]
    unconfirmed: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, ids: _Optional[_Iterable[int]] = ..., granted_seconds: _Optional[_Iterable[int]] = ..., unconfirmed: _Optional[_Iterable[int]] = ...) -> None: ...

class ReadLogRequest(_message.Message):
    __slots__ = ("after_index", "after_term")
    AFTER_INDEX_FIELD_NUMBER: _ClassVar[int]
    AFTER_TERM_FIELD_NUMBER: _ClassVar[int]
    after_index: int
    after_term: int
    def __init__(self, after_index: _Optional[int] = ..., after_term: _Optional[int] = ...) -> None: ...

class LogEntry(_message.Message):
    __slots__ = ("term", "type", "data")
    TERM_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    term: int
    type: int
    data: bytes
    def __init__(self, term: _Optional[int] = ..., type: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class ReadLogResponse(_message.Message):
    __slots__ = ("cluster_id", "unix_milliseconds", "applied_index", "revision", "entries", "gone", "disputed")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    UNIX_MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    DISPUTED_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    unix_milliseconds: int
    applied_index: int
    revision: int
    entries: _containers.RepeatedCompositeFieldContainer[LogEntry]
    gone: bool
    disputed: bool
    def __init__(self, cluster_id: _Optional[int] = ..., unix_milliseconds: _Optional[int] = ..., applied_index: _Optional[int] = ..., revision: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[LogEntry, _Mapping]]] = ..., gone: _Optional[bool] = ..., disputed: _Optional[bool] = ...) -> None: ...

class ReadSnapshotRequest(_message.Message):
    __slots__ = ("number", "offset")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    number: int
    offset: int
    def __init__(self, number: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...

class ReadSnapshotResponse(_message.Message):
    __slots__ = ("number", "cluster_id", "index", "term", "revision", "data", "last", "disputed")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    DISPUTED_FIELD_NUMBER: _ClassVar[int]
    number: int
    cluster_id: int
    index: int
    term: int
    revision: int
    data: bytes
    last: bool
    disputed: bool
    def __init__(self, number: _Optional[int] = ..., cluster_id: _Optional[int] = ..., index: _Optional[int] = ..., term: _Optional[int] = ..., revision: _Optional[int] = ..., data: _Optional[bytes] = ..., last: _Optional[bool] = ..., disputed: _Optional[bool] = ...) -> None: ...

class ContentsRequest(_message.Message):
    __slots__ = ("depth", "latest")
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    LATEST_FIELD_NUMBER: _ClassVar[int]
    depth: int
    latest: int
    def __init__(self, depth: _Optional[int] = ..., latest: _Optional[int] = ...) -> None: ...

class ContentsResponse(_message.Message):
    __slots__ = ("revision", "prefixes", "writers", "watching", "watches", "watches_seen", "entries")
    class Prefix(_message.Message):
        __slots__ = ("prefix", "keys", "bytes", "old_records", "old_bytes", "writes", "written_bytes")
        PREFIX_FIELD_NUMBER: _ClassVar[int]
        KEYS_FIELD_NUMBER: _ClassVar[int]
        BYTES_FIELD_NUMBER: _ClassVar[int]
        OLD_RECORDS_FIELD_NUMBER: _ClassVar[int]
        OLD_BYTES_FIELD_NUMBER: _ClassVar[int]
        WRITES_FIELD_NUMBER: _ClassVar[int]
        WRITTEN_BYTES_FIELD_NUMBER: _ClassVar[int]
        prefix: bytes
        keys: int
        bytes: int
        old_records: int
        old_bytes: int
        writes: int
        written_bytes: int
        def __init__(self, prefix: _Optional[bytes] = ..., keys: _Optional[int] = ..., bytes: _Optional[int] = ..., old_records: _Optional[int] = ..., old_bytes: _Optional[int] = ..., writes: _Optional[int] = ..., written_bytes: _Optional[int] = ...) -> None: ...
    class Writer(_message.Message):
        __slots__ = ("user", "member_id", "writes", "bytes")
        USER_FIELD_NUMBER: _ClassVar[int]
        MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
        WRITES_FIELD_NUMBER: _ClassVar[int]
        BYTES_FIELD_NUMBER: _ClassVar[int]
        user: str
        member_id: int
        writes: int
        bytes: int
        def __init__(self, user: _Optional[str] = ..., member_id: _Optional[int] = ..., writes: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...
    class Watching(_message.Message):
        __slots__ = ("prefix", "user", "watches")
        PREFIX_FIELD_NUMBER: _ClassVar[int]
        USER_FIELD_NUMBER: _ClassVar[int]
        WATCHES_FIELD_NUMBER: _ClassVar[int]
        prefix: bytes
        user: str
        watches: int
        def __init__(self, prefix: _Optional[bytes] = ..., user: _Optional[str] = ..., watches: _Optional[int] = ...) -> None: ...
    REVISION_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    WATCHING_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    WATCHES_SEEN_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    revision: int
    prefixes: _containers.RepeatedCompositeFieldContainer[ContentsResponse.Prefix]
    writers: _containers.RepeatedCompositeFieldContainer[ContentsResponse.Writer]
    watching: _containers.RepeatedCompositeFieldContainer[ContentsResponse.Watching]
    watches: int
    watches_seen: int
    entries: int
    def __init__(self, revision: _Optional[int] = ..., prefixes: _Optional[_Iterable[_Union[ContentsResponse.Prefix, _Mapping]]] = ..., writers: _Optional[_Iterable[_Union[ContentsResponse.Writer, _Mapping]]] = ..., watching: _Optional[_Iterable[_Union[ContentsResponse.Watching, _Mapping]]] = ..., watches: _Optional[int] = ..., watches_seen: _Optional[int] = ..., entries: _Optional[int] = ...) -> None: ...

class Quota(_message.Message):
    __slots__ = ("prefix", "max_bytes", "max_keys", "declared")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_KEYS_FIELD_NUMBER: _ClassVar[int]
    DECLARED_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    max_bytes: int
    max_keys: int
    declared: bool
    def __init__(self, prefix: _Optional[bytes] = ..., max_bytes: _Optional[int] = ..., max_keys: _Optional[int] = ..., declared: _Optional[bool] = ...) -> None: ...

class StoredQuotas(_message.Message):
    __slots__ = ("quotas",)
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    def __init__(self, quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ...) -> None: ...

class QuotaUsage(_message.Message):
    __slots__ = ("quota", "used_bytes", "used_keys")
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    USED_KEYS_FIELD_NUMBER: _ClassVar[int]
    quota: Quota
    used_bytes: int
    used_keys: int
    def __init__(self, quota: _Optional[_Union[Quota, _Mapping]] = ..., used_bytes: _Optional[int] = ..., used_keys: _Optional[int] = ...) -> None: ...

class DeleteQuotaRequest(_message.Message):
    __slots__ = ("prefix",)
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    def __init__(self, prefix: _Optional[bytes] = ...) -> None: ...

class DeleteQuotaResponse(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: bool
    def __init__(self, deleted: _Optional[bool] = ...) -> None: ...

class ListQuotasRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListQuotasResponse(_message.Message):
    __slots__ = ("quotas",)
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    quotas: _containers.RepeatedCompositeFieldContainer[QuotaUsage]
    def __init__(self, quotas: _Optional[_Iterable[_Union[QuotaUsage, _Mapping]]] = ...) -> None: ...
