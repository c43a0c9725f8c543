"""The picture that a decision is made on: typed views of one cluster's objects and members.

``Observed`` is a value: everything that ``decide`` may look at, also the time and the random ids it may hand out, so
that a decision depends on nothing else. The constructors read plain Kubernetes objects and forget what no decision
needs.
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
from raftkv_operator.api.beginning import Defaults, read_defaults
from raftkv_operator.api.bootstrap_requests import decode_requests
from raftkv_operator.api.claims import missing_protection
from raftkv_operator.api.last_backup import LastBackup
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.template import Template
from raftkv_operator.api.tls import Stage
from raftkv_operator.api.types import Latch, Object, hex_id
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
from raftkv_operator.observe.following import Following
from raftkv_operator.observe.host import HostView
from raftkv_operator.observe.secrets import SecretView


def parse_time(text: str | None) -> datetime | None:
    """Parses a timestamp; None if it is unset or invalid. A hand-written one without a time zone is read as UTC."""
    if not text:
        return None
    try:
        moment = datetime.fromisoformat(text.replace("Z", "+00:00"))
    except ValueError:
        return None
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def format_time(moment: datetime) -> str:
    """A timestamp as the API writes it: UTC, whole seconds."""
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


V = TypeVar("V", "ClaimView", "StatefulSetView", "PodView")


class NodePhase(Enum):
    """How far a node has come (``raftkv.admin.v1.Phase``)."""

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
    """The identity that a member carries, as the administration API states it."""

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
    """The settings that the operator sets and the leader acts upon (M7)."""

    replicas: int
    max_voters: int
    promote_after_milliseconds: int
    leaving: tuple[int, ...] = ()
    opened: bool = False
    leader_preference: tuple[str, ...] = ()
    zones: tuple[tuple[int, str], ...] = ()
    """Member id and zone, sorted."""
    finalize_after_seconds: int = 0
    """The feature level rises when every member could do more for so long; 0: it stays. 0.1.0 forgets it."""

    def zone(self, member_id: int) -> str:
        """Where a member was last known to run; empty if that is not known."""
        return dict(self.zones).get(member_id, "")


@dataclass(frozen=True, slots=True)
class Retirement:
    """Which node is to wipe itself, and on what ground: removed as of a configuration, or its cluster deleted (M10)."""

    cluster_id: int
    member_id: int
    disk_uuid: str
    configuration_index: int = 0
    cluster_deleted: bool = False


@dataclass(frozen=True, slots=True)
class RestartTicket:
    """The leader's answer to the wish to restart a member (M11)."""

    granted: bool
    reason: str = ""
    """Why not, in one sentence."""
    valid_seconds: float = 0.0
    """The restart must have begun within so long after the request was sent."""
    sole_voter: bool = False


@dataclass(frozen=True, slots=True)
class NodeView:
    """What a node says of itself (Describe): local knowledge, never proof of anything about the cluster."""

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
    """Who votes by its own log; empty if it does not say."""
    highest_feature_level: int = 0
    """What its release can do."""
    last_index: int = 0
    """The last entry of its log, and its term; 0: a release before 0.3 does not say."""
    last_term: int = 0
    revision: int = 0
    writes_stopped: bool = False
    """Whether the operator's alarm stands there: its revision stays what it is."""
    alarms: frozenset[tuple[str, int]] = frozenset()
    """The active alarms that it knows: each name, with the id of the member that the alarm is about."""
    oldest_release: str = ""
    """The oldest that can still be started in its cluster, by its own log. 0.1.0 does not say."""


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
    """The committed configuration by a linearizable read (GetConfiguration)."""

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
    """Where the level goes; 0: the leader can do no more, or is of release 0.1.0."""
    level_waits_for: str = ""
    """Why it is not there yet, in one sentence."""

    def member(self, member_id: int) -> MemberState | None:
        """The member of this id, if it is one."""
        return next((m for m in self.members if m.member_id == member_id), None)

    @property
    def voters(self) -> tuple[MemberState, ...]:
        """The members that vote."""
        return tuple(m for m in self.members if m.role is Role.VOTER)

    @property
    def quorum(self) -> int:
        """How many voters a decision needs."""
        return len(self.voters) // 2 + 1

    @property
    def live_voters(self) -> int:
        """Voters that answered the leader within its last election timeout, itself included."""
        return sum(1 for m in self.voters if m.recent_active or m.member_id == self.leader_id)


@dataclass(frozen=True, slots=True)
class NotedConfiguration:
    """What is written on each claim of a cluster, so that the claims alone can tell (M3) how many disks make a quorum
    and which numbers were issued: ``NEXT INDEX VOTERS OTHERS``, ids with commas."""

    next_number: int
    index: int
    voters: frozenset[int]
    members: frozenset[int]

    def encode(self) -> str:
        """As it stands in the annotation; ``-`` where there are no others."""
        groups = (self.voters, self.members - self.voters)
        ids = (",".join(hex_id(one) for one in sorted(group)) or "-" for group in groups)
        return " ".join([str(self.next_number), str(self.index), *ids])

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """What ``encode`` wrote; None for anything else, since a person can edit an annotation."""
        try:
            number, index, voters, others = text.split(" ")
            first = frozenset(int(one, 16) for one in voters.split(","))
            second = frozenset(int(one, 16) for one in others.split(",")) if others != "-" else frozenset()
            return cls(int(number), int(index), first, first | second)
        except ValueError:
            return None


@dataclass(frozen=True, slots=True)
class ClaimView:
    """A claim of a member's disk."""

    name: str
    uid: str
    number: int
    cluster_id: int = 0
    member_id: int = 0
    disk_uuid: str = ""
    issued_for: str = ""
    """The uid of the custom resource that made it, or issued the identity."""
    supersedes: frozenset[int] = frozenset()
    """Clusters that were given up for this one."""
    declined: str = ""
    """What ``spec.recovery`` named when it was declined, as in the latch."""
    given_up: bool = False
    """Whether a person has given its cluster up."""
    bootstrap_requests: tuple[str, ...] | None = None
    """The requests in ``spec.bootstrap`` that produced its data; None if they were not recorded."""
    configuration: NotedConfiguration | None = None
    oldest_version: str = ""
    """The oldest version that could be started on it when that was last looked at."""
    clients: str = ""
    """What the client ports of its cluster took (``Stage.clients``); empty if that is not noted."""
    deleting: bool = False
    """Whether it is being deleted: it goes, and the disk with it, when the last pod on it stops (J8)."""
    volume: str = ""
    """The PersistentVolume that it is bound to."""
    lost: bool = False
    """Whether that volume was deleted."""
    size: str = ""
    """The size that it asks for."""
    capacity: str = ""
    """The size that the disk has."""
    storage_class: str = ""
    class_named: bool = False
    """Whether the spec had named that class, and it is not just the default of Kubernetes."""
    fixed_at: str = ""
    """A size that it was not allowed to ask for."""
    resize: str = ""
    """What is said of its growing."""
    access_mode: str = ""
    missing_protection: Mapping[str, str] = field(default_factory=dict)
    """Annotations that the claim needs so that Argo CD does not prune it."""
    resource_version: str = ""
    defaults: Defaults = field(default_factory=dict)
    created: datetime | None = None

    @property
    def stamped(self) -> bool:
        """Whether it carries an identity (M3)."""
        return self.cluster_id != 0

    @property
    def granted(self) -> str:
        """What was asked for, as far as the disk has it: it may have more of its own, or never get so much. Empty
        without a disk."""
        return min(self.size, self.capacity, key=quantity) if self.size and self.capacity else ""

    def must_ask_for(self, size: str) -> bool:
        """Whether its disk comes to this size only if it asks anew: it asks for less, or for more that may never be
        granted."""
        return quantity(self.granted or self.size) < quantity(size) != quantity(self.size)

    def unused_by(self, uid: str) -> bool:
        """Whether it was made for this very custom resource and never had an identity, so that nothing is lost with it.
        One that says nothing at all may hold a member's data: programs that copy claims may drop their annotations."""
        noted = self.cluster_id or self.member_id or self.disk_uuid or self.configuration is not None
        return bool(uid) and self.issued_for == uid and not noted

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """From the API's object; None if it carries no number of ours."""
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
            given_up=notes.get(constants.ANNOTATION_GIVEN_UP, "") == notes.get(constants.ANNOTATION_CLUSTER_ID),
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
            fixed_at=notes.get(constants.ANNOTATION_FIXED, ""),
            resize="; ".join(one["message"] for one in status.get("conditions") or () if one.get("message")),
            access_mode=next(iter(spec.get("accessModes") or ()), ""),
            missing_protection=missing_protection(notes),
            resource_version=meta.get("resourceVersion", ""),
            defaults=read_defaults(notes.get(constants.ANNOTATION_DEFAULTS, "")),
            created=parse_time(meta.get("creationTimestamp")),
        )


@dataclass(frozen=True, slots=True)
class StatefulSetView:
    """A member's StatefulSet."""

    name: str
    uid: str
    number: int
    owner_uid: str
    replicas: int
    cluster_id: int
    template: Template
    """What its next pod is made from."""
    version: str = ""
    """Which version that runs."""
    resource_version: str = ""
    host: str = ""
    """The host that holds its ring."""
    pinned_to: str = ""
    """The only host on which its pod may run."""
    kept_off: frozenset[str] = frozenset()
    """Hosts on which it may not."""
    halted: str = ""
    preparation: str = ""
    """With what its next pod prepares the disk: a ``Preparation.title``."""
    heeded: bool = True
    """Whether its controller has seen it as it is: else it may still make a pod that is not wished any more."""
    deleting: bool = False

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """From the API's object; None if it carries no number of ours."""
        meta = raw["metadata"]
        number = _number(meta)
        if number is None:
            return None
        notes: Mapping[str, str] = meta.get("annotations") or {}
        pod: Mapping[str, Any] = raw["spec"].get("template") or {}
        # Release 0.1.0 keeps annotations of a StatefulSet that it does not know, and replaces the pod's.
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
    """A member's pod."""

    name: str
    uid: str
    number: int
    host: str = ""
    pinned_to: str = ""
    """The only host on which it may run."""
    kept_off: frozenset[str] = frozenset()
    """Hosts on which it may not."""
    keeps_apart: bool = True
    """Whether its anti-affinity forbids another member on its host."""
    ip: str = ""
    ready: bool = False
    running: bool = False
    created: datetime | None = None
    started: datetime | None = None
    """Since when its node runs."""
    deleting: bool = False
    gone_by: datetime | None = None
    """When it is being deleted: by then it should have stopped."""
    template: Template = field(default_factory=Template)
    version: str = ""
    restarts: int = 0
    exit_code: int | None = None
    """Exit code of the member's container, while that exit is the reason why the member is down."""
    exit_message: str = ""
    oom_killed: bool = False
    held_up: str = ""
    """What keeps it from running, in the words of the scheduler or the kubelet: no host for it, an image that cannot be
    pulled, a refusal by the host. Empty if nobody says so, and for a node that ran and ended: see ``exit_code``."""
    preparation: str = ""
    """With what its disk is prepared before the node starts: a ``Preparation.title``."""
    preparing: bool = False
    """Whether that is still to be done, or to be done again."""
    borrows: bool = False
    """Whether it holds a volume besides the member's own, as of a preparation."""
    unprepared: str = ""
    """Why it has failed, in its own words; empty while it has not."""
    resource_version: str = ""

    @property
    def client_address(self) -> str:
        """Where its client port is, and whether by TLS; empty without an address."""
        scheme = "" if Stage.read(self.template.settings).clients == "Off" else "https://"
        return f"{scheme}{host_port(self.ip, constants.CLIENT_PORT)}" if self.ip else ""

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """From the API's object; None if it carries no number of ours."""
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
    """One cluster at one moment."""

    now: datetime
    name: str
    namespace: str
    uid: str
    generation: int
    resource_version: str
    latch: Latch | None
    has_status: bool = True
    deleting_since: datetime | None = None
    claims: Mapping[int, ClaimView] = field(default_factory=dict)
    sets: Mapping[int, StatefulSetView] = field(default_factory=dict)
    pods: Mapping[int, PodView] = field(default_factory=dict)
    nodes: Mapping[int, NodeView] = field(default_factory=dict)
    refusing: frozenset[int] = frozenset()
    """Numbers whose nodes run, and tell nothing until they have read the token that the Secret has."""
    configuration: Configuration | None = None
    drift: tuple[str, ...] = ()
    """Shared objects that are missing or differ from what they should be, in the order in which to put them right."""
    policy_differs: bool = False
    """Whether the NetworkPolicy must be created, corrected or deleted."""
    offered_access_mode: str = ""
    """Access mode of the available volumes that suit a new cluster's unbound claims. Empty if there are none."""
    shared: tuple[str, ...] = ()
    """Shared objects of ours that exist; looked up only while the cluster is being deleted."""
    zones: Mapping[str, str] = field(default_factory=dict)
    """Hosts whose zone is known, and their zones."""
    hosts: Mapping[str, HostView] = field(default_factory=dict)
    """Hosts of members that do not run; one that is not here is unknown, which is no evidence (J2)."""
    disk_hosts: Mapping[int, str] = field(default_factory=dict)
    """Numbers whose disk can be used on one host only, and that host."""
    ways_out: Mapping[int, frozenset[str]] = field(default_factory=dict)
    """Numbers that are to leave their host, and the hosts that could take them, disk and all. One that is not here has
    no known way out."""
    can_spread: frozenset[int] = frozenset()
    """Voters on a host that runs a majority of them, for which a less crowded host is available."""
    evictions: int | None = None
    """How many members the disruption budget lets a drain evict at a time; None if that is not known."""
    name_conflict: str = ""
    """A sentence about an object of our name with another owner, if there is one that cannot be avoided."""
    taken_numbers: frozenset[int] = frozenset()
    """Numbers at which creating an object met one of another owner."""
    template: Template = field(default_factory=Template)
    """What the members' pods are to be made from."""
    oldest_version: str = ""
    """The oldest version that can still be started here; empty if nobody has said so."""
    defaults: Defaults = field(default_factory=dict)
    """What is written into the identity of a new cluster, for what its user says nothing of."""
    accounts_due: tuple[Step, ...] = ()
    """What is to be done about users and roles."""
    accounts_problem: str = ""
    """Why nothing can be done about them, in a sentence."""
    auth_enabled: bool = False
    """Whether clients must log in. Known only while ``spec.auth`` is unset."""
    secrets: Mapping[str, SecretView] = field(default_factory=dict)
    """The existing Secrets with the cluster's certificates and passwords, by name."""
    following: Following | None = None
    """How far the cluster is behind another one; None where nobody asks for that."""
    refused_version: str = ""
    """What ``spec.version`` says, where that is too old: the members keep the one that they have."""
    refused_size: str = ""
    """What ``spec.storage.size`` says, where the disks have more: new ones get what those have."""
    refused_options: str = ""
    """Why no node would start with ``spec.options``, in a sentence: the members keep those that they have."""
    unready_since: Mapping[int, datetime] = field(default_factory=dict)
    """Since when a number has not been ready, as the status recorded it."""
    missing_since: Mapping[int, datetime] = field(default_factory=dict)
    """Since when there has been a ground to give a number up, as the status recorded it (J6)."""
    unled_since: datetime | None = None
    """Since when no leader has answered, as the status recorded it."""
    led_at: datetime | None = None
    """When this operator last saw a leader, before the time in which none has answered."""
    told_term: int = 0
    """The term of the leader that the status speaks of."""
    removed_since: Mapping[int, datetime] = field(default_factory=dict)
    """Since when a number has been known to be removed, as the status recorded it."""
    certificates: Certificates | None = None
    """What there is and what is due; None if nobody asks for TLS."""
    last_backup: LastBackup | None = None
    """The newest that was made of this cluster since it is to go back."""
    complaints: Mapping[int, str] = field(default_factory=dict)
    """What only Events say of a member that is held up."""
    set_aside: Mapping[str, str] = field(default_factory=dict)
    """Tasks (``Action.task``) that have failed and are not to be tried again yet, and what to say of them."""
    restart_asked: str = ""
    """A person's word that a member may be restarted at the cost of the quorum: ``MEMBER-TEMPLATE`` (J10)."""
    fresh_ids: tuple[int, ...] = ()
    """Random 64-bit ids, none of them 0, to hand out."""

    @property
    def member_claims(self) -> list[ClaimView]:
        """The claims of this cluster's members; not those that were kept of removed ones, or of another cluster."""
        latch = self.latch
        if latch is None:
            return []
        return [one for one in self.claims.values() if one.cluster_id == latch.cluster_id and latch.member(one.number)]

    @property
    def shut_out(self) -> bool:
        """Whether only the token keeps the operator from a leader: a member that refuses it is ready, so it has one."""
        return self.configuration is None and any(self.pods[number].ready for number in self.refusing)

    def too_old(self, version: str) -> bool:
        """Whether a version cannot be started here any more. A pre-release of the oldest possible one can be, if
        members have it already, or an earlier one: they have shown that they can do what the cluster does."""
        oldest = self.oldest_version
        if not older(version, oldest):
            return False
        shown = [one.version for one in self.sets.values() if leads_to(one.version, oldest)]
        return not leads_to(version, oldest) or all(older(version, one) for one in shown)

    def last_exit(self, pod: PodView) -> int | None:
        """With which code a member's node has ended. A release that is too old takes newer files for damaged or missing
        ones: its codes say nothing (J11)."""
        return None if self.too_old(pod.version) else pod.exit_code

    def is_occupied(self, host: str) -> bool:
        """Whether a member runs on a host, and anti-affinity admits no second one there."""
        shared = self.template.settings.get("scheduling.antiAffinity") == "Preferred"
        running = (pod for number, pod in self.pods.items() if number in self.nodes and pod.host == host)
        return any(pod.keeps_apart or not shared for pod in running)

    def unready_for(self, number: int) -> timedelta:
        """How long a number has not been ready; 0 if it is, or if that has not been recorded yet."""
        since = self.unready_since.get(number)
        return self.now - since if since is not None else timedelta(0)

    def removed_for(self, number: int) -> timedelta:
        """How long a number has been known to be removed; 0 if it is not, or if that has not been recorded yet."""
        return self.now - self.removed_since.get(number, self.now)

    def held_up(self, number: int) -> str:
        """What keeps a member's pod from running, in the words of whoever knows; empty if nobody says so."""
        pod = self.pods.get(number)
        return self.complaints.get(number) or (pod.held_up if pod is not None else "")


def by_number(views: Iterable[V | None]) -> dict[int, V]:
    """Views keyed by number, those without one left out."""
    return {view.number: view for view in views if view is not None}


def controller_uid(raw: Object) -> str:
    """The uid of the object's controller, or an empty string."""
    for owner in raw["metadata"].get("ownerReferences") or ():
        if owner.get("controller"):
            return str(owner.get("uid", ""))
    return ""


def _version(pod: Mapping[str, Any]) -> str:
    """The tag of the node's image."""
    return str(container_spec(pod, MEMBER_CONTAINER).get("image", "")).partition("@")[0].rpartition(":")[2]


def _named_hosts(pod: Mapping[str, Any], operator: str) -> frozenset[str]:
    """The hosts that a pod's node affinity names with this operator, as ours writes it."""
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
"""Reasons of a waiting container that say nothing, or only that it has ended before."""


def held_up(status: Mapping[str, Any]) -> str:
    """What keeps a pod from running, by its status; empty if nothing does."""
    for condition in status.get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("status") == "False":
            return one_line(condition.get("message") or condition.get("reason") or "no host was found for it")
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        waiting = (container.get("state") or {}).get("waiting") or {}
        reason, message = waiting.get("reason") or "", waiting.get("message") or ""
        if reason not in _ON_ITS_WAY:
            # A kubelet alternates between the error and "Back-off ...: the same error": one sentence for both.
            said = f"{reason}: {message}" if message else reason
            return one_line(said[max(0, said.find("ErrImagePull: ")) :])
    if status.get("phase") in ("Pending", "Failed"):
        # The kubelet has refused or evicted the whole pod: too few resources, a taint, a volume.
        return one_line(status.get("message") or "")
    return ""


def _claims(pod: Object) -> int:
    return sum("persistentVolumeClaim" in volume for volume in (pod.get("spec") or {}).get("volumes") or ())


def _is_preparing(pod: Object) -> bool:
    wished = bool(container_spec(pod.get("spec") or {}, constants.PREPARE))
    ended = (container_status(pod, constants.PREPARE).get("state") or {}).get("terminated") or {}
    return wished and ended.get("exitCode") != 0


def _unprepared(pod: Object) -> str:
    """While it runs once more, what it said last still holds."""
    container = container_status(pod, constants.PREPARE)
    ended = (container.get("state") or {}).get("terminated") or (container.get("lastState") or {}).get("terminated")
    if not ended or not ended.get("exitCode"):
        return ""
    return exit_message(pod, constants.PREPARE, ended) or f"it ended with code {ended['exitCode']}"


def one_line(text: str) -> str:
    """A message of several lines as one, cut to ``MESSAGE_LIMIT_CHARACTERS``."""
    return " ".join(text.split())[:MESSAGE_LIMIT_CHARACTERS]


def _number(meta: Object) -> int | None:
    text = (meta.get("labels") or {}).get(constants.LABEL_NUMBER, "")
    return int(text) if text.isdigit() else None
