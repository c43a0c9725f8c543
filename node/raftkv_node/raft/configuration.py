"""The cluster's membership configuration, its encoding, and the rules for changing it (M7-M10).

A configuration is immutable and always complete. A CONFIG entry carries the full result of a change, not a delta.
Replay, truncation and a member that starts in the middle of the log therefore never depend on earlier entries.

Voter sets change by joint consensus (Raft, section 6). `Configuration.change` returns a joint configuration, in which
decisions need a majority of both `voters` (the new set) and `voters_outgoing` (the old set). Once that is committed,
the leader appends the result of `leave`. Members that lose their vote remain members until then. At `leave` they become
learners or standbys, or move to the removed set, as the change specified.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import pairwise
from types import MappingProxyType

from .errors import ConfigurationError, ConfigurationTooNew

CONFIGURATION_VERSION = 1
_EMPTY: frozenset[int] = frozenset()
_COUNT = struct.Struct("<I")
_MEMBER = struct.Struct("<QI")
_SETS = (
    "voters",
    "voters_outgoing",
    "learners",
    "standbys",
    "learners_next",
    "standbys_next",
    "removed",
)


def _no_members() -> Mapping[int, bytes]:
    return MappingProxyType({})


@dataclass(frozen=True, slots=True)
class ConfigurationChange:
    """A requested membership change. Changing the voter set uses joint consensus. Anything else takes one entry.

    `voters`: the complete new voter set. All must already be members, because members join as learners (M7).
    `demote_to_standby`: if true, voters that lose their vote and are not in `remove` become standbys, not learners.
    `standbys`: learners that become standbys because no voter position is free for them (M7).
    `add_learners`, `add_standbys`: new members and their attributes.
    `remove`: ids to remove permanently. An id that was never a member also becomes unusable (M10).
    `attributes`: new attributes of existing members.
    `settings`: new replicated consensus settings.
    """

    voters: frozenset[int] | None = None
    demote_to_standby: bool = False
    standbys: frozenset[int] = _EMPTY
    add_learners: Mapping[int, bytes] = field(default_factory=_no_members)
    add_standbys: Mapping[int, bytes] = field(default_factory=_no_members)
    remove: frozenset[int] = _EMPTY
    attributes: Mapping[int, bytes] = field(default_factory=_no_members)
    settings: bytes | None = None


@dataclass(frozen=True, slots=True)
class Configuration:
    """The cluster's members and their roles.

    Every id with a role is a key of `members`. Its values (address, disk uuid, ...) are defined by the server.
    `removed` is never trimmed (M4). `settings` is opaque to the core. A member that the cluster has not contacted yet
    has the empty configuration.
    """

    voters: frozenset[int] = _EMPTY
    voters_outgoing: frozenset[int] = _EMPTY
    learners: frozenset[int] = _EMPTY
    standbys: frozenset[int] = _EMPTY
    learners_next: frozenset[int] = _EMPTY
    standbys_next: frozenset[int] = _EMPTY
    members: Mapping[int, bytes] = field(default_factory=_no_members)
    removed: frozenset[int] = _EMPTY
    settings: bytes = b""

    def __post_init__(self) -> None:
        for name in _SETS:
            object.__setattr__(self, name, frozenset(getattr(self, name)))
        object.__setattr__(self, "members", MappingProxyType(dict(self.members)))
        self._check()

    def __hash__(self) -> int:
        return hash(self.encode())

    def _check(self) -> None:
        ids = self.ids
        if any(not 0 < member < 1 << 64 for member in (*ids, *self.removed, *self.members)):
            raise ConfigurationError("a member ID is outside the range 1..2^64-1")
        if set(self.members) != ids:
            raise ConfigurationError("the member list does not match the IDs that have a role")
        if self.removed & ids:
            raise ConfigurationError("a removed member still has a role")
        followers = self.learners | self.standbys
        if self.learners & self.standbys or followers & self.all_voters:
            raise ConfigurationError("a member has two roles")
        leaving = self.voters_outgoing - self.voters
        if self.learners_next & self.standbys_next or not self.learners_next | self.standbys_next <= leaving:
            raise ConfigurationError("a member is demoted twice, or is demoted but is not an outgoing voter")
        if not self.voters and ids:
            raise ConfigurationError("there are members but no voter")

    @property
    def joint(self) -> bool:
        """Whether this is a joint configuration, in which decisions need a majority of both voter sets."""
        return bool(self.voters_outgoing)

    @property
    def all_voters(self) -> frozenset[int]:
        """The union of the new and the outgoing voters."""
        return self.voters | self.voters_outgoing if self.voters_outgoing else self.voters

    @property
    def ids(self) -> frozenset[int]:
        """The ids of all members that receive the log: voters, learners and standbys."""
        return self.all_voters | self.learners | self.standbys

    def is_voter(self, member: int) -> bool:
        """Returns whether `member` is in the new or the outgoing voter set."""
        return member in self.voters or member in self.voters_outgoing

    def change(self, change: ConfigurationChange) -> Configuration:
        """Returns the configuration that results from `change`. The result is joint if the voter set changes.

        Raises `ConfigurationError` if the change is invalid or has no effect.
        """
        if self.joint:
            raise ConfigurationError("the previous change is still in joint consensus")
        self._check_change(change)
        voters = self.voters - change.remove if change.voters is None else change.voters
        if not voters:
            raise ConfigurationError("no voter would remain")
        leaving = self.voters - voters
        demoted = leaving - change.remove
        removed_now = change.remove - leaving
        members = {**self.members, **change.attributes, **change.add_learners, **change.add_standbys}
        result = replace(
            self,
            voters=voters,
            voters_outgoing=self.voters if voters != self.voters else _EMPTY,
            learners=self.learners.union(change.add_learners) - voters - removed_now - change.standbys,
            standbys=self.standbys.union(change.add_standbys, change.standbys) - voters - removed_now,
            learners_next=_EMPTY if change.demote_to_standby else demoted,
            standbys_next=demoted if change.demote_to_standby else _EMPTY,
            members={member: value for member, value in members.items() if member not in removed_now},
            removed=self.removed | removed_now,
            settings=self.settings if change.settings is None else change.settings,
        )
        if result == self:
            raise ConfigurationError("the change has no effect")
        return result

    def _check_change(self, change: ConfigurationChange) -> None:
        ids = self.ids
        added = change.add_learners.keys() | change.add_standbys.keys()
        if change.add_learners.keys() & change.add_standbys.keys():
            raise ConfigurationError("a member is added as both a learner and a standby")
        for member in sorted(added):
            if member in self.removed:
                raise ConfigurationError(f"member {member:x} was removed, and its ID cannot be reused")
            if member in ids:
                raise ConfigurationError(f"member {member:x} already exists")
        if added & change.remove:
            raise ConfigurationError("a member is both added and removed")
        if change.remove & self.removed:
            raise ConfigurationError("a member to remove was already removed")
        if not change.attributes.keys() <= ids - change.remove:
            raise ConfigurationError("attributes are given for an ID that is not a member")
        if not change.standbys <= self.learners - change.remove:
            raise ConfigurationError("only a learner can become a standby")
        if change.voters is not None:
            if change.voters & change.standbys:
                raise ConfigurationError("a member cannot become both a voter and a standby")
            if not change.voters <= ids:
                raise ConfigurationError("a new voter must be a member already (add it as a learner first)")
            if change.voters & change.remove:
                raise ConfigurationError("a member cannot both become a voter and be removed")

    def leave(self) -> Configuration:
        """Returns the configuration that ends joint consensus, with the outgoing voters demoted or removed."""
        if not self.joint:
            raise ConfigurationError("the configuration is not joint")
        gone = self.voters_outgoing - self.voters - self.learners_next - self.standbys_next
        return Configuration(
            voters=self.voters,
            learners=self.learners | self.learners_next,
            standbys=self.standbys | self.standbys_next,
            members={member: value for member, value in self.members.items() if member not in gone},
            removed=self.removed | gone,
            settings=self.settings,
        )

    def encode(self) -> bytes:
        """Returns the canonical encoding: version, the seven sorted id sets, members sorted by id, settings.

        Integers are little-endian. Sets and settings are prefixed with a 32-bit count. Ids are 64-bit.
        """
        parts = [bytes((CONFIGURATION_VERSION,))]
        for name in _SETS:
            ids = sorted(getattr(self, name))
            parts.append(struct.pack(f"<I{len(ids)}Q", len(ids), *ids))
        parts.append(_COUNT.pack(len(self.members)))
        for member in sorted(self.members):
            value = self.members[member]
            parts.append(_MEMBER.pack(member, len(value)) + value)
        parts.append(_COUNT.pack(len(self.settings)) + self.settings)
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> Configuration:
        """Parses the output of `encode`.

        Raises `ConfigurationTooNew` for a later format version, and `ConfigurationError` for any other invalid input.
        """
        reader = _Reader(data)
        version = reader.take(1)[0]
        if version > CONFIGURATION_VERSION:
            raise ConfigurationTooNew(f"version {version}")
        if version != CONFIGURATION_VERSION:
            raise ConfigurationError(f"invalid configuration version {version}")
        sets = {name: reader.ids() for name in _SETS}
        members: dict[int, bytes] = {}
        previous = 0
        for _ in range(reader.count(_MEMBER.size)):
            member, length = _MEMBER.unpack(reader.take(_MEMBER.size))
            if member <= previous:
                raise ConfigurationError("members are not sorted")
            previous = member
            members[member] = reader.take(length)
        settings = reader.take(reader.count(1))
        reader.finish()
        return cls(members=members, settings=settings, **sets)


class _Reader:
    """A bounds-checked reader of little-endian fields."""

    __slots__ = ("_data", "_offset")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    def take(self, length: int) -> bytes:
        end = self._offset + length
        if end > len(self._data):
            raise ConfigurationError("the configuration is truncated")
        part = self._data[self._offset : end]
        self._offset = end
        return part

    def count(self, item_bytes: int) -> int:
        (count,) = _COUNT.unpack(self.take(_COUNT.size))
        if count * item_bytes > len(self._data) - self._offset:
            raise ConfigurationError("the configuration is truncated")
        return int(count)

    def ids(self) -> frozenset[int]:
        count = self.count(8)
        ids = struct.unpack(f"<{count}Q", self.take(8 * count))
        if any(left >= right for left, right in pairwise(ids)):
            raise ConfigurationError("IDs are not sorted")
        return frozenset(ids)

    def finish(self) -> None:
        if self._offset != len(self._data):
            raise ConfigurationError("the configuration has trailing bytes")


def initial_configuration(members: Mapping[int, bytes] | Iterable[int], settings: bytes = b"") -> Configuration:
    """Returns the configuration of a new cluster in which every given member is a voter."""
    attributes = dict(members) if isinstance(members, Mapping) else dict.fromkeys(members, b"")
    return Configuration(voters=frozenset(attributes), members=attributes, settings=settings)
