"""The leader's evaluation of the members' digests."""

import pytest
from raftkv_node.pb.peer_pb2 import DigestResponse
from raftkv_node.server.integrity.digests import describe_mismatch, may_store_checksums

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
