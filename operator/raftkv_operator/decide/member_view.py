"""The observed state of one member: its entry in the cluster identity, its objects, its process and its Raft role."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.types import ClusterIdentity, MemberIdentity, Names
from raftkv_operator.observe.admin_types import Configuration, MemberState, NodePhase, NodeView, Role
from raftkv_operator.observe.object_views import ClaimView, PodView, StatefulSetView
from raftkv_operator.observe.state import Observed


@dataclass(frozen=True, slots=True)
class MemberView:
    """All observed state for one member number."""

    entry: MemberIdentity
    name: str
    claim: ClaimView | None
    set: StatefulSetView | None
    pod: PodView | None
    node: NodeView | None
    state: MemberState | None
    removed: bool

    @property
    def number(self) -> int:
        """The member's number."""
        return self.entry.number

    @property
    def address(self) -> str:
        """The address of the member's client port. Empty if the member has no pod or the pod has no IP address."""
        return self.pod.client_address if self.pod is not None else ""

    @property
    def empty(self) -> bool:
        """Whether the member process is waiting for its identity, on the disk that the member is bound to."""
        node = self.node
        return (
            node is not None
            and node.phase is NodePhase.WAITING
            and self.entry.bound
            and node.disk_uuid == self.entry.disk_uuid
        )

    @property
    def other_disk(self) -> bool:
        """Whether the member process is waiting on a disk other than the bound one, and so counts as absent (M1)."""
        node = self.node
        return (
            node is not None
            and node.phase is NodePhase.WAITING
            and self.entry.bound
            and node.disk_uuid != self.entry.disk_uuid
        )

    @property
    def runs_with_identity(self) -> bool:
        """Whether the member process is running with the member ID and disk UUID that were issued to it."""
        node = self.node
        return (
            node is not None
            and node.phase in (NodePhase.LATCHED, NodePhase.OPENED)
            and node.member_id == self.entry.member_id
            and node.disk_uuid == self.entry.disk_uuid
        )

    @property
    def active(self) -> bool:
        """Whether the leader has heard from the member within the last election timeout."""
        return self.state is not None and self.state.recent_active

    @property
    def unschedulable(self) -> bool:
        """Whether the scheduler has found no host for the member's pod."""
        return self.pod is not None and not self.pod.host and bool(self.pod.blocked_reason)

    @property
    def changes_buffer(self) -> bool:
        """Whether the member's next pod has a log buffer with another medium or source than its current pod."""
        pod, workload = self.pod, self.set
        return pod is not None and workload is not None and pod.log_buffer.place != workload.buffers.current.place

    @property
    def has_other_buffer(self) -> bool:
        """Whether the member has yet to try another log buffer, so that a refusal to start proves nothing (M18)."""
        return self.changes_buffer or (self.set is not None and bool(self.set.buffers.earlier))

    @property
    def annotated(self) -> bool:
        """Whether the member's claim is annotated with the member's identity (M3)."""
        claim, entry = self.claim, self.entry
        if claim is None or not entry.bound:
            return False
        return (claim.member_id, claim.disk_uuid) == (entry.member_id, entry.disk_uuid)


def configuration_of(observed: Observed, cluster_identity: ClusterIdentity) -> Configuration | None:
    """Returns the committed Raft configuration, or None if no leader responded or it belongs to another cluster."""
    conf = observed.configuration
    return conf if conf is not None and conf.cluster_id == cluster_identity.cluster_id else None


def member_views(observed: Observed, cluster_identity: ClusterIdentity) -> tuple[MemberView, ...]:
    """Returns a view of each member in the cluster identity, ordered by number."""
    names, conf = Names(observed.namespace, observed.name), configuration_of(observed, cluster_identity)
    return tuple(
        MemberView(
            entry=entry,
            name=names.member(entry.number),
            claim=observed.claims.get(entry.number),
            set=observed.sets.get(entry.number),
            pod=observed.pods.get(entry.number),
            node=observed.nodes.get(entry.number),
            state=conf.member(entry.member_id) if conf is not None and entry.bound else None,
            removed=conf is not None and entry.bound and entry.member_id in conf.removed,
        )
        for entry in sorted(cluster_identity.members, key=lambda entry: entry.number)
    )


def votes(member: MemberView) -> bool:
    """Returns whether a member is a voter in the committed configuration."""
    return member.state is not None and member.state.role is Role.VOTER


def is_caught_up(member: MemberView) -> bool:
    """Returns whether a member is in contact with the leader and is caught up."""
    return member.active and member.state is not None and member.state.caught_up


def may_lead(member: MemberView) -> bool:
    """Returns whether a member could take over leadership now."""
    return votes(member) and is_caught_up(member) and member.pod is not None and not member.pod.deleting
