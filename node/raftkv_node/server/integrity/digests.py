"""Compares the members' digests (D22), and starts storing checksums once they match (D21).

The leader requests the digests at its last log index, which no member has passed yet. A mismatch is only reported,
because it does not prove which member is right.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Final

from raftkv_node.api.errors import TIMEOUT
from raftkv_node.pb.peer_pb2 import DigestRequest, DigestResponse
from raftkv_node.server.integrity.report import Report
from raftkv_node.server.integrity.steps import CHECKSUMS_LEVEL, DIGEST, REQUEST_SECONDS, STORE_CHECKSUMS, Runner, Steps
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call, respond_with
from raftkv_node.store.backend.checksums import Digest

INTERVAL_SECONDS: Final = 15.0
FIRST_INTERVAL_SECONDS: Final = 0.25
"""The interval doubles from this value after each change of the term, the members or the feature level."""
PARTS: Final = {"items": "state other than keys", "history": "recent revisions", "compacted": "compacted revisions"}

Digests = Mapping[int, DigestResponse]


def describe_mismatch(digests: Digests) -> str:
    """Returns the first part in which the digests differ, with the groups of members that agree. Empty if none does."""
    for part, name in PARTS.items():
        groups: dict[int, list[str]] = {}
        for member_id, digest in sorted(digests.items()):
            if part != "compacted" or digest.HasField("compacted"):
                groups.setdefault(getattr(digest, part), []).append(f"{member_id:x}")
        if len(groups) > 1:
            listed = " and ".join(f"[{', '.join(group)}]" for group in groups.values())
            return f"the members {listed} hold different {name}"
    return ""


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
    """The leader's comparisons, and each member's responses. `peers` returns the members that support them."""

    def __init__(self, member: Member, runner: Runner, peers: Callable[[], list[int]], report: Report) -> None:
        self._member = member
        self._runner = runner
        self._peers = peers
        self._report = report
        self._has_responded = False
        self.is_disputed = False
        """Whether the last known comparison has found a mismatch among the members that took part."""
        self._disputed: set[int] = set()
        """The members that took part in a comparison with a mismatch. All must match before the report is cleared."""

    def run(self) -> Steps[None]:
        """Runs forever."""
        while True:
            yield lambda: self._runner.now > 0 and self._member.raft.is_leader
            yield from self._compare_while_unchanged()
            if not self._member.raft.is_leader:  # The next leader reports its own result.
                self._report.divergence, self._report.verified_ids, self._disputed = "", [], set()

    def _circumstances(self) -> object:
        raft = self._member.raft
        return raft.is_leader, raft.term, raft.configuration_index, self._member.recorded_feature_level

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
        request = DigestRequest(applied_index=member.raft.last_index, disputed=self.is_disputed)
        requested = member.store.request_digest(request.applied_index)
        digests = yield from self._runner.ask(self._peers(), DIGEST, request, DigestResponse)
        if (own := (yield from self._await_digest(requested))) is not None:
            digests[own_id] = own
        mismatch = describe_mismatch(digests)
        if len(digests) > 1:
            self._report.comparisons += 1
            self.is_disputed = bool(mismatch)
        self._report.verified_ids = sorted(matching(digests, own_id))
        if mismatch:
            self._disputed.update(digests)
            self._report.diverged(mismatch)
        elif self._disputed & members <= matching(digests, own_id):
            self._disputed.clear()
            self._report.diverged("")
        for member_id, digest in digests.items():
            if digest.has_checksums or not may_store_checksums(digests, member_id, members):
                continue
            if member_id == own_id:
                self.store_checksums()
            elif member.feature_level >= CHECKSUMS_LEVEL:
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
        self.is_disputed = request.disputed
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
