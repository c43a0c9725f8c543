"""The claims that no retention policy deletes (M10)."""

from tests.support.operator.states import cases, state


@cases(
    {
        "healthy": ({}, False),
        "corrupt": ({"cluster_identity.members.1.replacement_reason": "Corrupt"}, True),
        "missing directory": ({"claims.1.path_missing": True}, True),
        "unknown member": ({"cluster_identity": None, "claims": {}}, False),
    }
)
def test_claims_that_may_be_salvaged_outlast_the_retention_policy(changes, expected):
    _, observed = state(changes)
    assert observed.must_keep_claims(1) == expected
