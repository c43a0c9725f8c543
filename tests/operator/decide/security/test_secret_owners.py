"""The owners of a credential Secret, which determine when the garbage collector deletes it."""

from raftkv_operator.decide.security import secret_owners
from raftkv_operator.observe.secrets import SecretView

from tests.support.operator.states import UNUSED_CLAIM, cases, view_of

FOREIGN = {"security.secrets.ca.controlled": False}


@cases(
    {
        "new claim": ({}, ["retain", "release"]),
        "known claim": ({"security.secrets.ca.claim_uids": frozenset({"claim-1"})}, ["release"]),
        "claim without an identity": (UNUSED_CLAIM, []),
        "deleted claim": ({"claims.1.deleting": True}, []),
        "foreign Secret": (FOREIGN, []),
        "inherited Secret": (FOREIGN | {"security.secrets.ca.inherited": True}, ["adopt"]),
    }
)
def test_only_the_clusters_secrets_are_tied_to_the_claims_with_data(changes, expected):
    secret = SecretView("ca", "1", controlled=True, inherited=False, claim_uids=frozenset(), other_owners=())
    view = view_of({"security.secrets": {"ca": secret}} | changes, members=1)
    rules = {secret_owners.adopt: view, secret_owners.retain: view, secret_owners.release: view.observed}
    assert [rule.__name__ for rule, argument in rules.items() if list(rule(argument))] == expected
