"""The evidence that the rules require before they abandon a cluster or remove a member (J15, J19)."""

from raftkv_operator.observe.admin_types import Integrity, Role

from tests.support.operator.states import LONG_AGO, NOW, cases, view_of


@cases(
    {
        "outage": ({"configuration": None}, True),
        "leader returned": ({}, False),
        "never opened": ({"configuration": None, "cluster_identity.phase": "Latched"}, False),
        "election": ({"configuration": None, "history.leaderless_since": NOW}, False),
        "not recorded yet": ({"configuration": None, "history.leaderless_since": None}, False),
    }
)
def test_a_cluster_is_leaderless_only_after_the_time_for_an_election(changes, expected):
    assert view_of({"history.leaderless_since": LONG_AGO} | changes).leaderless == expected


NAMED = {"spec.replace_members": frozenset({11})}
UNVERIFIED = {"health.integrity.3.verified_ids": frozenset()}


@cases(
    {
        "verified": ({}, False),
        "unverified": (UNVERIFIED, True),
        "unverified standby": (UNVERIFIED | {"configuration.members.2.role": Role.STANDBY}, False),
        "healthy disk": (UNVERIFIED | {"health.integrity.1": Integrity()}, False),
        "named by the user": (UNVERIFIED | NAMED, False),
        "no leader": ({"configuration": None}, True),
        "no report from the leader": ({"health.integrity.3": None}, True),
        "no report from a voter": ({"health.integrity.2": None}, True),
        "divergence": ({"health.integrity.3.divergence": "digests differ"}, True),
        "damaged voter": ({"health.integrity.2.damage": "bad checksum"}, True),
    }
)
def test_a_failing_disk_stays_until_all_other_voters_have_verified_copies(changes, expected):
    reports = {1: Integrity(repeated_damage=True), 2: Integrity(), 3: Integrity(verified_ids=frozenset({12}))}
    view = view_of({"health.integrity": reports} | changes)
    assert view.awaits_verified_copies(view.members[0]) == expected


DOWN = {"configuration.members.1.recent_active": False}


@cases(
    {
        "undecided": ({}, []),
        "no dispute": ({"health.dispute": {}}, [1]),
        "never joined": ({"configuration.members.1": None}, [1]),
        "named by the user": (NAMED, [1]),
        "not chosen": ({"health.dispute.kept": ["demo-2"]}, [1]),
        "chosen": ({"health.dispute.kept": ["demo-1", "demo-2"]}, []),
        "down, only source": (DOWN | {"health.dispute.kept": ["demo-1"]}, []),
        "down, another source": (DOWN | {"health.dispute.kept": ["demo-1", "demo-2"]}, [1]),
    }
)
def test_a_member_that_may_hold_the_only_correct_data_does_not_leave(changes, expected):
    replaced = {"spec.replicas": 3, "cluster_identity.members.1.replacement_reason": "Gone"}
    view = view_of(replaced | {"health.dispute": {"id": "current"}} | changes, members=4)
    assert [member.number for member in view.leaving] == expected
