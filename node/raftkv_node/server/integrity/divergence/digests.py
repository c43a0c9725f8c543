"""Compares the members' digests (D22), and starts storing checksums once they match (D21).

The leader requests the digests at its last log index, which no member has passed yet. A mismatch opens a dispute,
because it does not prove which member is right.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Final

from raftkv_node.api.errors import TIMEOUT
from raftkv_node.pb.peer_pb2 import DigestRequest, DigestResponse
from raftkv_node.server.integrity.divergence.dispute_groups import regroup
from raftkv_node.server.integrity.report import Report
from raftkv_node.server.integrity.steps import CHECKSUMS_LEVEL, DIGEST, REQUEST_SECONDS, STORE_CHECKSUMS, Runner, Steps
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, respond_with
from raftkv_node.store.backend.checksums import Digest

INTERVAL_SECONDS: Final = 15.0
FIRST_INTERVAL_SECONDS: Final = 0.25
"""The interval doubles from this value after each change of the term, the members, the feature level or a dispute."""

Digests = Mapping[int, DigestResponse]


def matching(digests: Digests, member_id: int) -> set[int]:
    """Returns the undamaged members whose complete digest equals that of `member_id`, including that member."""
    sums = {
        other: (digest.items, digest.history, digest.compacted)
        for other, digest in digests.items()
        if digest.HasField("compacted") and not digest.damaged
    }
    return {other for other in sums if sums[other] == sums.get(member_id)}


def may_store_checksums(digests: Digests, member_id: int, members: frozenset[int]) -> bool:
    """Returns whether a member's data equals that of all `members`, or that of a member with stored checksums."""
    equal = matching(digests, member_id)
    return equal >= members or any(digests[other].has_checksums for other in equal)


class DigestComparison:
    """The leader's comparisons, and each member's responses. `peers` returns the connected members."""

    def __init__(self, member: Member, runner: Runner, peers: Callable[[], list[int]], report: Report) -> None:
        self._member = member
        self._runner = runner
        self._peers = peers
        self._report = report
        self._has_responded = False

    def run(self) -> Steps[None]:
        """Runs forever."""
        while True:
            yield lambda: self._runner.now > 0 and self._member.raft.is_leader
            yield from self._compare_while_unchanged()
            if not self._member.raft.is_leader:  # The next leader reports its own result.
                self._report.verified_ids = []

    def _circumstances(self) -> object:
        member, raft = self._member, self._member.raft
        return (
            raft.is_leader,
            raft.term,
            raft.configuration_index,
            member.recorded_feature_level,
            member.dispute.entries,
        )

    def _compare_while_unchanged(self) -> Steps[None]:
        before, interval_seconds = self._circumstances(), FIRST_INTERVAL_SECONDS
        while self._circumstances() == before:
            yield from self._compare()
            yield from self._runner.sleep(interval_seconds, unless=lambda: self._circumstances() != before)
            interval_seconds = min(2 * interval_seconds, INTERVAL_SECONDS)

    def _compare(self) -> Steps[None]:
        member, own_id = self._member, self._member.identity.member_id
        members = frozenset(member.configuration.ids)
        if members == {own_id}:
            self.store_checksums()
        dispute, entries_before = member.dispute, member.dispute.entries
        request = DigestRequest(applied_index=member.raft.last_index)
        requested = member.store.request_digest(request.applied_index)
        digests = yield from self._runner.ask(self._peers(), DIGEST, request, DigestResponse)
        if (own := (yield from self._await_digest(requested))) is not None:
            digests[own_id] = own
        if len(digests) > 1:
            self._report.comparisons += 1
        self._report.verified_ids = sorted(matching(digests, own_id))
        if dispute.entries == entries_before:  # Otherwise a member may have replaced its data since it responded.
            dispute.merge(regroup(dispute, digests), member.raft.committed_configuration[1].removed)
        for member_id, digest in digests.items():
            if digest.has_checksums or not may_store_checksums(digests, member_id, members):
                continue
            if member_id == own_id:
                self.store_checksums()
            else:
                self._runner.notify(member_id, STORE_CHECKSUMS)

    def _await_digest(self, requested: Future[Digest | None]) -> Steps[DigestResponse | None]:
        yield from self._runner.sleep(REQUEST_SECONDS, unless=requested.done)
        digest, backend = requested.result() if requested.done() else None, self._member.store.backend
        if digest is None:
            return None
        return DigestResponse(
            items=digest.items,
            history=digest.history,
            compacted=digest.compacted,
            has_checksums=backend.has_checksums,
            damaged=backend.damage is not None,
        )

    def serve(self, call: Call, request: DigestRequest) -> Steps[None]:
        """Responds with this member's digest. A newer request cancels the previous one."""
        digest = yield from self._await_digest(self._member.store.request_digest(request.applied_index))
        self._has_responded = digest is not None
        respond_with(call, TIMEOUT if digest is None else digest.SerializeToString())

    def store_checksums(self) -> None:
        """Starts storing the checksums, if the data directory's feature level allows it (L6)."""
        if self._member.recorded_feature_level >= CHECKSUMS_LEVEL:
            self._member.store.backend.store_checksums()

    def confirm(self, call: Call) -> None:
        """Handles the leader's confirmation of a digest. It does not apply to a file that was loaded since."""
        if self._has_responded:
            self.store_checksums()
        call.ok(b"")
