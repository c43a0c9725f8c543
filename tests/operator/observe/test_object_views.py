"""The evidence that a claim holds no data."""

from raftkv_operator.observe.object_views import RecordedConfiguration

from tests.support.operator.states import CLUSTER_ID, UNUSED_CLAIM, cases, state


@cases(
    {
        "never had an identity": ({}, True),
        "other custom resource": ({"claims.1.issued_for": "other"}, False),
        "no UID on either side": ({"claims.1.issued_for": "", "uid": ""}, False),
        "cluster ID": ({"claims.1.cluster_id": CLUSTER_ID}, False),
        "member ID": ({"claims.1.member_id": 11}, False),
        "disk UUID": ({"claims.1.disk_uuid": "disk-1"}, False),
        "configuration": ({"claims.1.configuration": RecordedConfiguration(2, 1, frozenset(), frozenset())}, False),
    }
)
def test_a_claim_with_any_part_of_an_identity_is_not_unused(changes, expected):
    _, observed = state(UNUSED_CLAIM | changes)
    assert observed.claims[1].unused_by(observed.uid) == expected
