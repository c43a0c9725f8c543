"""Peer admission: builds and validates hellos, tracks the peers' disks, and decides when this member may take part.

A connection begins with a hello (hello.py). The sender is checked against what is known about its disk. That is the
disk UUID that the configuration or an earlier hello has bound to its ID (M4, M6), and the latest log generation that
any member has stored for it (M5, generations.py).

This member in turn learns what the others have stored about its own log generation. If they know a newer disk, it stops
permanently. If enough of them have stored its current generation, it may take part (vote_gate.py). Until then it
processes no Raft messages and starts no election.

A hello also states the sender's release, which is valid until its connection closes (L1, docs/internals/releases.md).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from queue import Full
from types import MappingProxyType
from typing import Final, Protocol

from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.raft import Raft
from raftkv_node.releases import FEATURE_LEVEL, ReleaseInfo
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.membership.members import bindings, settings
from raftkv_node.server.peers.frames import members_body
from raftkv_node.server.peers.generations import GenerationReport, Jobs, PeerGenerations
from raftkv_node.server.peers.hello import (
    BOOTSTRAPPED,
    OLDER_DISK,
    REMOVED,
    RUNS_TWICE,
    Hello,
    HelloDeferred,
    HelloKind,
    HelloValidator,
    is_outdated_disk,
    with_fragment,
)
from raftkv_node.server.peers.vote_gate import Gate, Reason, VoterSets
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_member
from raftkv_node.server.runtime.versions import RAFTKV_VERSION

FIRST_CONTACT_SECONDS: Final = 30.0
"""Time after the first start of a lone member in which a peer can report that this cluster already exists. The members
of a running cluster dial sooner. A later report comes from a forgotten member of an earlier cluster with the same
IDs."""


class AdmissionHost(Protocol):
    """The parts of a member that `Admission` uses once the member is fully constructed."""

    identity: Identity
    """The member's identity as it is stored on disk."""

    def update_identity(self, change: Callable[[Identity], Identity]) -> None:
        """Durably applies `change` to the stored identity. Thread-safe. Raises OSError."""

    def resume_handshakes(self) -> None:
        """Presents the hellos for which `Admission.refusal` has raised `HelloDeferred` again."""

    @property
    def connected(self) -> Collection[int]:
        """IDs of the members to which messages can currently be sent."""

    def send_generations(self, to: int, generations: bytes) -> None:
        """Sends the log generations that this member has stored (`generations`) to the member `to`."""

    def receipt(self, member: int) -> tuple[int, int]:
        """Returns the latest (term, index) that `member` has acknowledged since its last hello, or (0, 0) if none."""

    def forget_receipt(self, member: int) -> None:
        """Discards the last acknowledgement of `member`, which has reconnected with a different log generation."""

    def was_removed(self) -> None:
        """Handles a peer's report that this member was removed from the cluster."""


def _with_binding(hello: Hello, identity: Identity) -> Identity:
    return replace(identity, bindings=MappingProxyType({**identity.bindings, hello.from_id: hello.disk_uuid}))


class Admission:
    """Validates the peers' hellos, and decides whether this member may vote. Runs on the event loop thread."""

    def __init__(
        self,
        identity: Identity,
        initial_configuration: Configuration,
        *,
        gate_timeout_seconds: float,
        peer_generations: PeerGenerations,
        log: Log,
        recovered: Recovered,
        raft: Raft,
        host: AdmissionHost,
        workers: Jobs,
        logger: Logger,
        clock: Callable[[], float],
    ) -> None:
        self._clock = clock
        self._log = log
        self._raft = raft
        self._host = host
        self._workers = workers
        self._logger = logger
        self._initial_peers = (
            frozenset(initial_configuration.members) - {identity.member_id} if not identity.operated else frozenset()
        )
        self._is_bootstrapping = bool(self._initial_peers) and (
            recovered.fresh or not self._initial_peers <= identity.bindings.keys()
        )
        self._initial_peers_seen = not self._initial_peers
        is_first_member = raft.configuration.ids == {identity.member_id} and not raft.vote
        self._first_contact_until = clock() + FIRST_CONTACT_SECONDS if is_first_member else 0.0
        self._has_logged_wait = False
        self._generations = peer_generations
        self._latest_report = GenerationReport()
        self.missing_configuration: tuple[int, GenerationReport] | None = None
        """The sender and the report of committed voters that this member's log lacks."""
        self._hellos: dict[int, Hello] = {}
        """The last accepted hello of each member, by member ID."""
        new = not raft.durable_index or identity.began_level >= FEATURE_LEVEL
        self._runs = ReleaseInfo(RAFTKV_VERSION, FEATURE_LEVEL, new)
        self._bindings: Mapping[int, bytes] = MappingProxyType({})
        self._saving_binding = False
        """Whether a worker is saving a binding. Only one binding is saved at a time."""
        self._binding_failure = ""
        """The error of a failed save. It is set only while the hellos that waited for that save are rejected."""
        self._gate = Gate(identity.member_id, recovered.ring_proof, gate_timeout_seconds)
        self._opened_at = raft.term, raft.durable_index

    @property
    def _identity(self) -> Identity:
        return self._host.identity

    @property
    def may_vote(self) -> bool:
        """Whether this member may take part in consensus at all (M5, M6)."""
        return self._gate.is_open and self._initial_peers_known

    @property
    def _initial_peers_known(self) -> bool:
        """Whether all other initial members of a standalone cluster have presented their disks (M6).

        An initial member takes part only after that.
        """
        if not self._initial_peers_seen:  # cached, because this is read in every turn and bindings are permanent
            self._initial_peers_seen = self._initial_peers <= self._identity.bindings.keys()
        return self._initial_peers_seen

    @property
    def generations(self) -> dict[int, int]:
        """The latest known log generation of each member, including this one."""
        peers = {member_id: generation for member_id, (generation, _) in self._generations.known.items()}
        return {**peers, self._identity.member_id: self._log.generation}

    @property
    def runs(self) -> dict[int, ReleaseInfo]:
        """The release and feature level of this member and of each connected member's current process (L1)."""
        connected = self._host.connected
        peers = {member_id: hello.runs for member_id, hello in self._hellos.items() if member_id in connected}
        return {**peers, self._identity.member_id: self._runs}

    @property
    def _needed_level(self) -> int:
        """The feature level that a peer must support to be accepted (L4).

        The leader enforces a level as soon as its entry is appended, so that no member joins that could not follow. The
        other members enforce it only once it is committed, because an entry that is rolled back must not disconnect any
        member.
        """
        raft = self._raft
        configuration = raft.configuration if raft.is_leader else raft.committed_configuration[1]
        return settings(configuration.settings).feature_level

    @property
    def too_old(self) -> list[int]:
        """Members that were accepted earlier but do not support the feature level that is now required."""
        level = self._needed_level
        return [member_id for member_id, hello in self._hellos.items() if hello.runs.level < level]

    def configured(self, configuration: Configuration) -> None:
        """Updates the disk bindings from a new configuration, in addition to those saved in the identity file."""
        self._bindings = MappingProxyType({**self._identity.bindings, **bindings(configuration)})

    def forget(self, removed: Collection[int]) -> None:
        """Discards the state of members that were permanently removed."""
        self._generations.forget(removed)
        for member_id in removed:
            self._hellos.pop(member_id, None)

    def tick(self, now: float) -> None:
        """Retries pending writes and, while the gate is closed, queries the peers. Called once per heartbeat
        interval."""
        self._generations.write()
        if not self._gate.is_open:
            self.check_gate(now)
            self.broadcast_generations(wants_reply=True)
            self._log_wait(now)

    def _log_wait(self, now: float) -> None:
        """Logs once that only the gate's timeout is left, because the cluster accepts no writes until then."""
        voter_sets = self._voter_sets
        missing = (voter_sets.voters | voter_sets.voters_outgoing) - {self._identity.member_id, *self._host.connected}
        if self._has_logged_wait or not missing or not self._gate.lacks_only_timeout(voter_sets):
            return
        self._has_logged_wait = True
        left_seconds = self._gate.seconds_left(now)
        self._logger.info(
            "waiting for unreachable voters to confirm that this member's disk is not outdated",
            voters=",".join(format_member(voter) for voter in sorted(missing)),
            timeout="none" if left_seconds is None else f"{left_seconds:.1f}s",
            flag="--newest-disk-patience",
        )

    # -- hellos -------------------------------------------------------------------------------------------------------

    def hello(self, to_id: int) -> Hello:
        """Returns this member's hello for the member `to_id`."""
        return Hello(
            HelloKind.MEMBER,
            self._identity.cluster_id,
            self._identity.member_id,
            to_id,
            self._identity.disk_uuid,
            self._log.generation,
            self._nonce,
            with_fragment(self._identity.peer_url, self._runs),
            *self._opened_at,
        )

    def is_newcomer(self, hello: Hello) -> bool:
        return hello.is_newcomer(self._identity.cluster_id, self._generations.known)

    def refusal(self, hello: Hello) -> str | None:
        """Returns the reason for rejecting a peer's hello, or None. An accepted hello is recorded.

        Raises :class:`HelloDeferred` while the disk UUID of a new peer is being saved.
        """
        if hello.to_id == 0:
            hello = replace(hello, to_id=self._identity.member_id)
        validator = HelloValidator(
            self._identity.cluster_id,
            self._identity.member_id,
            self._raft.committed_configuration[1].removed,
            self._bindings,
            self._generations.known,
            {member_id: (last.generation, *self._host.receipt(member_id)) for member_id, last in self._hellos.items()},
            self._needed_level,
        )
        reason = validator.refusal(hello)
        if reason is None and not self._identity.operated and hello.from_id not in self._bindings:
            reason = self._bind(hello)
        if reason is None:
            last = self._hellos.get(hello.from_id)
            if last is None or last.generation != hello.generation:
                self._host.forget_receipt(hello.from_id)
            self._hellos[hello.from_id] = hello
            self._generations.record(hello.from_id, hello.generation, hello.nonce)
        return reason

    def _bind(self, hello: Hello) -> str:
        """Starts to save the disk UUID that a member has presented, and defers its hello until that is durable (M6).

        Returns a reason for rejection if it cannot be saved. In a standalone cluster, nothing else records the binding.
        A member that has lost its disk derives the same ID from its URL, but has lost its votes. With a new disk it
        must be added again. A worker writes the file, so that a stalled data volume delays only this peer.
        """
        failure = self._binding_failure
        if not failure and not self._saving_binding:
            try:
                self._workers.submit(partial(self._save_binding, hello))
                self._saving_binding = True
            except Full:
                failure = "the worker queue is full"
        if not failure:
            raise HelloDeferred
        return f"member {self._identity.member_id:x} cannot record the peer's disk UUID ({failure}): try again"

    def _save_binding(self, hello: Hello) -> None:
        """Adds the sender's disk UUID to the identity file. Runs on a worker thread."""
        failure = ""
        try:
            self._host.update_identity(partial(_with_binding, hello))
        except OSError as error:
            failure = error.strerror or repr(error)
        except Exception as fault:
            contain(self._workers, "identity-file", fault)
            failure = "internal error"
        self._workers.done.append(partial(self._binding_saved, hello, failure))

    def _binding_saved(self, hello: Hello, failure: str) -> None:
        """Handles the result of `_save_binding`, and decides on the deferred hellos."""
        self._saving_binding = False
        if failure:
            # An error such as a full disk must not stop this member. The peer will retry.
            self._logger.warn("failed to record a peer's disk UUID", id=format_member(hello.from_id), reason=failure)
        else:
            self._bindings = MappingProxyType({**self._bindings, hello.from_id: hello.disk_uuid})
            if hello.from_id in self._initial_peers and self._initial_peers_known:
                self._logger.info("all initial members have connected", members=len(self._initial_peers) + 1)
        self._binding_failure = failure
        self._host.resume_handshakes()
        self._binding_failure = ""

    def rejected(self, by: int, reason: str) -> None:
        """Handles a peer's rejection of this member's hello.

        Raises :class:`Refused` if this disk is older than one that was presented before, which stops the member
        permanently (M5). It also does so if a bootstrapping member's ID is already bound to another disk. A removed
        member learns of its removal here, because the log entry does not reach it (M4).
        """
        has_lost_disk = BOOTSTRAPPED in reason and self._clock() < self._first_contact_until
        if is_outdated_disk(reason) or has_lost_disk:  # A restart would otherwise forget the rejection.
            self._host.update_identity(lambda identity: replace(identity, disowned=True))
        if is_outdated_disk(reason):
            raise Refused(Refusal.MISMATCH, f"{identities.STALE_DISK_MESSAGE} (member {by:x} reports: {reason})")
        # Any other peer may be a forgotten member of an earlier cluster, and must not stop a working one.
        awaits_sender = self._is_bootstrapping and by in self._initial_peers and not self._gate.is_open
        if has_lost_disk or (BOOTSTRAPPED in reason and awaits_sender):
            raise Refused(
                Refusal.MISMATCH,
                f"{reason} (reported by member {by:x}): this disk is new, but the cluster is already running; remove "
                "the member, add it again, and start it on an empty data directory with "
                f"--initial-cluster-state existing. {identities.NEW_CLUSTER_ADVICE}",
            )
        if REMOVED in reason:
            self._host.was_removed()

    def members_body(self) -> bytes | None:
        """Returns the cluster ID and configuration for a node that asks for its own ID, or None if there is none
        yet."""
        configuration = self._raft.committed_configuration[1]
        return members_body(self._identity.cluster_id, configuration.encode()) if configuration.members else None

    # -- log generations (generations.py, vote_gate.py) ----------------------------------------------------------------

    def encode_generations(self, wants_reply: bool = False) -> bytes:
        """Encodes the voters and the peers' log generations that this member has stored, for an OPENINGS frame."""
        index, committed = self._raft.committed_configuration
        return GenerationReport(
            wants_reply, index, committed.voters, committed.voters_outgoing, self._generations.stored
        ).encode()

    def broadcast_generations(self, wants_reply: bool = False) -> None:
        """Sends the stored log generations to all connected members. `wants_reply` requests theirs in return."""
        frame = self.encode_generations(wants_reply)
        for member_id in self._host.connected:
            self._host.send_generations(member_id, frame)

    def handle_generations(self, by: int, data: bytes) -> None:
        """Processes the log generations that the member `by` has stored.

        Raises :class:`Refused` if they show that this member's disk is not the newest.
        """
        report = GenerationReport.decode(data)
        own = self._identity.member_id
        current = self._log.generation, self._nonce
        reported = report.generations.get(own)
        if reported is not None and reported[0] >= current[0] and reported != current:
            problem = OLDER_DISK if reported[0] > current[0] else RUNS_TWICE
            self.rejected(by, f"member {own:x} {problem} {reported[0]}")
        if self._lacks_configuration_of(report):
            self._reject_own_disk(by, report)
        if self.missing_configuration is None and self._lacks_voters_of(by, report):
            self.missing_configuration = by, report
            self._raft.configuration_missing(report.configuration_index, by)
            self.check_for_fork()
        if reported == current and not self._gate.is_open:  # The set would otherwise grow with each new member.
            self._gate.stored_by.add(by)
        if report.configuration_index >= self._latest_report.configuration_index and report.voters:
            self._latest_report = report
        removed = self._raft.committed_configuration[1].removed
        for member_id, (generation, nonce) in report.generations.items():
            if (
                member_id != own
                and member_id not in removed
                and generation > self._generations.known.get(member_id, (0, 0))[0]
            ):
                self._generations.record(member_id, generation, nonce)
        if report.wants_reply:
            self._host.send_generations(by, self.encode_generations())
        self.check_gate(self._clock())

    def _lacks_configuration_of(self, report: GenerationReport) -> bool:
        """Returns whether this only voter lacks a committed configuration, which it must have stored itself.

        The generation does not reveal a disk that was copied while its member ran. A member that has led a cluster of
        its own since then can also have the higher index, but it does not know the later members.
        """
        own = self._raft.configuration
        if own.all_voters != {self._identity.member_id}:
            return False
        has_unknown_voter = not report.voters <= own.ids | own.removed
        return has_unknown_voter or report.configuration_index > self._raft.configuration_index

    def _lacks_voters_of(self, by: int, report: GenerationReport) -> bool:
        """Returns whether the member `by` has committed a voter that this member's log has not promoted yet.

        A higher index alone is no evidence, because outdated disks can commit configurations too. They can rarely add a
        voter, and they then count only if this member is one of their voters or the new voter itself reports it. A
        voter that this log has demoted is no evidence either, because outdated disks still list it.
        """
        own = self._raft.configuration
        is_later = report.configuration_index > self._raft.voters_index
        new_voters = report.voters - own.removed - (own.all_voters | self._raft.demoted if is_later else own.ids)
        concerns_this_member = by in new_voters or self._identity.member_id in report.voters
        return bool(own.voters and new_voters and report.configuration_index) and concerns_this_member

    def check_for_fork(self) -> None:
        """Raises :class:`Refused` if this member does not merely lag, but has continued an outdated configuration."""
        if self.missing_configuration is None:
            return
        by, report = self.missing_configuration
        if not self._raft.has_forked and not self._lacks_voters_of(by, report):
            self.missing_configuration = None
            self._raft.configuration_received()
        elif self._raft.has_forked or self._raft.commit_index >= report.configuration_index:
            self._reject_own_disk(by, report)

    def _reject_own_disk(self, by: int, report: GenerationReport) -> None:
        own = self._identity.member_id
        self.rejected(by, f"member {own:x} {OLDER_DISK} (it lacks the configuration {report.configuration_index})")

    @property
    def _voter_sets(self) -> VoterSets:
        """The voters of the latest configuration that this member or a peer knows."""
        known: Configuration | GenerationReport = self._raft.configuration
        if self._latest_report.configuration_index > self._raft.configuration_index or not known.voters:
            known = self._latest_report
        return VoterSets(known.voters, known.voters_outgoing)

    @property
    def _nonce(self) -> int:
        return int.from_bytes(self._log.nonce[:8], "little")

    def check_gate(self, now: float) -> None:
        """Opens the gate once enough other members have stored this member's current log generation (M5, M6)."""
        if self._gate.is_open or not self._initial_peers_known:
            return
        if self._is_bootstrapping and not self._initial_peers <= self._gate.stored_by:
            return
        if not self._gate.check(self._voter_sets, now):
            return
        emit = self._logger.warn if self._gate.reason == Reason.TIMEOUT else self._logger.info
        emit("member is participating in consensus", reason=self._gate.reason)
