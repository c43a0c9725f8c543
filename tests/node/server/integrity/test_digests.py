"""The leader's evaluation of the members' digests."""

from operator import attrgetter
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from raftkv_node.pb.admin_pb2 import ResolveDisputeRequest
from raftkv_node.pb.peer_pb2 import DigestRequest, DigestResponse, RecordsResponse
from raftkv_node.server.datadir.dispute import MAX_ENTRIES, Dispute, Entry, StoredDispute
from raftkv_node.server.integrity.damage.records import snapshot_sources
from raftkv_node.server.integrity.divergence.digests import DigestComparison, may_store_checksums
from raftkv_node.server.integrity.divergence.dispute_groups import regroup
from raftkv_node.server.integrity.divergence.disputes import Disputes
from raftkv_node.server.integrity.service import Integrity
from raftkv_node.server.integrity.steps import DIGEST, DISPUTE, PEER_METHODS, RECORDS, SNAPSHOT, STORE_CHECKSUMS
from raftkv_node.server.member.member import Member
from raftkv_node.store.errors import PERMISSION

SAME = DigestResponse(items=1, history=2, compacted=3)
OTHER = DigestResponse(items=1, history=2, compacted=4)
PURGING = DigestResponse(items=1, history=2)
STORED = DigestResponse(items=1, history=2, compacted=3, has_checksums=True)
DAMAGED = DigestResponse(items=1, history=2, compacted=3, damaged=True)


def compared(dispute: Dispute, *digests: DigestResponse | None) -> list[list[int]]:
    """Records a comparison of the members 1, 2 and so on. Returns the groups if a dispute is open afterwards."""
    responses = {member: digest for member, digest in enumerate(digests, 1) if digest is not None}
    dispute.merge(regroup(dispute, responses))
    assert not regroup(dispute, responses), "a repeated comparison changes nothing"
    return list(dispute.groups().values()) if dispute.is_open else []


def suppliers(dispute: Dispute, receiver: int) -> list[int]:
    return [member for member in (1, 2, 3, 4) if member != receiver and dispute.may_supply(member, receiver)]


def test_d22_data_is_copied_only_between_members_with_matching_digests() -> None:
    dispute = Dispute()
    assert compared(dispute, SAME, PURGING, STORED) == []
    assert compared(dispute, SAME, OTHER, SAME) == [[1, 3], [2]]
    assert [suppliers(dispute, member) for member in (1, 2, 3, 4)] == [[3], [], [1], []]
    first_id = dispute.id
    assert compared(dispute, None, OTHER, None, OTHER) == [[1, 3], [2, 4]]
    assert dispute.id == first_id


def test_d22_a_digest_taken_during_compaction_can_prove_a_data_mismatch_but_not_a_match() -> None:
    dispute = Dispute()
    assert compared(dispute, SAME, PURGING, DigestResponse(items=9)) == [[1], [2], [3]]
    assert compared(dispute, SAME, SAME, PURGING) == [[1, 2], [3]]


def test_d31_a_data_mismatch_is_cleared_once_all_digests_match_or_the_diverged_member_is_removed() -> None:
    dispute = Dispute()
    compared(dispute, SAME, OTHER, SAME)
    stale, first_id = dispute.entries, dispute.id
    assert compared(dispute, SAME, None, SAME) == [[1, 3], [2]]
    assert compared(dispute, OTHER, OTHER) == [[1, 2], [3]]
    assert compared(dispute, OTHER, OTHER, OTHER) == []
    dispute.merge(stale)
    assert not dispute.is_open
    assert compared(dispute, SAME, OTHER) == [[1], [2]], "the absent member may be on either side"
    assert dispute.id != first_id
    dispute.merge({}, removed={2})
    assert not dispute.is_open


def test_d31_a_data_mismatch_is_cleared_only_once_all_members_have_the_data_chosen_as_authoritative() -> None:
    dispute = Dispute()
    compared(dispute, SAME, OTHER, OTHER)
    dispute.keep(1)
    compared(dispute, SAME, OTHER, OTHER)
    assert [suppliers(dispute, member) for member in (1, 2, 3, 4)] == [[], [1], [1], [1]]
    assert compared(dispute, SAME, SAME) == [[1, 2], [3]]
    assert [dispute.doubts(member) for member in (1, 2, 3, 4)] == [False, False, True, True]
    dispute.copied(2, 3)
    assert not dispute.is_open


def test_d31_conflicting_resolutions_of_a_data_dispute_cancel_each_other() -> None:
    first, second = Dispute(), Dispute()
    compared(first, SAME, OTHER)
    second.merge(first.entries)
    first.keep(1)
    second.keep(2)
    first.merge(second.entries)
    assert not (first.is_decided or suppliers(first, 1) or suppliers(first, 2))
    first.keep(2)
    assert suppliers(first, 1) == [2]


@pytest.mark.parametrize(
    ("digests", "is_allowed"),
    [
        ((SAME, SAME, SAME), True),
        ((SAME, STORED), True),
        ((SAME, SAME), False),
        ((SAME, SAME, OTHER), False),
        ((SAME, SAME, PURGING), False),
        ((PURGING, PURGING, PURGING), False),
        ((OTHER, STORED, STORED), False),
        ((DAMAGED, STORED, STORED), False),
    ],
)
def test_d21_a_member_adds_checksums_to_its_database_only_if_its_data_digest_matches_those_of_its_peers(
    digests: tuple[DigestResponse, ...], is_allowed: bool
) -> None:
    assert may_store_checksums(dict(enumerate(digests, 1)), 1, frozenset((1, 2, 3))) == is_allowed


def test_d22_snapshot_sources_exclude_damaged_and_diverged_peers_and_prefer_peers_with_checksums() -> None:
    plain, stored = RecordsResponse(snapshot_index=9), RecordsResponse(has_checksums=True, snapshot_index=5)
    assert snapshot_sources({1: plain, 2: stored}, 5) == [2]
    assert snapshot_sources({1: plain, 2: stored}, 6) == []
    assert snapshot_sources({1: plain, 2: RecordsResponse(has_checksums=True, damaged=True)}) == [1]
    assert snapshot_sources({1: RecordsResponse(disputed=True, has_checksums=True), 2: plain}) == [2]


@pytest.mark.parametrize("method", sorted(PEER_METHODS))
def test_peer_rpcs_for_data_verification_and_repair_reject_non_members(tmp_path: Path, method: int) -> None:
    member, call = MagicMock(), MagicMock(method=method)
    member.config.data_dir, member.configuration.ids = tmp_path, {1, 2, 3}
    member.dispute = StoredDispute(tmp_path, 1)
    Integrity(member, MagicMock(), MagicMock(), MagicMock()).handle(call, 4, b"", 0.0)
    call.error.assert_called_once_with(PERMISSION)


@pytest.fixture
def disputed(tmp_path: Path) -> MagicMock:
    """Member 1 of four. Its data matches member 3 and differs from member 2. Member 4 was not compared."""
    member = MagicMock(dispute=StoredDispute(tmp_path, 1))
    member.config.data_dir, member.identity.member_id = tmp_path, 1
    member.configuration.ids, member.configuration.members = {1, 2, 3, 4}, {}
    compared(member.dispute, SAME, OTHER, SAME)
    return member


@pytest.mark.parametrize(("peer", "is_served"), [(2, False), (3, True), (4, False)])
def test_d22_a_repair_snapshot_is_served_only_to_a_peer_with_matching_data(
    disputed: MagicMock, peer: int, is_served: bool
) -> None:
    call = MagicMock(method=SNAPSHOT)
    Integrity(disputed, MagicMock(), MagicMock(), MagicMock()).handle(call, peer, b"", 0.0)
    assert (disputed.admin_reads.snapshot.called, call.error.called) == (is_served, not is_served)


@pytest.mark.parametrize(
    ("method", "handler"),
    [
        (RECORDS, "_exchange.serve"),
        (DIGEST, "_digests.serve"),
        (DISPUTE, "_disputes.exchange.serve"),
        (STORE_CHECKSUMS, "_digests.confirm"),
    ],
)
def test_d22_a_peer_with_other_data_may_call_every_method_except_snapshot(
    disputed: MagicMock, method: int, handler: str
) -> None:
    disputed.snapshot_receiver.in_progress = False
    service, call = MagicMock(_member=disputed, _is_dependable=bool), MagicMock(method=method)
    disputed.dispute.may_send_to = lambda _peer: False
    Integrity.handle(service, call, 2, b"", 0.0)
    assert attrgetter(handler)(service).called and not call.error.called


@pytest.mark.parametrize("digest", [SAME, None])
def test_a_member_without_a_digest_responds_with_an_error(disputed: MagicMock, digest: DigestResponse | None) -> None:
    def await_digest(_request):
        yield
        return digest

    comparison, call = DigestComparison(disputed, MagicMock(), list, MagicMock()), MagicMock()
    comparison._await_digest = await_digest
    list(comparison.serve(call, DigestRequest()))
    assert (call.ok.called, call.error.called) == (digest is not None, digest is None)


def test_d31_a_dispute_cannot_be_resolved_for_an_uncompared_member(disputed: MagicMock) -> None:
    call = MagicMock()
    disputes = Disputes(disputed, MagicMock(), MagicMock(), MagicMock(), MagicMock(), lambda: "")
    next(disputes.resolve(call, ResolveDisputeRequest(dispute_id=disputed.dispute.id, member_id=4)), None)
    assert not disputed.dispute.is_decided
    assert "was not compared" in call.error.call_args.args[0].message


def test_d31_a_leader_snapshot_replaces_only_data_that_is_undisputed_or_rejected() -> None:
    dispute = Dispute(2)
    assert dispute.may_install_from(1, term=7)
    compared(dispute, SAME, OTHER)
    assert not dispute.may_install_from(1, term=7)
    assert not dispute.may_supply(3, 4), "neither member was compared"
    dispute.keep(1)
    assert dispute.may_install_from(1, term=7)


@pytest.mark.interpreted
def test_d31_a_snapshot_replaces_chosen_data_only_after_the_leaders_record_arrives(disputed: MagicMock) -> None:
    disputed.dispute.keep(1)
    assert not Member._may_install_from(disputed, 3)
    disputed.dispute.fetched_from = (3, disputed.raft.term)
    assert Member._may_install_from(disputed, 3)
    assert not Member._may_install_from(disputed, 2), "its data was rejected"


def test_d22_a_stored_record_doubts_the_data_of_its_member_after_a_mismatch(tmp_path: Path) -> None:
    dispute = StoredDispute(tmp_path, 1)
    compared(dispute, SAME, OTHER)
    assert dispute.doubts_own_data()


@pytest.mark.parametrize(
    ("is_full", "earlier", "is_recorded"), [(False, 1, True), (True, None, True), (True, 2, True), (True, 1, False)]
)
def test_d31_a_choice_is_ignored_only_if_a_full_record_already_contains_it(is_full, earlier, is_recorded) -> None:
    dispute = Dispute()
    compared(dispute, SAME, OTHER)
    if earlier:
        dispute.keep(earlier)
    withdrawn_markers = dict.fromkeys(range(10, 10 + (MAX_ENTRIES if is_full else 1)), Entry(1))
    dispute.merge(withdrawn_markers)
    before, dispute_id = dispute.entries, dispute.id
    dispute.keep(1)
    assert (dispute.entries != before) == is_recorded and dispute.id == dispute_id
    assert (suppliers(dispute, 1), suppliers(dispute, 2)) == ([], [1])
    assert withdrawn_markers.items() <= dispute.entries.items()
