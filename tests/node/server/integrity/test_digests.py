"""The leader's evaluation of the members' digests."""

from pathlib import Path
from unittest.mock import MagicMock

import pytest
from raftkv_node.pb.peer_pb2 import DigestResponse, RecordsResponse
from raftkv_node.server.integrity.digests import describe_mismatch, may_store_checksums
from raftkv_node.server.integrity.records import snapshot_sources
from raftkv_node.server.integrity.service import Integrity
from raftkv_node.server.integrity.steps import PEER_METHODS
from raftkv_node.store.errors import PERMISSION

SAME = DigestResponse(items=1, history=2, compacted=3)
OTHER = DigestResponse(items=1, history=2, compacted=4)
PURGING = DigestResponse(items=1, history=2)
STORED = DigestResponse(items=1, history=2, compacted=3, has_checksums=True)
DAMAGED = DigestResponse(items=1, history=2, compacted=3, damaged=True)


def test_d22_a_mismatch_names_all_sides_and_a_purge_is_no_mismatch() -> None:
    assert describe_mismatch({1: SAME, 2: PURGING, 3: STORED}) == ""
    assert "[1, 3] and [2] hold different compacted" in describe_mismatch({1: SAME, 2: OTHER, 3: SAME})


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
def test_d21_checksums_are_stored_only_for_compared_data(digests: tuple[DigestResponse, ...], is_allowed: bool) -> None:
    assert may_store_checksums(dict(enumerate(digests, 1)), 1, frozenset((1, 2, 3))) == is_allowed


def test_d22_a_snapshot_is_taken_only_from_the_best_undisputed_peers() -> None:
    plain, stored = RecordsResponse(snapshot_index=9), RecordsResponse(has_checksums=True, snapshot_index=5)
    assert snapshot_sources({1: plain, 2: stored}, 5) == [2]
    assert snapshot_sources({1: plain, 2: stored}, 6) == []
    assert snapshot_sources({1: plain, 2: RecordsResponse(has_checksums=True, damaged=True)}) == [1]
    assert snapshot_sources({1: RecordsResponse(disputed=True), 2: stored}) == []


@pytest.mark.parametrize("method", sorted(PEER_METHODS))
def test_a_peer_outside_the_configuration_is_refused(tmp_path: Path, method: int) -> None:
    member, call = MagicMock(), MagicMock(method=method)
    member.config.data_dir, member.configuration.ids = tmp_path, {1, 2, 3}
    Integrity(member, MagicMock(), MagicMock(), MagicMock()).handle(call, 4, b"", 0.0)
    call.error.assert_called_once_with(PERMISSION)
