"""Actions that call the members' admin API."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.types import hex_id
from raftkv_operator.api.wording import count
from raftkv_operator.decide.decisions import Action, MemberAction
from raftkv_operator.observe.admin_types import NodeIdentity, Retirement, Settings


@dataclass(frozen=True, slots=True)
class StopWrites(Action):
    """Makes the members reject writes. They continue to serve reads."""

    address: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return "blocking client writes for the restore in place"


@dataclass(frozen=True, slots=True)
class LetWrite(Action):
    """Makes the members accept writes again after ``StopWrites``."""

    address: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return "allowing client writes again"


@dataclass(frozen=True, slots=True)
class Bootstrap(MemberAction):
    """Bootstraps the cluster with its first member as the only voter."""

    address: str
    identity: NodeIdentity
    settings: Settings

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"bootstrapping cluster {hex_id(self.identity.cluster_id)} on {self.member}"


@dataclass(frozen=True, slots=True)
class Join(MemberAction):
    """Sends its identity and its peers to a member that has been added to the Raft configuration."""

    address: str
    identity: NodeIdentity
    peers: tuple[NodeIdentity, ...]

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"sending {self.member} its identity so that it joins the cluster"


@dataclass(frozen=True, slots=True)
class AddMember(MemberAction):
    """Adds a member to the Raft configuration as a learner."""

    address: str
    decided_at: int
    identity: NodeIdentity

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"adding {self.member} ({hex_id(self.identity.member_id)})"


@dataclass(frozen=True, slots=True)
class RemoveMember(MemberAction):
    """Removes a non-voting member from the Raft configuration.

    A member ID that was never added is recorded as removed as well, so that it can never be used (M10).
    """

    address: str
    decided_at: int
    member_id: int

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"removing {self.member} ({hex_id(self.member_id)})"


@dataclass(frozen=True, slots=True)
class SetSettings(Action):
    """Sends the desired settings to the leader, which then changes the members' roles to match."""

    address: str
    decided_at: int
    settings: Settings

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        settings = self.settings
        leaving = f", demoting {', '.join(hex_id(i) for i in settings.leaving)} for removal" if settings.leaving else ""
        return (
            f"setting the cluster size to {count(settings.replicas, 'member')} with at most "
            f"{count(settings.max_voters, 'voter')}{leaving}"
        )


@dataclass(frozen=True, slots=True)
class MoveLeader(MemberAction):
    """Transfers leadership to this member."""

    address: str
    target_id: int

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"transferring leadership to {self.member}"


@dataclass(frozen=True, slots=True)
class ResolveDispute(MemberAction):
    """Keeps this member's data. The members that differ from it replace theirs."""

    address: str
    dispute_id: str
    member_id: int

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"keeping the data of {self.member} to end dispute {self.dispute_id}"


@dataclass(frozen=True, slots=True)
class Defragment(MemberAction):
    """Starts to defragment this member's database. The member keeps serving."""

    address: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"defragmenting the database of {self.member}"


@dataclass(frozen=True, slots=True)
class Retire(MemberAction):
    """Instructs a removed member, or a member of a deleted cluster, to wipe its log buffer and disk."""

    address: str
    retirement: Retirement

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"wiping the disk and log buffer of {self.member}"
