"""The conditions for issuing or adopting a cluster identity (M1 to M3)."""

from raftkv_operator.api.bootstrap_requests import adopt_key, restore_key
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import hex_id
from raftkv_operator.decide.bootstrap import identity, repeated_requests
from raftkv_operator.decide.decisions import Stall

from tests.support.operator.states import CLUSTER_ID, OTHER_ID, STOPPED, UID, UNUSED_CLAIM, cases, state, view_of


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


NEWER = {"claims.3.configuration.index": 6, "claims.3.configuration.members": frozenset({12, 13})}


@cases(
    {
        "all claims": ({}, ([1, 2, 3], 4)),
        "foreign claim": (MIXED, ([2, 3], 4)),
        "removed member": (NEWER, ([2, 3], 4)),
        "joining member": (NEWER | {"claims.1.configuration": None}, ([1, 2, 3], 4)),
        "deleted claims": (MINORITY, ([1], 4)),
    }
)
def test_adoption_takes_only_current_members_and_reuses_no_number(changes, expected):
    adopted = identity.establish(*state(RETAINED | request("Adopt", CLUSTER_ID) | changes)).cluster_identity
    assert ([member.number for member in adopted.members], adopted.next_number) == expected


@cases({"no recovery": ({}, ""), "declined recovery": ({"claims.2.declined": "demo-1"}, "demo-1")})
def test_adoption_does_not_forget_a_declined_recovery(changes, expected):
    assert identity.establish(*state(RETAINED | changes)).cluster_identity.declined == expected


def test_a_new_cluster_never_gets_the_id_of_a_retained_claim():
    action = identity.establish(*state(RETAINED | NEW | {"fresh_ids": (CLUSTER_ID, OTHER_ID)}))
    assert action.cluster_identity.cluster_id == OTHER_ID


RESTORE = {"spec.restore": Restore(backup="nightly")}
RESTORE_KEY = restore_key("backup nightly")
CAME_FROM_NEW = {"claims.*.bootstrap_requests": ("New",)}
ADOPTED_ONCE = {"claims.1.bootstrap_requests": (adopt_key(OTHER_ID),)}
LAST_ABANDONED = {"claims.3.cluster_id": OTHER_ID, "claims.3.abandoned": True}


@cases(
    {
        "same request": (CAME_FROM_NEW, "came from this same request (spec.bootstrap.identity: New)"),
        "same restore": (RESTORE | {"claims.1.bootstrap_requests": (RESTORE_KEY,)}, f"New with {RESTORE_KEY}"),
        "other request": (SUPERSEDED | CAME_FROM_NEW | RESTORE, ISSUES),
        "claims of no custom resource": (CAME_FROM_NEW | {"claims.*.issued_for": ""}, ISSUES),
        "unrecorded": (SUPERSEDED, "may have come"),
        "unrecorded, abandoned": (SUPERSEDED | {"claims.3.abandoned": True}, ISSUES),
        "Adopt, never replaced": (MIXED | ADOPTED_ONCE | request("Adopt", OTHER_ID), "adopting"),
        "Adopt, successor has no record": (SUPERSEDED | ADOPTED_ONCE | request("Adopt", OTHER_ID), "adopting"),
        "Supersede, current": (LAST_ABANDONED | request("Supersede", CLUSTER_ID), ISSUES),
        "Supersede, all abandoned": ({"claims.*.abandoned": True} | request("Supersede", CLUSTER_ID), ISSUES),
    }
)
def test_a_request_that_produced_the_retained_claims_is_not_repeated(changes, expected):
    assert expected in identity.establish(*state(RETAINED | NEW | changes)).describe()


def test_a_cluster_without_claims_cannot_be_adopted():
    assert identity.establish(*state({"claims": {}})).remedy.action == "CreateClaims"


LATCHED = {"cluster_identity.phase": "Latched"}
RESTORED = {"cluster_identity.origin": "backup nightly"}
RECOVERED = {"cluster_identity.abandoned": OTHER_ID}


@cases(
    {
        "no request": (LATCHED, []),
        "New": (LATCHED | NEW, ["New"]),
        "New, set later": (NEW, []),
        "New, not started": (LATCHED | NEW | STOPPED, []),
        "New, adopted": (LATCHED | NEW | {"cluster_identity.first_member": 0}, []),
        "beside retained claims": ({"cluster_identity.superseded": (OTHER_ID,)}, ["New"]),
        "Adopt": (request("Adopt", CLUSTER_ID), [adopt_key(CLUSTER_ID)]),
        "restored": (RESTORED, [RESTORE_KEY]),
        "recovered": (RECOVERED | RESTORED, []),
        "recovered from the backup": (RECOVERED | RESTORED | RESTORE, [RESTORE_KEY]),
        "recovered from a disk": (RECOVERED | RESTORE | {"cluster_identity.origin": "demo-1"}, []),
        "recovered before any record": (RECOVERED | NEW, ["New"]),
        "recovered after a record": (RECOVERED | LATCHED | NEW | {"claims.3.bootstrap_requests": ()}, []),
    }
)
def test_claims_record_only_the_requests_that_were_carried_out(changes, expected):
    action = repeated_requests.record(view_of(changes))
    assert list(action.requests if action else ()) == expected


@cases(
    {
        "release 0.1.0": (STOPPED, ("0", "0")),
        "recorded": (STOPPED | {"claims.2.defaults": {"retentionTime": "9h"}}, ("9h", "1000")),
        "unknown": (STOPPED | {"claims.*.configuration": None}, ("1h", "1000")),
        "members never compact": ({"claims.*.configuration": None}, ("0", "0")),
        "periodic": ({"sets.1.template.settings": {"options.autoCompaction": ("Periodic", "9h")}}, ("9h", "1000")),
        "by revision": ({"sets.1.template.settings": {"options.autoCompaction": ("Revision", "9")}}, ("1h", "9")),
    }
)
def test_adoption_keeps_the_known_history_retention(changes, expected):
    adoption = request("Adopt", CLUSTER_ID) | {"defaults": {"retentionTime": "1h", "retentionRevisions": "1000"}}
    defaults = identity.establish(*state(adoption | changes)).cluster_identity.defaults
    assert (defaults["retentionTime"], defaults["retentionRevisions"]) == expected


@cases(
    {
        "nothing to record": ({"claims.3.bootstrap_requests": None}, None),
        "recovered": (RECOVERED | {"claims.3.bootstrap_requests": None}, (1, ())),
        "up to date": (CAME_FROM_NEW, None),
        "incomplete": ({"claims.1.bootstrap_requests": ()}, (1, ("New",))),
        "origin is last": (RESTORED | {"claims.2.bootstrap_requests": (RESTORE_KEY,)}, (1, ("New", RESTORE_KEY))),
        "no claim": ({"claims.1": None}, (2, ("New",))),
        "deleted claim": ({"claims.1.deleting": True}, (2, ("New",))),
        "another member's claim": ({"claims.1.member_id": OTHER_ID}, (2, ("New",))),
    }
)
def test_recorded_requests_are_copied_only_to_the_members_own_claims(changes, expected):
    action = repeated_requests.record(view_of({"claims.3.bootstrap_requests": ("New",)} | changes))
    assert (action and (action.number, action.requests)) == expected
