"""The evidence that a source was down."""

import pytest
from raftkv_node.follow.outage import MAX_RETURN_SECONDS, Process, doubt_outage

PROMOTED_SECONDS_AGO = 3600
LATE = MAX_RETURN_SECONDS + 1


@pytest.mark.parametrize(
    ("members", "doubt"),
    [
        ([(1, 5, True, 1), (2, 5, False, 1), (3, 4, False, 1)], ""),
        ([(1, 900, True, 1), (2, 5, False, 1)], ""),
        ([(1, 5, True, 1), (2, 5, False, 1), (3, 4000, False, 1)], "since before the promotion"),
        ([(1, 60, True, 2), (2, 40, False, 1), (3, 20, False, 1)], "one at a time"),
        ([(1, 60, True, 1), (2, 59.5, False, 2), (3, 20, False, 1)], "one at a time"),
        ([(1, LATE, True, 1), (2, LATE, False, 1), (3, 5, False, 1)], "without being reachable"),
        ([(1, 60, False, 1), (2, 40, False, 1)], "do not report"),
        ([(1, 5, True, 1), (1, 5, True, 1), (9, 5, False, 1)], "do not report"),
        ([], "do not report"),
    ],
)
def test_only_a_recent_start_of_a_whole_majority_proves_an_outage(members, doubt):
    found = doubt_outage([Process(*member) for member in members], {1, 2, 3}, PROMOTED_SECONDS_AGO)
    assert found is None if not doubt else doubt in found.text and found.is_final == (doubt != "do not report")
