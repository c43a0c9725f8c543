"""Corruption checks: each member hashes its data up to one revision, and the leader compares the hashes.

A member whose hash differs from the majority's gets a CORRUPT alarm. As in etcd, the cluster then rejects writes until
an administrator intervenes. A member can also compare hashes with the others at startup, before it serves clients.
If the others take long, the member starts to serve, and the comparison continues.

The hash covers all records. It is computed on a separate thread, which works in slices and pauses most of the time.
Reads and writes continue in the meantime. Purging the history that the hash needs is postponed, so the thread
does not pause while writes depend on that space.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from time import monotonic
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.api.errors import TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.writes import NO_CALL
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, respond_with
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as shown
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store import commands
from raftkv_node.store.errors import MALFORMED_REQUEST, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.util.scans import scan_timeout_seconds

HASH_TIMEOUT_SECONDS: Final = 1800.0
"""Timeout for a member's hash, in addition to the time for the database's size. A member that does not respond in time
is left out of the comparison."""
STARTUP_WAIT_SECONDS: Final = 30.0
"""Maximum time that clients wait for the other members' hashes in the check at startup. A large database takes the
others so long to hash that a rolling restart would otherwise leave no member that serves."""
MIN_CONNECT_SECONDS: Final = 2.0
"""A starting member waits for connections to all other members for two election timeouts, but at least this long."""
MAX_WAITING: Final = 20
PAUSE_RATIO: Final = 3.0
"""Ratio of pause to work for the hashing thread."""


class Hash(NamedTuple):
    """The hash that a member has reported."""

    value: int
    compacted: int
    """The member's compact revision. Only hashes with the same compact revision can be compared."""


class Comparison(NamedTuple):
    """The result of a comparison of hashes."""

    compared: int
    """Number of members whose hashes were compared."""
    differing: frozenset[int]
    """IDs of the members that differ from the majority. The ID 0 means that hashes differ but there is no majority."""


def compare(hashes: Mapping[int, Hash], members: int) -> Comparison:
    """Compares the hashes that have the most common compact revision.

    `members` is the size of the cluster, including members that have not responded.
    """
    compacted = [
        revision for revision, _ in Counter(member_hash.compacted for member_hash in hashes.values()).most_common(1)
    ]
    comparable = {
        member: member_hash.value for member, member_hash in hashes.items() if member_hash.compacted in compacted
    }
    groups = Counter(comparable.values()).most_common()
    if len(groups) <= 1:
        return Comparison(len(comparable), frozenset())
    majority_hash, votes = groups[0]
    if votes <= members // 2:
        # A member that has not compacted yet may complete the majority. The next round then identifies the wrong one.
        return Comparison(len(comparable), frozenset({0} if len(comparable) == len(hashes) else ()))
    return Comparison(
        len(comparable), frozenset(member for member, value in comparable.items() if value != majority_hash)
    )


class _Round:
    """A comparison that is in progress."""

    def __init__(self, revision: int, members: frozenset[int], evaluate: Callable[[_Round], None]) -> None:
        self.revision = revision
        self.members = members
        self.awaited = set(members)
        self.hashes: dict[int, Hash] = {}
        self.errors: dict[int, str] = {}
        self.evaluate = evaluate


class CorruptionChecks:
    """Runs hash comparisons and answers other members' hash requests. Runs on the event loop thread."""

    def __init__(self, config: NodeConfig, member: Member, workers: Workers, logger: Logger) -> None:
        self._config = config
        self._member = member
        self._workers = workers
        self._logger = logger
        self._own_id = member.identity.member_id
        self._busy = False
        """Whether a comparison is in progress or about to begin."""
        self._round: _Round | None = None
        self._periodic_check_at = 0.0
        self._compaction_check_at = 0.0
        self._compared_at_compaction = 0
        self._waiting: list[tuple[Call, int, float]] = []
        """Hash requests for revisions that this member has not applied yet, as (call, revision, deadline)."""
        member.conditions.report_if(Condition.INITIAL_CHECK, config.checks_at_start)
        self._connect_deadline = 0.0
        self._serve_at = 0.0

    @property
    def may_serve(self) -> bool:
        """False until the check at startup, if enabled, has found no fault or has waited `STARTUP_WAIT_SECONDS`."""
        return Condition.INITIAL_CHECK not in self._member.conditions

    def tick(self, now: float) -> None:
        """Starts a comparison if one is due, and retries the waiting hash requests."""
        if not self.may_serve and not self._connect_deadline:
            self._connect_deadline = now + max(MIN_CONNECT_SECONDS, 2 * self._config.election_timeout / 1000)
        if not self.may_serve and not self._busy:
            self._check_at_start(now)
        if self._round is not None:
            for disconnected in self._round.awaited - set(self._member.peers.connected) - {self._own_id}:
                self._record_hash(self._round, disconnected, TIMEOUT)
        if self._round is not None and not self.may_serve and now >= self._serve_at:
            self._stop_waiting_for_others(self._round)
        waiting, self._waiting = self._waiting, []
        for call, revision, deadline in waiting:
            self._respond_with_hash(call, revision, now, deadline)
        if self._member.raft.is_leader and not self._busy and self._is_due(now):
            self._busy = True
            self._member.reads.add(partial(self._begin_as_leader, now), now)

    def _is_due(self, now: float) -> bool:
        """Returns True if a check is due, either periodically or because of a compaction since the last check."""
        config, compacted = self._config, self._member.store.compact_revision
        if not self._periodic_check_at:
            self._periodic_check_at = now + config.corrupt_check_time
            self._compaction_check_at = now + config.compact_hash_check_time
        due = False
        if config.corrupt_check_time and now >= self._periodic_check_at:
            self._periodic_check_at = now + config.corrupt_check_time
            due = True
        if config.checks_compactions and now >= self._compaction_check_at:
            self._compaction_check_at = now + config.compact_hash_check_time
            due = due or compacted > self._compared_at_compaction
        return due

    # -- comparing hashes ----------------------------------------------------------------------------------------------

    def _begin_as_leader(self, now: float, error: EtcdError | None) -> None:
        """Starts the comparison after a linearizable read has confirmed that this leader is up to date."""
        if error is not None or not self._member.raft.is_leader:
            self._busy = False
        else:
            self._compare(now + HASH_TIMEOUT_SECONDS, self._evaluate_as_leader)

    def _compare(self, base_deadline: float, evaluate: Callable[[_Round], None]) -> None:
        """Starts a round. The other members have until `base_deadline`, plus the time for the database's size."""
        member = self._member
        deadline = base_deadline + scan_timeout_seconds(0.0, member.store.db_size_in_use_bytes)
        self._busy = True
        self._round = round_ = _Round(
            member.store.revision, frozenset(member.configuration.ids) | {self._own_id}, evaluate
        )
        message = rpc_pb2.HashKVRequest(revision=round_.revision).SerializeToString()
        for other in round_.members - {self._own_id}:
            done = partial(self._record_hash, round_, other)
            if not member.pending_requests.ask(other, Method.HASH_KV, message, deadline, done):
                round_.awaited.discard(other)
                round_.errors[other] = "not connected"
        self._hash(round_.revision, partial(self._record_hash, round_, self._own_id), is_own_check=True)

    def _record_hash(self, round_: _Round, member: int, result: bytes | EtcdError) -> None:
        """Records one member's hash or error, and evaluates the round once all members have responded."""
        if member not in round_.awaited:
            return
        round_.awaited.discard(member)
        if isinstance(result, bytes):
            response = rpc_pb2.HashKVResponse.FromString(result)
            round_.hashes[member] = Hash(response.hash, response.compact_revision)
        else:
            round_.errors[member] = result.message
        if not round_.awaited:
            self._busy, self._round = False, None
            self._warn_if_incomplete(round_)
            round_.evaluate(round_)

    def _warn_if_incomplete(self, round_: _Round) -> None:
        reasons = [f"{shown(member)}: {error}" for member, error in sorted(round_.errors.items())]
        if len({member_hash.compacted for member_hash in round_.hashes.values()}) > 1:
            reasons.append("the members have different compact revisions")
        if reasons:
            self._logger.warn("the corruption check is incomplete", revision=round_.revision, reason="; ".join(reasons))

    def _evaluate_as_leader(self, round_: _Round) -> None:
        if self._own_id not in round_.hashes:
            return
        comparison = compare(round_.hashes, len(round_.members))
        self._member.metrics.corruption_checks += 1
        if comparison.compared == len(round_.members):
            self._compared_at_compaction = max(member_hash.compacted for member_hash in round_.hashes.values())
        self._logger.info(
            "compared the data of the members",
            revision=round_.revision,
            members=comparison.compared,
            differing=len(comparison.differing),
        )
        for member_hash in sorted(comparison.differing):
            self._raise_alarm(member_hash, round_)

    def _raise_alarm(self, member_id: int, round_: _Round) -> None:
        """Logs that the data of `member_id` differs, and proposes a CORRUPT alarm unless it is already active."""
        member = self._member
        self._logger.error(
            "members hold different data",
            member=shown(member_id) if member_id else "unknown: there is no majority",
            revision=round_.revision,
            hashes=",".join(f"{other:x}={hashed.value}" for other, hashed in sorted(round_.hashes.items())),
            repair="copy every data directory first, then follow docs/troubleshoot.md#hash-checks",
        )
        if (rpc_pb2.CORRUPT, member_id) in member.store.alarms.raised:
            return
        request = rpc_pb2.AlarmRequest(
            action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member_id, alarm=rpc_pb2.CORRUPT
        ).SerializeToString()
        member.writes.accept(commands.ALARM, [NO_CALL], [request], monotonic(), member.as_root)

    # -- check at startup ----------------------------------------------------------------------------------------------

    def _check_at_start(self, now: float) -> None:
        """Starts the check at startup once all other members are connected, or once the wait for them has timed out."""
        member = self._member
        others = set(member.configuration.ids) - {self._own_id}
        if not others and self._own_id in member.configuration.ids:
            self._member.conditions.report_if(Condition.INITIAL_CHECK, False)
        elif now >= self._connect_deadline or others <= set(member.peers.connected):
            self._serve_at = now + STARTUP_WAIT_SECONDS
            self._compare(self._serve_at, self._evaluate_at_start)

    def _stop_waiting_for_others(self, round_: _Round) -> None:
        """Judges this member by the hashes received so far if another member's hash is late. The round continues."""
        if round_.awaited - {self._own_id}:
            self._serve_unless_differing(round_)
            self._logger.info("serving clients while the initial corruption check continues")

    def _evaluate_at_start(self, round_: _Round) -> None:
        comparison = self._serve_unless_differing(round_)
        self._logger.info("finished the initial corruption check", members=comparison.compared)

    def _serve_unless_differing(self, round_: _Round) -> Comparison:
        """Raises `Refused` if this member differs from the majority. Otherwise allows clients to be served.

        If the others have not responded, or disagree among themselves, the decision is left to the leader's checks.
        """
        comparison = compare(round_.hashes, len(round_.members))
        if self._own_id in comparison.differing:
            raise Refused(
                Refusal.CORRUPT,
                f"this member's data differs from the majority's at revision {round_.revision}",
                remedy="replace this member",
            )
        self._member.conditions.report_if(Condition.INITIAL_CHECK, False)
        return comparison

    # -- serving hash requests -----------------------------------------------------------------------------------------

    def handle_hash_request(self, call: Call, message: bytes, now: float) -> None:
        """Handles another member's request for this member's hash."""
        try:
            revision = rpc_pb2.HashKVRequest.FromString(message).revision
        except DecodeError:
            call.error(MALFORMED_REQUEST)
            return
        if len(self._waiting) >= MAX_WAITING:
            call.error(TOO_MANY_REQUESTS)
        else:
            self._respond_with_hash(call, revision, now, now + self._config.request_timeout_seconds)

    def _respond_with_hash(self, call: Call, revision: int, now: float, deadline: float) -> None:
        if self._member.store.revision < revision and now < deadline:
            self._waiting.append((call, revision, deadline))
        else:
            self._hash(revision, partial(respond_with, call), is_own_check=False)

    def _hash(self, revision: int, done: Callable[[bytes | EtcdError], None], *, is_own_check: bool) -> None:
        """Hashes this member's data up to `revision` on a background thread, and passes the result to `done`."""

        def pause(work_seconds: float) -> None:
            delays_urgent_purge = self._member.history_purge.is_urgent and self._member.store.compacting
            clients_wait = delays_urgent_purge or (is_own_check and not self.may_serve)
            self._workers.pause(0.0 if clients_wait else PAUSE_RATIO * work_seconds)

        try:
            cold = self._member.store.start_hash(revision, pause)
        except EtcdError as error:
            done(error)
            return

        def finish(result: bytes | EtcdError) -> None:
            self._workers.done.append(partial(done, result))

        def run() -> None:
            with fault_guard(Method.HASH_KV, finish):
                finish(cold.run())

        try:
            self._workers.run_dedicated(run)
        except RuntimeError:  # No thread can be started.
            cold.close()
            if is_own_check and not self.may_serve:
                raise  # Without its own hash, this member would pass the check at startup.
            done(TOO_MANY_REQUESTS)
