"""Actions that create, change or delete Kubernetes objects."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.log_buffer import BufferState, UsedBuffers
from raftkv_operator.api.pods import EvictionBudget
from raftkv_operator.api.preparation import Preparation
from raftkv_operator.api.types import hex_id
from raftkv_operator.certificates.plan import Role
from raftkv_operator.decide.decisions import Action, MemberAction
from raftkv_operator.observe.object_views import RecordedConfiguration
from raftkv_operator.observe.secrets import SecretView


@dataclass(frozen=True, slots=True)
class ApplyShared(Action):
    """Creates or corrects one of the Kubernetes objects that all members share, such as a Service."""

    key: str

    @property
    def task(self) -> str:
        """The failure-tracking key. It is specific to the object, so that one failure does not delay the others."""
        return f"{self.kind} {self.key}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"applying {self.key}"


@dataclass(frozen=True, slots=True)
class DeleteShared(Action):
    """Deletes one of the Kubernetes objects that all members share, such as a Service."""

    key: str

    @property
    def task(self) -> str:
        """The failure-tracking key. It is specific to the object, so that one failure does not delay the others."""
        return f"{self.kind} {self.key}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"deleting {self.key}"


@dataclass(frozen=True, slots=True)
class WriteCertificate(Action):
    """Writes a Secret that holds a certificate or the trusted CAs."""

    secret: str
    why: str

    @property
    def task(self) -> str:
        """The failure-tracking key. It is specific to the Secret, so that one failure does not delay the others."""
        return f"{self.kind} {self.secret}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"writing Secret {self.secret}: {self.why}"


@dataclass(frozen=True, slots=True)
class SetSecretOwners(Action):
    """Replaces the owners of a credential Secret and records its namespace, if it is unchanged since it was read."""

    secret: SecretView
    claims: tuple[tuple[str, str], ...]
    """Name and uid of each claim that should own the Secret."""
    controlled: bool
    """Whether the custom resource should be the Secret's controller."""

    @property
    def task(self) -> str:
        """The failure-tracking key. It is specific to the Secret, so that one failure does not delay the others."""
        return f"{self.kind} {self.secret.name}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        verb = "adopting" if self.secret.inherited else "retaining"
        return f"{verb} Secret {self.secret.name}, which is kept as long as the members' claims exist"


@dataclass(frozen=True, slots=True)
class AskForCertificate(Action):
    """Requests a certificate from cert-manager."""

    role: Role

    @property
    def task(self) -> str:
        """The failure-tracking key. It is specific to the certificate's role: CA, members or clients."""
        return f"{self.kind} {self.role}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"requesting the {self.role} certificate from cert-manager"


@dataclass(frozen=True, slots=True)
class AllowEvictions(Action):
    """Sets how many members the PodDisruptionBudget allows a node drain to evict at a time."""

    budget: EvictionBudget

    @property
    def task(self) -> str:
        """The failure-tracking key. A policy that denies a block must not delay other changes of the budget."""
        return f"{self.kind} {self.budget.max_unavailable}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return (
            "setting the PodDisruptionBudget to allow one eviction at a time"
            if self.budget.max_unavailable
            else "setting the PodDisruptionBudget to block evictions, which could lose the quorum or data"
        )


@dataclass(frozen=True, slots=True)
class CreateClaim(MemberAction):
    """Creates the PersistentVolumeClaim for a member's disk."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"creating the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class StampClaim(MemberAction):
    """Annotates a member's claim with the identity that its disk is about to receive (M3)."""

    founding: ClassVar[bool] = True
    claim_uid: str
    cluster_id: int
    member_id: int
    disk_uuid: str
    supersedes: tuple[int, ...] = ()
    """IDs of superseded clusters of the same name. They must not be mistaken for this cluster if only claims remain."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"recording the identity of {self.member} on its claim"


@dataclass(frozen=True, slots=True)
class NoteRecovery(MemberAction):
    """Records the outcome of ``spec.recovery`` on a claim: the request was declined or the cluster abandoned (M3)."""

    founding: ClassVar[bool] = True
    claim_uid: str
    declined: str
    abandoned: int
    """The claim's own cluster ID if that cluster was abandoned, otherwise 0."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        what = (
            f"that cluster {hex_id(self.abandoned)} was abandoned" if self.abandoned else "the outcome of spec.recovery"
        )
        return f"recording {what} on the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class RecordBootstrapRequests(MemberAction):
    """Records on a claim which requests in ``spec.bootstrap`` produced its data (M3)."""

    founding: ClassVar[bool] = True
    claim_uid: str
    requests: tuple[str, ...]

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"recording the origin of the data on the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class NoteConfiguration(MemberAction):
    """Records cluster state on a claim, so that it survives the loss of the status (M3).

    The state consists of the members and voters, the oldest version that can be started, the TLS mode of the client
    port, the member's log buffers, whether clients must log in, the revision steps, and the members' version.
    """

    founding: ClassVar[bool] = True
    claim_uid: str
    configuration: RecordedConfiguration
    oldest_version: str
    clients: str
    used_buffers: UsedBuffers
    login: str
    revision_steps: int
    version: str
    revision_floor: int = 0

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"recording the cluster membership on the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class GrowDisk(MemberAction):
    """Requests an in-place expansion of a member's claim.

    If the storage class or the API server rejects the new size, that is recorded on the claim instead.
    """

    claim_uid: str
    before: str
    size: str
    was_refused: bool = False
    """Whether the claim already records the rejection of this size."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return (
            f"expanding the disk of {self.member} from {self.before} to {self.size}, if its storage class allows "
            "expansion"
        )


@dataclass(frozen=True, slots=True)
class CreateStatefulSet(MemberAction):
    """Creates a member's StatefulSet."""

    preparation: Preparation | None = None
    """The preparation to apply to the member's disk before the member starts, if any."""
    buffers: BufferState | None = None
    """The member's log buffers. If None, it has only the buffer in the spec."""
    host: str = ""
    """The only host on which the member may run. Empty if it may run on any host."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"starting {self.member}"


@dataclass(frozen=True, slots=True)
class UpdateStatefulSet(MemberAction):
    """Updates a StatefulSet's pod template, replica count, host and halt annotation.

    The update fails if the StatefulSet has changed since it was read. A stale decision must not stop a member that has
    recovered in the meantime.
    """

    resource_version: str
    replicas: int
    host: str
    halted: str
    message: str
    pinned: bool = True
    """Whether the member may run only on ``host``."""
    preparation: Preparation | None = None
    """The preparation to apply to the member's disk before the member starts, if any."""
    buffers: BufferState | None = None
    """The member's log buffers. If None, the StatefulSet keeps those that it has."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return self.message


@dataclass(frozen=True, slots=True)
class TicketRequest:
    """The request for a restart ticket, which is sent to the leader before a live member is restarted (M11)."""

    address: str
    decided_at: int
    member_id: int


@dataclass(frozen=True, slots=True)
class RestartMember(MemberAction):
    """Terminates the pod with ``pod_uid``, so that it is re-created from the current template.

    If ``ticket_request`` is set, the member is live, and its pod is evicted after the leader grants a restart ticket.
    Otherwise, as for a member that is not running, the pod is deleted.
    """

    pod_uid: str
    why: str
    ticket_request: TicketRequest | None = None
    pauses: bool = False
    """Whether this restart, which a user requested (J10), costs the quorum. If so, an Event announces it first."""
    bypasses_budget: bool = False
    """Whether the pod is deleted after the ticket is granted, because the budget would never allow an eviction."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"restarting {self.member}: {self.why}"


@dataclass(frozen=True, slots=True)
class DeleteStatefulSet(MemberAction):
    """Deletes a member's StatefulSet, only if it still has the given uid."""

    name: str
    uid: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"deleting the StatefulSet of {self.member}"


@dataclass(frozen=True, slots=True)
class ForceDeletePod(MemberAction):
    """Deletes a removed member's pod without waiting for its kubelet, only if the pod still has the given uid."""

    uid: str
    host: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"forcing the deletion of the removed member {self.member}, whose pod is stuck on host {self.host}"


@dataclass(frozen=True, slots=True)
class DeleteClaim(MemberAction):
    """Deletes a member's claim, only if it still has the given uid."""

    name: str
    uid: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"deleting the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class MakeLastBackup(Action):
    """Creates a ``RaftKVBackup`` of the cluster's current data before an in-place restore."""

    name: str
    number: int
    to: BackupLocation
    goal: str
    """The target of the in-place restore."""
    opened: bool
    """Whether the pod of the previous backup has already verified that the restore target can be opened."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"taking the final backup {self.name} before the restore in place"
