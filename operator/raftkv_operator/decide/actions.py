"""The side effects that the operator knows, each a value that can describe itself.

A decision is one of: an ``Action`` (exactly one side effect), ``Wait`` (something must happen that the operator cannot
make happen), ``Stall`` (a person must act) or ``Rest`` (all is as wished). ``describe()`` gives the words that stand in
the log, in the Event and in ``status.currentOperation``. ``event`` names the Event that the action leaves when it
succeeded; empty for the small steps that nobody wants to read about.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.preparation import Preparation
from raftkv_operator.api.types import Condemned, Latch, hex_id
from raftkv_operator.observe.secrets import SecretView
from raftkv_operator.observe.views import NodeIdentity, NotedConfiguration, Retirement, Settings


@dataclass(frozen=True, slots=True)
class Rest:
    """All is as wished."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing to do until something changes; ``kind`` and ``member`` say in one word each what for, ``text`` in one
    sentence."""

    kind: str
    text: str
    member: str = ""

    def describe(self) -> str:
        """One sentence."""
        return self.text


@dataclass(frozen=True, slots=True)
class Stall:
    """Only a person can go on; ``reason`` is the condition's."""

    reason: str
    text: str

    def describe(self) -> str:
        """One sentence."""
        return self.text


@dataclass(frozen=True, slots=True)
class Action:
    """One side effect."""

    event: ClassVar[str] = ""
    warning: ClassVar[bool] = False
    founding: ClassVar[bool] = False
    """Whether later steps rest on what is written here: while it fails, nothing behind it is done. Any other action
    that fails steps aside for the rest."""

    @property
    def kind(self) -> str:
        """The action's name in metrics and in ``status.currentOperation.type``."""
        return type(self).__name__

    @property
    def task(self) -> str:
        """What a failure is remembered by: the same thing, tried again, has the same."""
        return f"{self.kind} {self.subject}".rstrip()

    @property
    def subject(self) -> str:
        """The member that it is about, or an empty string."""
        return ""

    def describe(self) -> str:
        """One sentence without the full stop."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class MemberAction(Action):
    """One side effect about one member."""

    number: int
    member: str

    @property
    def subject(self) -> str:
        """The member's name."""
        return self.member


# --- the latch: written by compare-and-swap on the resourceVersion that the decision was made on (M2) ---

Step = Literal[
    "IssueIdentity",
    "AdoptIdentity",
    "RecallMember",
    "ReserveNumbers",
    "ReplaceMember",
    "BindMember",
    "ChangeFirstMember",
    "NoteOrigin",
    "NoteRevision",
    "OpenCluster",
    "RecoverCluster",
    "DeclineRecovery",
    "ForgetDeclined",
    "NoteTried",
    "Rewind",
    "StayAsIs",
    "CondemnMember",
    "PardonMember",
    "ReleaseNumber",
    "ForgetMember",
    "Hibernate",
    "Wake",
]


@dataclass(frozen=True, slots=True)
class WriteLatch(Action):
    """Replaces the latch, if the custom resource is still as it was read."""

    founding: ClassVar[bool] = True
    step: Step
    latch: Latch
    words: str
    member: str = ""
    replaced: Condemned = ""
    """The ground, where a member is given up with this step."""

    @property
    def kind(self) -> str:
        """The step's name."""
        return self.step

    @property
    def subject(self) -> str:
        """The member's name, if the step is about one."""
        return self.member

    def describe(self) -> str:
        """One sentence."""
        return self.words


# --- Kubernetes objects ---


@dataclass(frozen=True, slots=True)
class ApplyShared(Action):
    """Creates or puts right one of the objects that the members share."""

    key: str

    @property
    def task(self) -> str:
        """By the object: one that is refused does not keep the others waiting."""
        return f"{self.kind} {self.key}"

    def describe(self) -> str:
        """One sentence."""
        return f"putting {self.key} in place"


@dataclass(frozen=True, slots=True)
class DeleteShared(Action):
    """Deletes one of the objects that the members share."""

    key: str

    @property
    def task(self) -> str:
        """By the object: one that is refused does not keep the others waiting."""
        return f"{self.kind} {self.key}"

    def describe(self) -> str:
        """One sentence."""
        return f"deleting {self.key}"


@dataclass(frozen=True, slots=True)
class WriteCertificate(Action):
    """Writes a Secret with a certificate, or with the authorities that are trusted."""

    event: ClassVar[str] = "CertificateWritten"
    secret: str
    why: str

    @property
    def task(self) -> str:
        """By the Secret: one that is refused does not keep the others waiting."""
        return f"{self.kind} {self.secret}"

    def describe(self) -> str:
        """One sentence."""
        return f"writing Secret {self.secret}: {self.why}"


@dataclass(frozen=True, slots=True)
class SetSecretOwners(Action):
    """Replaces the owners of a credential Secret, if it has not changed since it was read."""

    secret: SecretView
    claims: tuple[tuple[str, str], ...]
    """Name and uid of each claim that is to own it."""
    controlled: bool
    """Whether the custom resource is to be its controller."""

    @property
    def task(self) -> str:
        """Separate for each Secret, so that one failure does not delay the others."""
        return f"{self.kind} {self.secret.name}"

    def describe(self) -> str:
        """One sentence."""
        verb = "adopting" if self.secret.inherited else "retaining"
        return f"{verb} Secret {self.secret.name} together with the disks"


@dataclass(frozen=True, slots=True)
class AskForCertificate(Action):
    """Asks cert-manager for a certificate."""

    role: Literal["authority", "members", "clients"]

    @property
    def task(self) -> str:
        """By whom it is for."""
        return f"{self.kind} {self.role}"

    def describe(self) -> str:
        """One sentence."""
        return f"asking cert-manager for a certificate for {self.role}"


@dataclass(frozen=True, slots=True)
class AllowEvictions(Action):
    """Sets how many members the disruption budget lets a drain evict at a time."""

    number: int

    def describe(self) -> str:
        """One sentence."""
        return "allowing one eviction at a time" if self.number else "allowing no eviction while a member is stopped"


@dataclass(frozen=True, slots=True)
class CreateClaim(MemberAction):
    """Creates the claim for a member's disk."""

    def describe(self) -> str:
        """One sentence."""
        return f"claiming the disk of {self.member}"


@dataclass(frozen=True, slots=True)
class StampClaim(MemberAction):
    """Writes the identity that a disk is about to get onto its claim (M3)."""

    founding: ClassVar[bool] = True
    claim_uid: str
    cluster_id: int
    member_id: int
    disk_uuid: str
    supersedes: tuple[int, ...] = ()
    """Other clusters of this name, which are not to be taken for it when nothing but claims is left."""

    def describe(self) -> str:
        """One sentence."""
        return f"writing the identity of {self.member} on its claim"


@dataclass(frozen=True, slots=True)
class NoteRecovery(MemberAction):
    """Writes onto a claim what became of a person's word to give its cluster up (M3)."""

    founding: ClassVar[bool] = True
    claim_uid: str
    declined: str
    given_up: int
    """The claim's own cluster id, or 0."""

    def describe(self) -> str:
        """One sentence."""
        what = f"that cluster {hex_id(self.given_up)} was given up" if self.given_up else "the state of spec.recovery"
        return f"writing {what} on the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class RecordBootstrapRequests(MemberAction):
    """Records on a claim which requests in ``spec.bootstrap`` produced its data (M3)."""

    founding: ClassVar[bool] = True
    claim_uid: str
    requests: tuple[str, ...]

    def describe(self) -> str:
        """One sentence."""
        return f"recording the origin of the data on the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class NoteConfiguration(MemberAction):
    """Writes the members and voters of the cluster onto a claim (M3), the oldest version possible, and whether
    clients come with TLS."""

    founding: ClassVar[bool] = True
    claim_uid: str
    configuration: NotedConfiguration
    oldest_version: str
    clients: str = ""

    def describe(self) -> str:
        """One sentence."""
        return f"writing the configuration on the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class GrowDisk(MemberAction):
    """Asks for a larger disk in place, or notes that its storage class or the API server refuses that."""

    event: ClassVar[str] = "DiskGrows"
    claim_uid: str
    before: str
    size: str

    def describe(self) -> str:
        """One sentence."""
        return f"growing the disk of {self.member} from {self.before} to {self.size}, if its storage class lets it"


@dataclass(frozen=True, slots=True)
class CreateStatefulSet(MemberAction):
    """Creates a member's StatefulSet."""

    preparation: Preparation | None = None
    """What is to be done to its disk before its node starts."""

    def describe(self) -> str:
        """One sentence."""
        return f"starting {self.member}"


@dataclass(frozen=True, slots=True)
class UpdateStatefulSet(MemberAction):
    """Brings a StatefulSet's template, number of pods, host and halt mark to what they should be, if it is still as it
    was read: a decision that has grown old must not stop a member that has come back since."""

    resource_version: str
    replicas: int
    host: str
    halted: str
    why: str
    pinned: bool = True
    """Whether the member is to run on that host only."""
    preparation: Preparation | None = None
    """What is to be done to its disk before its node starts."""

    def describe(self) -> str:
        """One sentence."""
        return f"{self.why} {self.member}"


@dataclass(frozen=True, slots=True)
class TicketWish:
    """What the leader is asked before a live member is restarted (M11)."""

    address: str
    decided_at: int
    member_id: int


@dataclass(frozen=True, slots=True)
class RestartMember(MemberAction):
    """Ends this very pod, so that it comes back from the current template: a live member by eviction under a ticket
    from the leader, one that does not run (no ``wish``) by deletion."""

    event: ClassVar[str] = "MemberRestarted"
    pod_uid: str
    why: str
    wish: TicketWish | None = None
    pauses: bool = False
    """Whether the cluster loses its quorum for it, as a person has asked (J10): that is announced first."""

    def describe(self) -> str:
        """One sentence."""
        return f"restarting {self.member}: {self.why}"


@dataclass(frozen=True, slots=True)
class DeleteStatefulSet(MemberAction):
    """Deletes the StatefulSet of this very uid."""

    name: str
    uid: str

    def describe(self) -> str:
        """One sentence."""
        return f"stopping {self.member} for good"


@dataclass(frozen=True, slots=True)
class DeleteClaim(MemberAction):
    """Deletes the claim of this very uid."""

    name: str
    uid: str

    def describe(self) -> str:
        """One sentence."""
        return f"deleting the disk of {self.member}"


@dataclass(frozen=True, slots=True)
class MakeLastBackup(Action):
    """Asks for a backup of what a cluster has before it goes back."""

    event: ClassVar[str] = "LastBackup"
    name: str
    number: int
    to: BackupLocation
    goal: str
    """What the cluster is to go back to."""
    opened: bool
    """Whether that was opened already, for the backup before."""

    def describe(self) -> str:
        """One sentence."""
        return f"making the last backup {self.name} before this cluster goes back"


# --- members ---


@dataclass(frozen=True, slots=True)
class StopWrites(Action):
    """Has the members refuse writes, and serve reads."""

    event: ClassVar[str] = "WritesStopped"
    address: str

    def describe(self) -> str:
        """One sentence."""
        return "stopping writes: this cluster is to go back"


@dataclass(frozen=True, slots=True)
class LetWrite(Action):
    """Has them take writes again."""

    event: ClassVar[str] = "WritesGoOn"
    address: str

    def describe(self) -> str:
        """One sentence."""
        return "letting clients write again"


@dataclass(frozen=True, slots=True)
class Bootstrap(MemberAction):
    """Makes the founder the first voter of the cluster."""

    event: ClassVar[str] = "ClusterBootstrapped"
    address: str
    identity: NodeIdentity
    settings: Settings

    def describe(self) -> str:
        """One sentence."""
        return f"bootstrapping cluster {hex_id(self.identity.cluster_id)} on {self.member}"


@dataclass(frozen=True, slots=True)
class Join(MemberAction):
    """Gives an added member's node its identity."""

    address: str
    identity: NodeIdentity
    peers: tuple[NodeIdentity, ...]

    def describe(self) -> str:
        """One sentence."""
        return f"letting {self.member} join"


@dataclass(frozen=True, slots=True)
class AddMember(MemberAction):
    """Adds a learner to the configuration."""

    event: ClassVar[str] = "MemberAdded"
    address: str
    decided_at: int
    identity: NodeIdentity

    def describe(self) -> str:
        """One sentence."""
        return f"adding {self.member} ({hex_id(self.identity.member_id)})"


@dataclass(frozen=True, slots=True)
class RemoveMember(MemberAction):
    """Removes a member that has no vote any more, or burns an id that never was added (M10)."""

    event: ClassVar[str] = "MemberRemoved"
    address: str
    decided_at: int
    member_id: int

    def describe(self) -> str:
        """One sentence."""
        return f"removing {self.member} ({hex_id(self.member_id)})"


@dataclass(frozen=True, slots=True)
class SetSettings(Action):
    """Tells the leader what is wished; it changes the roles."""

    address: str
    decided_at: int
    settings: Settings

    def describe(self) -> str:
        """One sentence."""
        wish = self.settings
        leaving = f", taking the vote of {', '.join(hex_id(i) for i in wish.leaving)}" if wish.leaving else ""
        return f"setting {wish.replicas} members with at most {wish.max_voters} voters{leaving}"


@dataclass(frozen=True, slots=True)
class MoveLeader(MemberAction):
    """Hands leadership to this member."""

    event: ClassVar[str] = "LeaderMoved"
    address: str
    target_id: int

    def describe(self) -> str:
        """One sentence."""
        return f"moving the leadership to {self.member}"


@dataclass(frozen=True, slots=True)
class Retire(MemberAction):
    """Lets a removed member, or one of a deleted cluster, wipe its ring and disk."""

    address: str
    retirement: Retirement

    def describe(self) -> str:
        """One sentence."""
        return f"wiping the disk and log buffer of {self.member}"


Answer = Action | Wait | Stall
"""What a rule may say."""

Decision = Rest | Answer
