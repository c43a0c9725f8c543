"""Spec and observation joined per member: the vocabulary in which the rules are written."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from raftkv_operator.api import constants
from raftkv_operator.api.types import ClusterSpec, Latch, Names
from raftkv_operator.api.versions import older
from raftkv_operator.decide.evidence import ELECTION, Ground, due, named, outgrown
from raftkv_operator.decide.leaving import replaceable, surplus
from raftkv_operator.decide.member import MemberView, configuration_of, join, keeps_up, votes
from raftkv_operator.observe.views import Configuration, NodeIdentity, Observed, Settings


@dataclass(frozen=True)
class Picture:
    """A cluster with an identity, as the rules see it."""

    spec: ClusterSpec
    seen: Observed
    latch: Latch

    @cached_property
    def names(self) -> Names:
        """The names of its objects."""
        return Names(self.seen.namespace, self.seen.name)

    @cached_property
    def configuration(self) -> Configuration | None:
        """The committed configuration, if its leader answered; never another cluster's."""
        return configuration_of(self.seen, self.latch)

    @cached_property
    def members(self) -> tuple[MemberView, ...]:
        """All numbers in use, in their order."""
        return join(self.seen, self.latch)

    @cached_property
    def present(self) -> tuple[MemberView, ...]:
        """The members whose removal is not committed."""
        return tuple(m for m in self.members if not m.removed)

    @cached_property
    def sound(self) -> tuple[MemberView, ...]:
        """The present members that are not condemned."""
        return tuple(m for m in self.present if not m.entry.condemned)

    @cached_property
    def doomed(self) -> Mapping[int, Ground]:
        """The sound members that cannot stay, and why: each is given up when its turn comes."""
        grounds = {m.number: due(self.spec, self.seen, m) for m in self.sound}
        return {number: why for number, why in grounds.items() if why is not None}

    @cached_property
    def replaced(self) -> Mapping[int, Ground]:
        """The sound members that are to be replaced, and why, though they may still run (J5).

        That is no decision that was once taken: it is so for as long as there is a ground for it, and a leader. One
        voter at a time, those first that the leader does not hear, or a host would be needed for each at once.
        """
        if self.configuration is None:
            return {}
        found: dict[int, Ground] = {}
        under_way = any(m.entry.condemned and votes(m) for m in self.present)
        for member in sorted(self.sound, key=lambda m: m.active):
            why = self.doomed.get(member.number)
            if why is None or why.final or (under_way and votes(member)):
                continue
            under_way = under_way or votes(member)
            found[member.number] = why
        return found or self._renewed

    @cached_property
    def outgrown(self) -> Mapping[int, Ground]:
        """The sound members that need another disk, and why."""
        grounds = {m.number: outgrown(self.spec, self.seen, m) for m in self.sound}
        return {number: why for number, why in grounds.items() if why is not None}

    @cached_property
    def _renewed(self) -> Mapping[int, Ground]:
        """The healthy member that is replaced for another disk now, the leader last: begun only while all are well, or
        there would be a risk that nothing demands. One that a person has named need not be well itself, and goes first
        if it is not (J12)."""
        conf, under_way = self.configuration, len(self.sound) > self.spec.replicas
        if conf is None or not self.outgrown or self.latch.phase != "Opened":
            return {}
        if any(m.entry.condemned for m in self.present) or not (under_way or self._all_well(conf)):
            return {}
        some = (m for m in self.sound if m.number in self.outgrown)
        first = min(some, key=lambda m: (not self._ails(m), m.entry.member_id == conf.leader_id, m.number))
        return {first.number: self.outgrown[first.number]}

    def _all_well(self, conf: Configuration) -> bool:
        return (
            not conf.changing
            and len(self.sound) == len(self.members) == self.spec.replicas
            and all(keeps_up(m) or named(self.spec, m) for m in self.sound)
        )

    def _ails(self, member: MemberView) -> bool:
        return named(self.spec, member) and not keeps_up(member)

    @cached_property
    def counted(self) -> tuple[MemberView, ...]:
        """The members that count for ``spec.replicas``."""
        return tuple(m for m in self.sound if m.number not in self.replaced)

    @cached_property
    def leader(self) -> MemberView | None:
        """The leader, if the configuration is known and it is one of ours."""
        if self.configuration is None:
            return None
        wanted = self.configuration.leader_id
        return next((m for m in self.members if m.entry.member_id == wanted and m.address), None)

    @cached_property
    def unled(self) -> bool:
        """Whether an opened cluster has had no leader for longer than an election takes."""
        since = self.seen.unled_since
        opened = self.latch.phase == "Opened" and self.configuration is None
        return opened and since is not None and self.seen.now - since > ELECTION

    def may_vote(self, member: MemberView) -> bool:
        """Whether a member votes. Without a leader that is what any node has in its log or any claim has noted (M3);
        where no node tells, every member that has an identity is taken for a voter."""
        if self.configuration is not None:
            return votes(member)
        return member.entry.bound and (not self._voters or member.entry.member_id in self._voters)

    @cached_property
    def _voters(self) -> frozenset[int]:
        claims = [c for c in self.seen.claims.values() if c.cluster_id == self.latch.cluster_id]
        noted = max((c.configuration for c in claims if c.configuration), key=lambda one: one.index, default=None)
        said = [node.voters for node in self.seen.nodes.values() if node.cluster_id == self.latch.cluster_id]
        if not any(said):
            return frozenset()  # claims alone may be old: the leader moves votes while no operator looks
        return frozenset[int]().union(noted.voters if noted is not None else (), *said)

    @cached_property
    def leaving(self) -> tuple[MemberView, ...]:
        """The members that should go now: those that are too many, and those that are given up and can be spared."""
        conf = self.configuration
        if conf is None:
            return ()
        given_up = [m for m in self.present if m.entry.condemned or m.number in self.replaced]
        going = (
            *surplus(self.spec, conf, self.counted, self.doomed.keys(), self.outgrown.keys()),
            *replaceable(self.spec, conf, self.counted, given_up),
        )
        return tuple(sorted(going, key=lambda m: m.number))

    @cached_property
    def staying(self) -> tuple[MemberView, ...]:
        """The members that count and are not leaving."""
        going = {m.number for m in self.leaving}
        return tuple(m for m in self.counted if m.number not in going)

    @cached_property
    def settings(self) -> Settings | None:
        """The settings that should be in the configuration now; None without a configuration.

        A larger ``replicas`` is set only when all members it counts have been added, so that the leader fills vacancies
        with members that exist; a smaller one at once.
        """
        conf = self.configuration
        if conf is None:
            return None
        replicas = self.spec.replicas
        if replicas > conf.settings.replicas and any(m.state is None for m in self.staying):
            replicas = conf.settings.replicas
        return Settings(
            replicas=replicas,
            max_voters=self.spec.max_voters,
            promote_after_milliseconds=self.spec.promote_after_milliseconds,
            leaving=tuple(sorted(m.entry.member_id for m in self.leaving if m.state is not None)),
            opened=self.latch.phase == "Opened",
            leader_preference=self.spec.leader_preference,
            zones=self._zones(conf),
            finalize_after_seconds=self._finalize_after_seconds(conf),
        )

    def _zones(self, conf: Configuration) -> tuple[tuple[int, str], ...]:
        """The zones of the members: of the hosts their pods run on; the last one known where there is none now."""
        found = {}
        for member in self.present:
            if member.state is None:
                continue
            host = member.pod.host if member.pod is not None else ""
            zone = self.seen.zones.get(host) or conf.settings.zone(member.entry.member_id)
            if zone:
                found[member.entry.member_id] = zone
        return tuple(sorted(found.items()))

    def _finalize_after_seconds(self, conf: Configuration) -> int:
        """0 while members wait to go back: there must be a way until they have.

        A leader of release 0.1.0 does not keep this setting: to tell it would change the configuration in each pass,
        for ever.
        """
        node = self.leader.node if self.leader is not None else None
        if node is None or not node.highest_feature_level:
            return conf.settings.finalize_after_seconds
        goes_back = any(older(self.spec.version, pod.version) for pod in self.seen.pods.values())
        return 0 if goes_back else self.spec.finalize_after_seconds

    def identity(self, member: MemberView) -> NodeIdentity:
        """The identity that a bound member gets; the same words every time."""
        host = self.names.host(member.number)
        return NodeIdentity(
            cluster_id=self.latch.cluster_id,
            member_id=member.entry.member_id,
            number=member.number,
            disk_uuid=member.entry.disk_uuid,
            name=member.name,
            peer_url=f"http://{host}:{constants.PEER_PORT}",
            client_urls=(f"http://{host}:{constants.CLIENT_PORT}",),
            # its zone may change, and is in the settings
        )
