"""The observed state on which decisions are based: typed views of one cluster's objects and members.

``Observed`` is an immutable value that holds everything that ``decide`` may observe. That includes the current time and
the random IDs that it may assign, so a decision depends on nothing else. The ``read`` constructors take plain
Kubernetes objects and keep only the fields that decisions need.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Any, Self, TypeVar

from raftkv_operator.api import constants
from raftkv_operator.api.addresses import host_port
from raftkv_operator.api.auth import Step
from raftkv_operator.api.bootstrap_requests import decode_requests
from raftkv_operator.api.claims import missing_protection
from raftkv_operator.api.cluster_defaults import Defaults, read_defaults
from raftkv_operator.api.last_backup import LastBackup
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.template import Template
from raftkv_operator.api.tls import Stage
from raftkv_operator.api.types import ClusterIdentity, Object, hex_id
from raftkv_operator.api.versions import leads_to, older
from raftkv_operator.certificates.plan import Certificates
from raftkv_operator.observe.containers import (
    MEMBER_CONTAINER,
    MESSAGE_LIMIT_CHARACTERS,
    OOM_KILLED,
    container_spec,
    container_status,
    current_termination,
    exit_message,
)
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.replication import Following
from raftkv_operator.observe.secrets import SecretView


def parse_time(text: str | None) -> datetime | None:
    """Parses a timestamp. Returns None if it is unset or invalid. A timestamp without a time zone is read as UTC."""
    if not text:
        return None
    try:
        moment = datetime.fromisoformat(text.replace("Z", "+00:00"))
    except ValueError:
        return None
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def format_time(moment: datetime) -> str:
    """Formats a timestamp as the Kubernetes API does: in UTC, with whole seconds."""
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


V = TypeVar("V", "ClaimView", "StatefulSetView", "PodView")


class NodePhase(Enum):
    """Lifecycle phase of a member process (``raftkv.admin.v1.Phase``)."""

    WAITING = 1
    LATCHED = 2
    OPENED = 3
    RETIRED = 4


class Role(Enum):
    """A member's role in the configuration (``raftkv.admin.v1.Role``)."""

    VOTER = 1
    LEARNER = 2
    STANDBY = 3


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """A member's identity, as represented in the admin API."""

    cluster_id: int
    member_id: int
    number: int
    disk_uuid: str
    name: str
    peer_url: str
    client_urls: tuple[str, ...]
    zone: str = ""


@dataclass(frozen=True, slots=True)
class Settings:
    """Replicated cluster settings, which the operator sets and the leader applies (M7)."""

    replicas: int
    max_voters: int
    promote_after_milliseconds: int
    leaving: tuple[int, ...] = ()
    opened: bool = False
    leader_preference: tuple[str, ...] = ()
    zones: tuple[tuple[int, str], ...] = ()
    """Sorted pairs of member ID and zone."""
    finalize_after_seconds: int = 0
    """How long every member must have supported a higher feature level before the level is raised. If 0, it is never
    raised. Release 0.1.0 drops this setting."""

    def zone(self, member_id: int) -> str:
        """Returns the zone in which a member was last known to run, or an empty string if it is unknown."""
        return dict(self.zones).get(member_id, "")


@dataclass(frozen=True, slots=True)
class Retirement:
    """A request that a member wipe its data (M10).

    It identifies the member and gives the justification: the configuration index as of which the member is removed, or
    the deletion of its cluster.
    """

    cluster_id: int
    member_id: int
    disk_uuid: str
    configuration_index: int = 0
    cluster_deleted: bool = False


@dataclass(frozen=True, slots=True)
class RestartTicket:
    """The leader's response to a request to restart a member (M11)."""

    granted: bool
    reason: str = ""
    """Why the request was denied, in one sentence."""
    valid_seconds: float = 0.0
    """The restart must start within this many seconds after the request was sent."""
    sole_voter: bool = False


@dataclass(frozen=True, slots=True)
class NodeView:
    """The state that a member reports about itself (Describe). It is local and proves nothing about the cluster."""

    phase: NodePhase
    number: int
    disk_uuid: str
    cluster_id: int = 0
    member_id: int = 0
    leader_id: int = 0
    term: int = 0
    role: Role | None = None
    version: str = ""
    durability: str = ""
    medium: str = ""
    host: str = ""
    voters: frozenset[int] = frozenset()
    """IDs of the voters according to the member's own log. Empty if it does not report them."""
    highest_feature_level: int = 0
    """The highest feature level that the member's release supports."""
    last_index: int = 0
    """Index of the member's last log entry, whose term is ``last_term``. Releases before 0.3 report 0 for both."""
    last_term: int = 0
    revision: int = 0
    writes_stopped: bool = False
    """Whether the operator's write-blocking alarm is active on this member. If so, its revision no longer changes."""
    alarms: frozenset[tuple[str, int]] = frozenset()
    """The active alarms that the member knows of, as (alarm name, ID of the affected member)."""
    oldest_release: str = ""
    """The oldest release that can still start in the cluster, according to the member's log. 0.1.0 does not report
    it."""


@dataclass(frozen=True, slots=True)
class MemberState:
    """A member in the committed configuration, as the leader sees it."""

    member_id: int
    number: int
    role: Role
    disk_uuid: str = ""
    match_index: int = 0
    recent_active: bool = False
    caught_up: bool = False


@dataclass(frozen=True, slots=True)
class Configuration:
    """The committed configuration, obtained from the leader by a linearizable read (GetConfiguration)."""

    cluster_id: int
    index: int
    changing: bool
    leader_id: int
    term: int
    members: tuple[MemberState, ...]
    removed: frozenset[int]
    settings: Settings
    feature_level: int = 0
    next_feature_level: int = 0
    """The feature level that the cluster will move to. 0 if the leader supports no higher level or runs release
    0.1.0."""
    level_waits_for: str = ""
    """Why the cluster has not reached ``next_feature_level`` yet, in one sentence."""

    def member(self, member_id: int) -> MemberState | None:
        """Returns the member with this ID, or None if it is not in the configuration."""
        return next((m for m in self.members if m.member_id == member_id), None)

    @property
    def voters(self) -> tuple[MemberState, ...]:
        """The voting members."""
        return tuple(m for m in self.members if m.role is Role.VOTER)

    @property
    def quorum(self) -> int:
        """The number of voters that form a majority."""
        return len(self.voters) // 2 + 1

    @property
    def live_voters(self) -> int:
        """The number of voters that responded to the leader within its last election timeout, including the leader."""
        return sum(1 for m in self.voters if m.recent_active or m.member_id == self.leader_id)


@dataclass(frozen=True, slots=True)
class NotedConfiguration:
    """The configuration that is recorded in an annotation on each of a cluster's claims (M3).

    It lets the operator determine from the claims alone how many disks form a quorum and which member numbers have been
    issued. The format is ``NEXT INDEX VOTERS OTHERS``, where the last two are comma-separated member IDs.
    """

    next_number: int
    index: int
    voters: frozenset[int]
    members: frozenset[int]

    def encode(self) -> str:
        """Encodes the value of the annotation. An empty list of IDs is written as ``-``."""
        groups = (self.voters, self.members - self.voters)
        ids = (",".join(hex_id(one) for one in sorted(group)) or "-" for group in groups)
        return " ".join([str(self.next_number), str(self.index), *ids])

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parses the output of ``encode``. Returns None for any other text, because the annotation can be edited."""
        try:
            number, index, voters, others = text.split(" ")
            first = frozenset(int(one, 16) for one in voters.split(","))
            second = frozenset(int(one, 16) for one in others.split(",")) if others != "-" else frozenset()
            return cls(int(number), int(index), first, first | second)
        except ValueError:
            return None


@dataclass(frozen=True, slots=True)
class ClaimView:
    """Observed state of a member's PersistentVolumeClaim."""

    name: str
    uid: str
    number: int
    cluster_id: int = 0
    member_id: int = 0
    disk_uuid: str = ""
    issued_for: str = ""
    """UID of the custom resource that created the claim or issued its identity."""
    supersedes: frozenset[int] = frozenset()
    """IDs of the clusters that this claim's cluster superseded."""
    declined: str = ""
    """A copy of ``ClusterIdentity.declined``: the data source of a ``spec.recovery`` that was declined."""
    abandoned: bool = False
    """Whether a user has abandoned the claim's cluster."""
    bootstrap_requests: tuple[str, ...] | None = None
    """The requests in ``spec.bootstrap`` that produced the claim's data. None if they were not recorded."""
    configuration: NotedConfiguration | None = None
    oldest_version: str = ""
    """The oldest version that could start on this disk, as last recorded."""
    clients: str = ""
    """The cluster's client TLS mode (``Stage.clients``), as last recorded. Empty if it was not recorded."""
    deleting: bool = False
    """Whether the claim is being deleted. The claim and its disk disappear when the last pod that uses it stops
    (J8)."""
    volume: str = ""
    """Name of the PersistentVolume that the claim is bound to."""
    lost: bool = False
    """Whether the bound volume has been deleted."""
    size: str = ""
    """The requested size."""
    capacity: str = ""
    """The actual size of the volume."""
    storage_class: str = ""
    class_named: bool = False
    """Whether the spec named ``storage_class``, as opposed to Kubernetes filling in its default."""
    fixed_at: str = ""
    """A size that was requested for this claim and rejected. Empty if there is none."""
    resize: str = ""
    """The messages of the claim's conditions, which describe the progress of a resize."""
    access_mode: str = ""
    missing_protection: Mapping[str, str] = field(default_factory=dict)
    """Annotations that the claim needs so that Argo CD does not prune it."""
    resource_version: str = ""
    defaults: Defaults = field(default_factory=dict)
    created: datetime | None = None

    @property
    def stamped(self) -> bool:
        """Whether the claim is annotated with a cluster identity (M3)."""
        return self.cluster_id != 0

    @property
    def granted(self) -> str:
        """The smaller of the requested size and the capacity, or an empty string if the claim has no volume.

        A volume may be larger than requested, or may never reach the requested size.
        """
        return min(self.size, self.capacity, key=quantity) if self.size and self.capacity else ""

    def must_ask_for(self, size: str) -> bool:
        """Returns whether the claim's request must be changed for the disk to reach ``size``.

        That is the case if ``granted`` is below ``size``, and the claim requests either less than ``size`` or a larger
        size that may never be granted.
        """
        return quantity(self.granted or self.size) < quantity(size) != quantity(self.size)

    def unused_by(self, uid: str) -> bool:
        """Returns whether the claim was created for the custom resource ``uid`` and never had an identity.

        Deleting such a claim loses no data. A claim without any annotations does not qualify. It may hold a member's
        data, because tools that copy claims may drop annotations.
        """
        noted = self.cluster_id or self.member_id or self.disk_uuid or self.configuration is not None
        return bool(uid) and self.issued_for == uid and not noted

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """Builds the view from a PersistentVolumeClaim object. Returns None if it has no member number label."""
        meta = raw["metadata"]
        number = _number(meta)
        if number is None:
            return None
        notes: Mapping[str, str] = meta.get("annotations") or {}
        spec: Mapping[str, Any] = raw.get("spec") or {}
        status: Mapping[str, Any] = raw.get("status") or {}
        return cls(
            name=meta["name"],
            uid=meta["uid"],
            number=number,
            cluster_id=int(notes.get(constants.ANNOTATION_CLUSTER_ID, "0"), 16),
            member_id=int(notes.get(constants.ANNOTATION_MEMBER_ID, "0"), 16),
            disk_uuid=notes.get(constants.ANNOTATION_DISK_UUID, ""),
            issued_for=notes.get(constants.ANNOTATION_ISSUED_FOR, ""),
            supersedes=frozenset(
                int(one, 16) for one in notes.get(constants.ANNOTATION_SUPERSEDES, "").split(",") if one
            ),
            declined=notes.get(constants.ANNOTATION_DECLINED, ""),
            abandoned=notes.get(constants.ANNOTATION_ABANDONED, "") == notes.get(constants.ANNOTATION_CLUSTER_ID),
            bootstrap_requests=decode_requests(notes.get(constants.ANNOTATION_BOOTSTRAP_REQUESTS)),
            configuration=NotedConfiguration.parse(notes.get(constants.ANNOTATION_CONFIGURATION, "")),
            oldest_version=notes.get(constants.ANNOTATION_OLDEST, ""),
            clients=notes.get(constants.ANNOTATION_CLIENTS, ""),
            deleting="deletionTimestamp" in meta,
            volume=spec.get("volumeName") or "",
            lost=status.get("phase") == "Lost",
            size=str(((spec.get("resources") or {}).get("requests") or {}).get("storage", "")),
            capacity=str((status.get("capacity") or {}).get("storage", "")),
            storage_class=spec.get("storageClassName") or "",
            class_named=constants.ANNOTATION_CLASS_NAMED in notes,
            fixed_at=notes.get(constants.ANNOTATION_CANNOT_GROW, ""),
            resize="; ".join(one["message"] for one in status.get("conditions") or () if one.get("message")),
            access_mode=next(iter(spec.get("accessModes") or ()), ""),
            missing_protection=missing_protection(notes),
            resource_version=meta.get("resourceVersion", ""),
            defaults=read_defaults(notes.get(constants.ANNOTATION_DEFAULTS, "")),
            created=parse_time(meta.get("creationTimestamp")),
        )


@dataclass(frozen=True, slots=True)
class StatefulSetView:
    """Observed state of a member's StatefulSet."""

    name: str
    uid: str
    number: int
    owner_uid: str
    replicas: int
    cluster_id: int
    template: Template
    """The template from which the next pod will be created."""
    version: str = ""
    """The version that the next pod will run."""
    resource_version: str = ""
    host: str = ""
    """The host that holds the member's log buffer."""
    pinned_to: str = ""
    """The only host on which the pod may run. Empty if the pod is not pinned."""
    kept_off: frozenset[str] = frozenset()
    """Hosts that the pod's node affinity excludes."""
    halted: str = ""
    preparation: str = ""
    """``Preparation.title`` of the disk preparation that the next pod will run. Empty if there is none."""
    heeded: bool = True
    """Whether the StatefulSet controller has observed the current generation. Until then, it may still create a pod
    that is no longer desired."""
    deleting: bool = False

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """Builds the view from a StatefulSet object. Returns None if it has no member number label."""
        meta = raw["metadata"]
        number = _number(meta)
        if number is None:
            return None
        notes: Mapping[str, str] = meta.get("annotations") or {}
        pod: Mapping[str, Any] = raw["spec"].get("template") or {}
        # Release 0.1.0 preserves unknown annotations on a StatefulSet, but replaces those of its pod template.
        made_from = {**((pod.get("metadata") or {}).get("annotations") or {})}
        made_from[constants.ANNOTATION_TEMPLATE] = notes.get(constants.ANNOTATION_TEMPLATE, "")
        return cls(
            name=meta["name"],
            uid=meta["uid"],
            resource_version=meta.get("resourceVersion", ""),
            number=number,
            owner_uid=controller_uid(raw),
            replicas=int(raw["spec"].get("replicas", 1)),
            cluster_id=int((meta.get("labels") or {}).get(constants.LABEL_CLUSTER_ID, "0"), 16),
            template=Template.read(made_from),
            version=_version(pod.get("spec") or {}),
            host=notes.get(constants.ANNOTATION_HOST, ""),
            pinned_to=next(iter(_named_hosts(pod.get("spec") or {}, "In")), ""),
            kept_off=_named_hosts(pod.get("spec") or {}, "NotIn"),
            halted=notes.get(constants.ANNOTATION_HALTED, ""),
            preparation=made_from.get(constants.ANNOTATION_PREPARATION, ""),
            heeded=(raw.get("status") or {}).get("observedGeneration", 0) >= meta.get("generation", 1),
            deleting="deletionTimestamp" in meta,
        )


@dataclass(frozen=True, slots=True)
class PodView:
    """Observed state of a member's pod."""

    name: str
    uid: str
    number: int
    host: str = ""
    pinned_to: str = ""
    """The only host on which the pod may run. Empty if the pod is not pinned."""
    kept_off: frozenset[str] = frozenset()
    """Hosts that the pod's node affinity excludes."""
    keeps_apart: bool = True
    """Whether the pod's anti-affinity forbids another member on the same host."""
    ip: str = ""
    ready: bool = False
    running: bool = False
    created: datetime | None = None
    started: datetime | None = None
    """Start time of the member's container, if it is running."""
    deleting: bool = False
    gone_by: datetime | None = None
    """The deletion timestamp, by which a terminating pod should have stopped."""
    template: Template = field(default_factory=Template)
    version: str = ""
    restarts: int = 0
    exit_code: int | None = None
    """Exit code of the member's container, while that exit is the reason why the member is down."""
    exit_message: str = ""
    oom_killed: bool = False
    held_up: str = ""
    """Why the pod cannot run, as reported by the scheduler or the kubelet: for example, no suitable host, a failed
    image pull, or rejection by the host. Empty if no cause is reported, and for a member that ran and exited (see
    ``exit_code``)."""
    preparation: str = ""
    """``Preparation.title`` of the disk preparation that runs before the member starts. Empty if there is none."""
    preparing: bool = False
    """Whether the pod has a preparation init container that has not succeeded yet or is running again."""
    borrows: bool = False
    """Whether the pod has a claim in addition to the member's own, for example for a preparation."""
    unprepared: str = ""
    """The error message of a failed preparation. Empty if the preparation has not failed."""
    resource_version: str = ""

    @property
    def client_address(self) -> str:
        """``IP:PORT`` of the client port, prefixed with ``https://`` if it accepts TLS. Empty if the pod has no IP."""
        scheme = "" if Stage.read(self.template.settings).clients == "Off" else "https://"
        return f"{scheme}{host_port(self.ip, constants.CLIENT_PORT)}" if self.ip else ""

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """Builds the view from a Pod object. Returns None if it has no member number label."""
        meta, status = raw["metadata"], raw.get("status") or {}
        number = _number(meta)
        if number is None:
            return None
        container = container_status(raw, MEMBER_CONTAINER)
        state: Mapping[str, Any] = container.get("state") or {}
        ready = any(c.get("type") == "Ready" and c.get("status") == "True" for c in status.get("conditions") or ())
        ended = {} if ready else current_termination(container)
        oom_killed = ended.get("reason") == OOM_KILLED
        remedy = ". Raise the memory in spec.resources" if oom_killed else ""
        return cls(
            name=meta["name"],
            uid=meta["uid"],
            number=number,
            host=(raw.get("spec") or {}).get("nodeName") or "",
            pinned_to=next(iter(_named_hosts(raw.get("spec") or {}, "In")), ""),
            kept_off=_named_hosts(raw.get("spec") or {}, "NotIn"),
            keeps_apart=_keeps_apart(raw.get("spec") or {}),
            ip=status.get("podIP") or "",
            ready=ready,
            running="running" in state,
            created=parse_time(meta.get("creationTimestamp")),
            started=parse_time((state.get("running") or {}).get("startedAt")),
            deleting="deletionTimestamp" in meta,
            gone_by=parse_time(meta.get("deletionTimestamp")),
            template=Template.read(meta.get("annotations") or {}),
            version=_version(raw.get("spec") or {}),
            restarts=int(container.get("restartCount", 0)),
            exit_code=ended.get("exitCode"),
            exit_message=exit_message(raw, MEMBER_CONTAINER, ended) + remedy,
            oom_killed=oom_killed,
            held_up="" if ready else held_up(status),
            preparation=(meta.get("annotations") or {}).get(constants.ANNOTATION_PREPARATION, ""),
            preparing=_is_preparing(raw),
            borrows=_claims(raw) > 1,
            unprepared=_unprepared(raw),
            resource_version=meta.get("resourceVersion", ""),
        )


@dataclass(frozen=True, slots=True)
class Observed:
    """The observed state of one cluster at one point in time."""

    now: datetime
    name: str
    namespace: str
    uid: str
    generation: int
    resource_version: str
    cluster_identity: ClusterIdentity | None
    has_status: bool = True
    deleting_since: datetime | None = None
    claims: Mapping[int, ClaimView] = field(default_factory=dict)
    sets: Mapping[int, StatefulSetView] = field(default_factory=dict)
    pods: Mapping[int, PodView] = field(default_factory=dict)
    nodes: Mapping[int, NodeView] = field(default_factory=dict)
    refusing: frozenset[int] = frozenset()
    """Numbers of running members that reject the operator's calls until they have read the Secret's current token."""
    configuration: Configuration | None = None
    drift: tuple[str, ...] = ()
    """Keys of the shared objects that are missing or differ from the desired state, in the order in which to fix
    them."""
    policy_differs: bool = False
    """Whether the NetworkPolicy must be created, corrected or deleted."""
    offered_access_mode: str = ""
    """Access mode of the available volumes that suit a new cluster's unbound claims. Empty if there are none."""
    shared: tuple[str, ...] = ()
    """Keys of the cluster's shared objects that exist. They are looked up only while the cluster is being deleted."""
    zones: Mapping[str, str] = field(default_factory=dict)
    """The zone of each host whose zone is known, by host name."""
    hosts: Mapping[str, HostView] = field(default_factory=dict)
    """Hosts of members that are not running, by name. A host that is not listed is unknown, which is no evidence
    (J2)."""
    disk_hosts: Mapping[int, str] = field(default_factory=dict)
    """The host of each disk that only one host can use, by member number."""
    ways_out: Mapping[int, frozenset[str]] = field(default_factory=dict)
    """Possible destinations of each member that must leave its host, by member number. Each destination can use the
    member's disk. A member that is not listed has no known destination."""
    can_spread: frozenset[int] = frozenset()
    """Voters on a host that runs a majority of them, for which a less crowded host is available."""
    evictions: int | None = None
    """How many members the disruption budget allows to be evicted at a time. None if it is unknown."""
    name_conflict: str = ""
    """A message about an object that has a name that the cluster requires but another owner. Empty if there is none."""
    taken_numbers: frozenset[int] = frozenset()
    """Member numbers for which creating an object failed because the name belongs to another owner."""
    template: Template = field(default_factory=Template)
    """The desired template of the members' pods."""
    oldest_version: str = ""
    """The oldest version that can still start in this cluster. Empty if it is unknown."""
    defaults: Defaults = field(default_factory=dict)
    """Defaults for unset spec fields, to be written into the identity of a new cluster."""
    accounts_due: tuple[Step, ...] = ()
    """Pending steps that reconcile users and roles."""
    accounts_problem: str = ""
    """A problem that blocks reconciling users and roles, in one sentence. Empty if there is none."""
    auth_enabled: bool = False
    """Whether authentication is enabled. Determined only while ``spec.auth`` is unset."""
    secrets: Mapping[str, SecretView] = field(default_factory=dict)
    """The existing Secrets with the cluster's certificates and passwords, by name."""
    following: Following | None = None
    """Replication state of a replica cluster. None for other clusters."""
    refused_version: str = ""
    """``spec.version``, if it was rejected as too old. The members keep their current version."""
    refused_size: str = ""
    """``spec.storage.size``, if it was rejected as smaller than the existing disks. New disks get the existing size."""
    refused_options: str = ""
    """Why members would not start with ``spec.options``, in one sentence. The members keep their current options."""
    unready_since: Mapping[int, datetime] = field(default_factory=dict)
    """The time since which each member has been unready, by member number, as recorded in the status."""
    missing_since: Mapping[int, datetime] = field(default_factory=dict)
    """The time since which there has been a reason to replace each member, as recorded in the status (J6)."""
    unled_since: datetime | None = None
    """The time since which no leader has responded, as recorded in the status."""
    led_at: datetime | None = None
    """When this operator process last saw a leader. None if it has not seen one."""
    told_term: int = 0
    """The leader's term as recorded in the status."""
    removed_since: Mapping[int, datetime] = field(default_factory=dict)
    """The time since which each member has been known to be removed, by member number, as recorded in the status."""
    certificates: Certificates | None = None
    """The certificates' state and the changes that are due. None if ``spec.tls`` is unset."""
    last_backup: LastBackup | None = None
    """The newest final backup of this cluster, while a restore in place is requested."""
    complaints: Mapping[int, str] = field(default_factory=dict)
    """Warning Event messages that explain why a member cannot start, by member number."""
    set_aside: Mapping[str, str] = field(default_factory=dict)
    """Status messages for failed actions that are backing off, keyed by ``Action.task``."""
    restart_asked: str = ""
    """The user's approval to restart a member even if the quorum is lost, as ``MEMBER-TEMPLATE`` (J10)."""
    fresh_ids: tuple[int, ...] = ()
    """Random nonzero 64-bit IDs that a decision may assign."""

    @property
    def member_claims(self) -> list[ClaimView]:
        """The claims of the current members, without retained claims of removed members or other clusters."""
        cluster_identity = self.cluster_identity
        if cluster_identity is None:
            return []
        return [
            one
            for one in self.claims.values()
            if one.cluster_id == cluster_identity.cluster_id and cluster_identity.member(one.number)
        ]

    @property
    def shut_out(self) -> bool:
        """Whether the operator cannot reach the leader only because members reject its token.

        A member that rejects the token but is ready proves that a leader exists.
        """
        return self.configuration is None and any(self.pods[number].ready for number in self.refusing)

    def too_old(self, version: str) -> bool:
        """Returns whether ``version`` can no longer start in this cluster.

        A pre-release of the oldest allowed version is accepted if a member already has that pre-release or an earlier
        one. That member has shown that the pre-release supports the features that the cluster uses.
        """
        oldest = self.oldest_version
        if not older(version, oldest):
            return False
        shown = [one.version for one in self.sets.values() if leads_to(one.version, oldest)]
        return not leads_to(version, oldest) or all(older(version, one) for one in shown)

    def last_exit(self, pod: PodView) -> int | None:
        """Returns the exit code of the pod's member process, or None if there is none or the pod's release is too old.

        A release that is too old mistakes newer files for corrupt or missing ones, so its exit codes are meaningless
        (J11).
        """
        return None if self.too_old(pod.version) else pod.exit_code

    def is_occupied(self, host: str) -> bool:
        """Returns whether a member runs on ``host`` and anti-affinity forbids a second member there."""
        shared = self.template.settings.get("scheduling.antiAffinity") == "Preferred"
        running = (pod for number, pod in self.pods.items() if number in self.nodes and pod.host == host)
        return any(pod.keeps_apart or not shared for pod in running)

    def unready_for(self, number: int) -> timedelta:
        """Returns how long a member has been unready. Returns 0 if it is ready, or if the time is not recorded yet."""
        since = self.unready_since.get(number)
        return self.now - since if since is not None else timedelta(0)

    def removed_for(self, number: int) -> timedelta:
        """Returns how long a member has been known to be removed, or 0 if no removal is recorded."""
        return self.now - self.removed_since.get(number, self.now)

    def held_up(self, number: int) -> str:
        """Returns why a member's pod cannot run, from Events or its status. Empty if no cause is reported."""
        pod = self.pods.get(number)
        return self.complaints.get(number) or (pod.held_up if pod is not None else "")


def by_number(views: Iterable[V | None]) -> dict[int, V]:
    """Indexes views by member number, skipping None entries."""
    return {view.number: view for view in views if view is not None}


def controller_uid(raw: Object) -> str:
    """Returns the UID of the object's controller, or an empty string if it has none."""
    for owner in raw["metadata"].get("ownerReferences") or ():
        if owner.get("controller"):
            return str(owner.get("uid", ""))
    return ""


def _version(pod: Mapping[str, Any]) -> str:
    """Returns the tag of the member's image in a pod spec."""
    return str(container_spec(pod, MEMBER_CONTAINER).get("image", "")).partition("@")[0].rpartition(":")[2]


def _named_hosts(pod: Mapping[str, Any], operator: str) -> frozenset[str]:
    """Returns the hosts that a pod's required node affinity lists in ``matchFields`` with this match ``operator``."""
    affinity: Mapping[str, Any] = (pod.get("affinity") or {}).get("nodeAffinity") or {}
    required = affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {}
    return frozenset(
        str(host)
        for term in required.get("nodeSelectorTerms") or ()
        for one in term.get("matchFields") or ()
        if one.get("operator", "In") == operator
        for host in one.get("values") or ()
    )


def _keeps_apart(pod: Mapping[str, Any]) -> bool:
    anti_affinity = (pod.get("affinity") or {}).get("podAntiAffinity") or {}
    return bool(anti_affinity.get("requiredDuringSchedulingIgnoredDuringExecution"))


_ON_ITS_WAY = ("", "ContainerCreating", "PodInitializing", "CrashLoopBackOff")
"""Waiting reasons that do not indicate a blocked start: normal startup, or a backoff after an earlier exit."""


def held_up(status: Mapping[str, Any]) -> str:
    """Returns why a pod cannot run according to its status, or an empty string if nothing blocks it."""
    for condition in status.get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("status") == "False":
            return one_line(condition.get("message") or condition.get("reason") or "no host was found for it")
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        waiting = (container.get("state") or {}).get("waiting") or {}
        reason, message = waiting.get("reason") or "", waiting.get("message") or ""
        if reason not in _ON_ITS_WAY:
            # The kubelet alternates between the error and "Back-off ...: the same error". Both yield the same message
            # here.
            said = f"{reason}: {message}" if message else reason
            return one_line(said[max(0, said.find("ErrImagePull: ")) :])
    if status.get("phase") in ("Pending", "Failed"):
        # The kubelet has rejected or evicted the whole pod, for example because of resources, a taint or a volume.
        return one_line(status.get("message") or "")
    return ""


def _claims(pod: Object) -> int:
    return sum("persistentVolumeClaim" in volume for volume in (pod.get("spec") or {}).get("volumes") or ())


def _is_preparing(pod: Object) -> bool:
    wished = bool(container_spec(pod.get("spec") or {}, constants.PREPARE))
    ended = (container_status(pod, constants.PREPARE).get("state") or {}).get("terminated") or {}
    return wished and ended.get("exitCode") != 0


def _unprepared(pod: Object) -> str:
    """Returns the error of a failed preparation, or an empty string. The last error is kept during a retry."""
    container = container_status(pod, constants.PREPARE)
    ended = (container.get("state") or {}).get("terminated") or (container.get("lastState") or {}).get("terminated")
    if not ended or not ended.get("exitCode"):
        return ""
    return exit_message(pod, constants.PREPARE, ended) or f"it ended with code {ended['exitCode']}"


def one_line(text: str) -> str:
    """Collapses a message to one line and truncates it to ``MESSAGE_LIMIT_CHARACTERS``."""
    return " ".join(text.split())[:MESSAGE_LIMIT_CHARACTERS]


def _number(meta: Object) -> int | None:
    text = (meta.get("labels") or {}).get(constants.LABEL_NUMBER, "")
    return int(text) if text.isdigit() else None
