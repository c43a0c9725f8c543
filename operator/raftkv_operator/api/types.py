"""The custom resource as typed values: what a person wishes (``ClusterSpec``) and what was issued once (``Latch``).

``ClusterSpec`` reads a spec that the API server has validated and defaulted; it repeats the defaults, since an object
stored under an older CRD may lack a field (a test holds the two together). ``Latch`` is the part of the status that is
state and not a report (M1, M2): cluster id, phase, the next number, and for each number the member id and the disk it
is bound to. It is written by compare-and-swap only. 64-bit ids are 16 hexadecimal digits in JSON, where a number would
lose digits.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Final, Literal, Self

from raftkv_operator.api import objects
from raftkv_operator.api.auth import Auth
from raftkv_operator.api.beginning import Defaults, complete, left_open
from raftkv_operator.api.follow import Follow
from raftkv_operator.api.options import NodeOptions
from raftkv_operator.api.pods import NetworkPolicySpec, PodWishes, ServiceWishes
from raftkv_operator.api.quantities import mebibytes, whole_bytes
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.tls import Stage, Tls

Object = objects.Object

LatchPhase = Literal["Latched", "Opened"]
Condemned = Literal["", "Absent", "ProvenLost", "Corrupt", "Gone", "OtherDisk"]
FINAL: Final = ("ProvenLost", "Corrupt")

REPLACE_AFTER_LEAST: Final = timedelta(minutes=1)

_DURATION: Final = re.compile(r"([0-9]+)(ms|s|m|h)")
_UNIT_MILLISECONDS: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000}


def milliseconds(text: str) -> int:
    """A duration such as ``100ms``, ``1s``, ``1m30s`` or ``10m`` in milliseconds. ``ValueError`` for anything else."""
    parts = _DURATION.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise ValueError(f"not a duration: {text!r}")
    return sum(int(number) * _UNIT_MILLISECONDS[unit] for number, unit in parts)


def _duration(group: Mapping[str, Any], name: str, default_milliseconds: int) -> int:
    return milliseconds(group[name]) if name in group else default_milliseconds


def _finalize_after(text: str | None) -> int:
    """In seconds; one at least, since 0 means to the members what ``Never`` means to people."""
    if text is None:
        return ClusterSpec.finalize_after_seconds
    return 0 if text == "Never" else max(1, milliseconds(text) // 1000)


def hex_id(value: int) -> str:
    """A 64-bit id as it stands in JSON and labels: 16 hexadecimal digits."""
    return f"{value:016x}"


@dataclass(frozen=True, slots=True)
class LeaderMove:
    """``consensus.moveLeader``. The move ends the term, so the wish is obeyed once without a note of it."""

    member_id: int
    term: int

    @classmethod
    def parse(cls, consensus: Mapping[str, Any]) -> Self | None:
        """None if there is no such wish."""
        raw = consensus.get("moveLeader")
        return None if raw is None else cls(int(raw["memberID"], 16), int(raw["term"]))


@dataclass(frozen=True)
class ClusterSpec:
    """What ``spec`` of a ``RaftKVCluster`` says; durations in milliseconds where the name says so."""

    replicas: int = 3
    """Members wished; 0: hibernation, in which no member runs and nothing is removed (M17)."""
    version: str = "0.3.0"
    image_repository: str = "ghcr.io/raftkv/raftkv"
    image_pull_policy: str = "IfNotPresent"
    paused: bool = False
    bootstrap_identity: str = ""
    """``New`` or ``Adopt CLUSTER-ID``: a person's word on whose data stands under this name (M3); empty: none."""
    restore: Restore | None = None
    """What a new cluster begins with; read until it has."""
    follow: Follow | None = None
    """Whose place a new cluster is to take."""
    recovery: Recovery | None = None
    max_voters: int = 5
    promote_after_milliseconds: int = 30_000
    leader_preference: tuple[str, ...] = ()
    move_leader: LeaderMove | None = None
    heartbeat_milliseconds: int = 100
    election_milliseconds: int = 1000
    medium: str = "Disk"
    ring_size: str = "64Mi"
    minimum_durability: str = "power"
    drain_milliseconds: int = 100
    drain_size: str = "8Mi"
    ring_host_path: str | None = None
    storage_size: str = "1Gi"
    storage_class: str | None = None
    access_mode: str = ""
    """Access mode of new claims. If empty, the operator chooses it."""
    when_deleted: str = "Retain"
    when_scaled: str = "Delete"
    replace_after_milliseconds: int = 600_000
    replace_members: frozenset[int] = frozenset()
    """Ids of members that a person wants replaced. Not names: a cluster that is made anew has the same ones again."""
    compaction_mode: str = "Periodic"
    compaction_retention: str = "0"
    """How much history is kept; 0: all."""
    quota_bytes: int = 0
    """Size of the database at which writes are refused; 0: as a node has it by itself."""
    options: NodeOptions = field(default_factory=NodeOptions)
    """All other settings of the nodes."""
    auth: Auth | None = None
    """Users and roles; None: the operator leaves them alone."""
    pod: PodWishes = field(default_factory=PodWishes)
    helper_pods: Object = field(default_factory=dict)
    """``spec.helperPods`` as written. ``resources.helpers.customize`` applies it."""
    service: ServiceWishes = field(default_factory=ServiceWishes)
    network_policy: NetworkPolicySpec | None = None
    finalize_after_seconds: int = 86_400
    """The cluster's feature level rises when every member could do more for so long; 0: it is held."""
    security_context: Mapping[str, int] | None = None
    """User and groups of the pods; None: the image's own."""
    resources: Object = field(default_factory=dict)
    anti_affinity: str = "Required"
    node_selector: Mapping[str, str] = field(default_factory=dict)
    tolerations: tuple[Object, ...] = ()
    leave_hosts: frozenset[str] = frozenset()
    """Nodes on which no member is to stay."""
    tls: Tls | None = None
    stage: Stage = field(default_factory=Stage)
    """What the members' ports take now: a living cluster comes to ``tls`` step by step."""
    left_open: frozenset[str] = frozenset()
    """Settings of ``api.template`` that are the cluster's defaults. Release 0.1.0 knows none."""

    @classmethod
    def completed(cls, spec: Mapping[str, Any], defaults: Defaults) -> Self:
        """Reads a validated ``spec`` with the cluster's defaults for what its user has left open."""
        return replace(cls.parse(complete(spec, defaults)), left_open=left_open(spec, defaults))

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Reads a validated ``spec``. ``ValueError``, ``KeyError`` or ``TypeError`` if it was never validated."""
        consensus: Mapping[str, Any] = spec.get("consensus", {})
        buffer: Mapping[str, Any] = spec.get("logBuffer", {})
        storage: Mapping[str, Any] = spec.get("storage", {})
        retention: Mapping[str, Any] = storage.get("retentionPolicy", {})
        scheduling: Mapping[str, Any] = spec.get("scheduling", {})
        image: Mapping[str, Any] = spec.get("image", {})
        options: Mapping[str, Any] = spec.get("options", {})
        compaction: Mapping[str, Any] = options.get("autoCompaction", {})
        return cls(
            replicas=int(spec["replicas"]),
            version=spec.get("version", cls.version),
            image_repository=image.get("repository", cls.image_repository),
            image_pull_policy=image.get("pullPolicy", cls.image_pull_policy),
            paused=bool(spec.get("paused", False)),
            bootstrap_identity=spec.get("bootstrap", {}).get("identity", cls.bootstrap_identity),
            restore=Restore.parse(spec.get("bootstrap", {})),
            follow=Follow.parse(spec.get("bootstrap", {})),
            recovery=Recovery.parse(spec),
            max_voters=int(consensus.get("maxVoters", cls.max_voters)),
            promote_after_milliseconds=_duration(consensus, "promoteAfter", cls.promote_after_milliseconds),
            leader_preference=tuple(consensus.get("leaderPreference", ())),
            move_leader=LeaderMove.parse(consensus),
            heartbeat_milliseconds=_duration(consensus, "heartbeatInterval", cls.heartbeat_milliseconds),
            election_milliseconds=_duration(consensus, "electionTimeout", cls.election_milliseconds),
            medium=buffer.get("medium", cls.medium),
            ring_size=mebibytes(buffer.get("size", cls.ring_size)),
            minimum_durability=buffer.get("minimumDurability", cls.minimum_durability),
            drain_milliseconds=_duration(buffer.get("drain", {}), "interval", cls.drain_milliseconds),
            drain_size=mebibytes(buffer.get("drain", {}).get("size", cls.drain_size)),
            ring_host_path=buffer.get("source", {}).get("hostPath", {}).get("path"),
            storage_size=str(storage.get("size", cls.storage_size)),
            storage_class=storage.get("storageClassName"),
            access_mode=storage.get("accessMode", cls.access_mode),
            when_deleted=retention.get("whenDeleted", cls.when_deleted),
            when_scaled=retention.get("whenScaled", cls.when_scaled),
            replace_after_milliseconds=_duration(
                spec.get("nodeLossPolicy", {}), "replaceAfter", cls.replace_after_milliseconds
            ),
            replace_members=frozenset(int(one, 16) for one in spec.get("replaceMembers", ())),
            compaction_mode=compaction.get("mode", cls.compaction_mode),
            compaction_retention=compaction.get("retention", cls.compaction_retention),
            quota_bytes=whole_bytes(options.get("quotaBackendBytes", cls.quota_bytes)),
            options=NodeOptions.parse(spec, spec.get("version", cls.version)),
            auth=Auth.parse(spec),
            pod=PodWishes.parse(spec),
            helper_pods=dict(spec.get("helperPods", {})),
            service=ServiceWishes.parse(spec),
            network_policy=NetworkPolicySpec.parse(spec),
            finalize_after_seconds=_finalize_after(spec.get("upgrade", {}).get("finalizeAfter")),
            security_context=dict(spec["securityContext"]) if "securityContext" in spec else None,
            resources=dict(spec.get("resources", {})),
            anti_affinity=scheduling.get("antiAffinity", cls.anti_affinity),
            node_selector=dict(scheduling.get("nodeSelector", {})),
            tolerations=tuple(scheduling.get("tolerations", ())),
            leave_hosts=frozenset(scheduling.get("leaveHosts", ())),
            tls=(tls := Tls.parse(spec)),
            stage=Stage.of_new(tls),
        )

    @property
    def wished_voters(self) -> int:
        """The largest odd number not above ``min(replicas, maxVoters)`` (M7)."""
        most = min(self.replicas, self.max_voters)
        return most if most % 2 else max(0, most - 1)

    @property
    def replace_after(self) -> timedelta:
        """How long the ground to replace a member must have stood; below a minute counts as one, or a host that blinks
        would cost its disk (J6)."""
        return max(timedelta(milliseconds=self.replace_after_milliseconds), REPLACE_AFTER_LEAST)

    @property
    def compacts(self) -> bool:
        """Whether old history is dropped by itself: ``0``, ``0h`` and the like keep all."""
        return not set(self.compaction_retention).isdisjoint("123456789")

    @property
    def hibernates(self) -> bool:
        """Whether no member shall run (M17)."""
        return self.replicas == 0

    @property
    def adopt(self) -> int | None:
        """The cluster id that a person wants adopted, if one does (M3)."""
        word, _, cluster_id = self.bootstrap_identity.partition(" ")
        return int(cluster_id, 16) if word == "Adopt" else None

    @property
    def image(self) -> str:
        """The node's image reference."""
        return f"{self.image_repository}:{self.version}" + (f"@{self.pod.digest}" if self.pod.digest else "")


@dataclass(frozen=True, slots=True)
class LatchedMember:
    """One number ever issued and still in use; unbound until its node has shown its disk's uuid."""

    number: int
    member_id: int = 0
    disk_uuid: str = ""
    condemned: Condemned = ""

    @property
    def bound(self) -> bool:
        """Whether a member id is tied to a disk for this number, for ever (M1)."""
        return self.member_id != 0

    @property
    def final(self) -> bool:
        """Whether it was condemned for a loss that nothing takes back (J4)."""
        return self.condemned in FINAL


@dataclass(frozen=True, slots=True)
class Latch:
    """The identity of a cluster as issued: ``status.identity`` (M1, M2)."""

    cluster_id: int
    phase: LatchPhase
    next_number: int
    founder: int = 0
    """The number that is bootstrapped, 0 until it is chosen. It never changes."""
    members: tuple[LatchedMember, ...] = ()
    asleep: bool = False
    """Whether the members were put to sleep and have not all been seen awake since (M17)."""
    origin: str = ""
    """What its first member was made of, as ``Preparation.title`` says it; empty: it began empty."""
    given_up: int = 0
    """The cluster that a person has given up (``spec.recovery``), and whose data the founder goes on with."""
    declined: str = ""
    """What ``spec.recovery`` named while there was a leader: not obeyed until that has been taken away."""
    untried: bool = False
    """Whether it was adopted, and its members have not been seen to run since: that no leader answers says nothing."""
    rewinding: bool = False
    """Whether a cluster that is well goes back (``spec.recovery.backTo``): while this one is opened, its members are
    being stopped for that; before, it is the one that begins with what is wished there."""
    last_backup: str = ""
    """The ``RaftKVBackup`` with all that the cluster had that has gone back."""
    last_revision: int = 0
    """The last one that it has served."""
    revision_steps: int = 0
    """To how many ``REVISION_STEP`` revisions have come. A backup does not tell: it may be older than the last time
    when a cluster took the place of another."""
    clients: str = ""
    """What the client ports took of the cluster that was given up, while no pod and no StatefulSet tells it."""
    superseded: tuple[int, ...] = ()
    """Other cluster ids that stood on claims of this name when this one was issued or adopted, by a person's word or
    because this custom resource had issued this one (M3). Their claims are left alone, for ever."""

    defaults: Defaults = field(default_factory=dict)
    """What the cluster has where its user says nothing, as it was when it was made."""

    def member(self, number: int) -> LatchedMember | None:
        """The entry of a number, if it is in use."""
        return next((entry for entry in self.members if entry.number == number), None)

    def with_member(self, changed: LatchedMember) -> Self:
        """A copy with the entry of this number replaced."""
        return replace(self, members=tuple(changed if e.number == changed.number else e for e in self.members))

    def without(self, number: int) -> Self:
        """A copy without the entry of this number; the number is never issued again."""
        return replace(self, members=tuple(e for e in self.members if e.number != number))

    def to_status(self) -> Object:
        """As it stands in ``status.identity``."""
        return {
            "clusterID": hex_id(self.cluster_id),
            "phase": self.phase,
            "nextNumber": self.next_number,
            **({"founder": self.founder} if self.founder else {}),
            **({"asleep": True} if self.asleep else {}),
            **({"origin": self.origin} if self.origin else {}),
            **({"givenUp": hex_id(self.given_up)} if self.given_up else {}),
            **({"declined": self.declined} if self.declined else {}),
            **({"untried": True} if self.untried else {}),
            **({"rewinding": True} if self.rewinding else {}),
            **({"lastBackup": self.last_backup} if self.last_backup else {}),
            **({"lastRevision": self.last_revision} if self.last_revision else {}),
            **({"revisionSteps": self.revision_steps} if self.revision_steps else {}),
            **({"clients": self.clients} if self.clients else {}),
            **({"superseded": [hex_id(i) for i in self.superseded]} if self.superseded else {}),
            **({"defaults": dict(self.defaults)} if self.defaults else {}),
            "members": [
                {
                    "number": e.number,
                    **({"memberID": hex_id(e.member_id), "diskUUID": e.disk_uuid} if e.bound else {}),
                    **({"condemned": e.condemned} if e.condemned else {}),
                }
                for e in self.members
            ],
        }

    @classmethod
    def parse(cls, status: Mapping[str, Any]) -> Self | None:
        """Reads ``status.identity``; None if none was issued."""
        raw: Mapping[str, Any] | None = status.get("identity")
        if raw is None:
            return None
        return cls(
            cluster_id=int(raw["clusterID"], 16),
            phase=raw["phase"],
            next_number=int(raw["nextNumber"]),
            founder=int(raw.get("founder", 0)),
            asleep=bool(raw.get("asleep", False)),
            origin=raw.get("origin", ""),
            given_up=int(raw.get("givenUp", "0"), 16),
            declined=raw.get("declined", ""),
            untried=bool(raw.get("untried", False)),
            rewinding=bool(raw.get("rewinding", False)),
            last_backup=raw.get("lastBackup", ""),
            last_revision=int(raw.get("lastRevision", 0)),
            revision_steps=int(raw.get("revisionSteps", 0)),
            clients=raw.get("clients", ""),
            superseded=tuple(int(i, 16) for i in raw.get("superseded", ())),
            defaults=dict(raw.get("defaults", {})),
            members=tuple(
                LatchedMember(
                    number=int(e["number"]),
                    member_id=int(e.get("memberID", "0"), 16),
                    disk_uuid=e.get("diskUUID", ""),
                    condemned=e.get("condemned", ""),
                )
                for e in raw.get("members", ())
            ),
        )


@dataclass(frozen=True, slots=True)
class Names:
    """The names of a cluster's objects; each is derived from the cluster's name and a number only."""

    namespace: str
    cluster: str

    @property
    def client_service(self) -> str:
        """The Service for clients."""
        return self.cluster

    @property
    def peer_service(self) -> str:
        """The headless Service that gives each pod its name."""
        return f"{self.cluster}-peers"

    @property
    def admin_secret(self) -> str:
        """The Secret with the token of the administration API."""
        return f"{self.cluster}-admin"

    @property
    def tls_secret(self) -> str:
        """The Secret with the members' certificate."""
        return f"{self.cluster}-tls"

    @property
    def client_tls_secret(self) -> str:
        """The Secret with a certificate for clients, and the authorities that they trust."""
        return f"{self.cluster}-tls-client"

    @property
    def authority_secret(self) -> str:
        """The Secret with the cluster's own authority."""
        return f"{self.cluster}-tls-ca"

    def user_secret(self, user: str) -> str:
        """The Secret by which an application connects as this user."""
        return f"{self.cluster}-user-{user}"

    @property
    def follower(self) -> str:
        """The Deployment that brings the data of another cluster over."""
        return f"{self.cluster}-follow"

    @property
    def service_host(self) -> str:
        """The name of the Service for clients, as other namespaces see it."""
        return f"{self.client_service}.{self.namespace}.svc"

    @property
    def disruption_budget(self) -> str:
        """The PodDisruptionBudget."""
        return self.cluster

    def member(self, number: int) -> str:
        """A member's name, which is also its StatefulSet's."""
        return f"{self.cluster}-{number}"

    def pod(self, number: int) -> str:
        """A member's pod."""
        return f"{self.member(number)}-0"

    def claim(self, number: int) -> str:
        """A member's claim for its disk."""
        return f"data-{self.member(number)}"

    def host(self, number: int) -> str:
        """The name under which peers and clients reach a member."""
        return f"{self.pod(number)}.{self.peer_service}.{self.namespace}.svc"
