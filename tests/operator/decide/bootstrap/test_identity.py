"""The conditions for issuing or adopting a cluster identity (M1 to M3)."""

from raftkv_operator.api.bootstrap_requests import adopt_key
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.types import hex_id
from raftkv_operator.decide import Stall
from raftkv_operator.decide.bootstrap import identity

from tests.support.operator.states import CLUSTER_ID, OTHER_ID, STOPPED, UID, UNUSED_CLAIM, cases, state


@cases(
    {
        "healthy": ({}, False),
        "no identity yet": ({"cluster_identity": None}, False),
        "new member": (UNUSED_CLAIM | {"sets.1.cluster_id": 0, "nodes.1.cluster_id": 0}, False),
        "foreign owner": ({"objects.name_conflict": "Service/demo belongs to another owner"}, True),
        "foreign claim": ({"claims.1.cluster_id": OTHER_ID}, True),
        "foreign StatefulSet": ({"sets.1.cluster_id": OTHER_ID}, True),
        "foreign process": ({"nodes.1.cluster_id": OTHER_ID}, True),
        "superseded claim": ({"claims.1.cluster_id": OTHER_ID, "cluster_identity.superseded": (OTHER_ID,)}, False),
    }
)
def test_an_object_of_another_cluster_is_a_conflict(changes, expected):
    _, observed = state(changes)
    assert (identity.conflict(observed) is not None) == expected


def request(verb, cluster_id):
    return {"spec.bootstrap_identity": f"{verb} {hex_id(cluster_id)}"}


NEW = {"spec.bootstrap_identity": "New"}
RETAINED = STOPPED | {"claims.*.issued_for": "earlier"}
MINORITY = RETAINED | {"claims.2": None, "claims.3": None}
MIXED = RETAINED | {"claims.1.cluster_id": OTHER_ID}
SUPERSEDED = MIXED | {"claims.3.supersedes": frozenset({OTHER_ID})}
ADOPTED_BEFORE = SUPERSEDED | request("Adopt", OTHER_ID) | {"claims.3.bootstrap_requests": (adopt_key(OTHER_ID),)}
RECOVERY = {"spec.recovery": Recovery(CLUSTER_ID, "demo-1")}
ADOPTS = f"adopting cluster {hex_id(CLUSTER_ID)}"
ISSUES = "assigning cluster ID"


@cases(
    {
        "no data": (STOPPED | {"claims": {}}, ISSUES),
        "quorum": (RETAINED, ADOPTS),
        "minority": (MINORITY, "only 1 of its 3 voters"),
        "deleted claim": (SUPERSEDED | {"claims.2.deleting": True}, "only 1 of its 3 voters"),
        "no voter's disk": (RETAINED | {"claims.*.member_id": OTHER_ID}, "only 0 of its 3 voters"),
        "only voter": (MINORITY | {"claims.1.configuration.voters": frozenset({11})}, ADOPTS),
        "only voter missing": (MINORITY | {"claims.1.configuration.voters": frozenset({12})}, "its only voter"),
        "unknown voters": (RETAINED | {"claims.*.configuration": None}, "no claim records the voters"),
        "abandoned": (RETAINED | {"claims.1.abandoned": True}, "was abandoned"),
        "two clusters": (MIXED, "do not all have the same cluster ID"),
        "two clusters, one own": (MIXED | {"claims.3.issued_for": UID}, ADOPTS),
        "two clusters, one superseded": (SUPERSEDED, ADOPTS),
        "Adopt": (MINORITY | request("Adopt", CLUSTER_ID), ADOPTS),
        "Adopt, no data": (STOPPED | {"claims": {}} | request("Adopt", CLUSTER_ID), "no claim has its data"),
        "Adopt, wrong ID": (RETAINED | request("Adopt", OTHER_ID), "no claim has that cluster ID"),
        "Adopt, repeated": (ADOPTED_BEFORE, "already adopted"),
        "Adopt, own successor": (ADOPTED_BEFORE | {"claims.3.issued_for": UID}, ADOPTS),
        "New": (RETAINED | NEW, ISSUES),
        "New, already applied": (STOPPED | NEW, ADOPTS),
        "New, StatefulSets exist": (NEW | {"claims.*.issued_for": "earlier", "nodes": {}}, ADOPTS),
        "New, members run": (NEW | {"claims.*.issued_for": "earlier", "sets": {}}, ADOPTS),
        "Supersede": (RETAINED | request("Supersede", CLUSTER_ID), ISSUES),
        "Supersede, wrong ID": (RETAINED | request("Supersede", OTHER_ID), "but the most recent data"),
        "recovery": (MINORITY | RECOVERY, ADOPTS),
        "recovery, declined": (MINORITY | RECOVERY | {"claims.1.declined": "demo-1"}, "only 1 of its 3 voters"),
        "recovery, finished": (MINORITY | RECOVERY | {"claims.1.abandoned": True}, "was abandoned"),
    }
)
def test_an_identity_is_issued_or_adopted_only_if_the_choice_is_unambiguous(changes, expected):
    result = identity.establish(*state({"cluster_identity": None} | changes))
    assert expected in (result.text if isinstance(result, Stall) else result.describe())
