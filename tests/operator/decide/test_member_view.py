"""Whether a process, a claim or a configuration belongs to a member (M1, M3)."""

from raftkv_operator.observe.admin_types import NodePhase

from tests.support.operator.states import OTHER_ID, UNBOUND, UNUSED_CLAIM, cases, view_of

WAITING = {"nodes.1.phase": NodePhase.WAITING}


@cases(
    {
        "running": ({}, ["runs_with_identity"]),
        "running as another member": ({"nodes.1.member_id": OTHER_ID}, []),
        "running on another disk": ({"nodes.1.disk_uuid": "other"}, []),
        "no response": ({"nodes.1": None}, []),
        "waiting": (WAITING, ["empty"]),
        "waiting on another disk": (WAITING | {"nodes.1.disk_uuid": "other"}, ["other_disk"]),
        "unbound": (WAITING | UNBOUND, []),
        "unbound, no disk reported": (WAITING | UNBOUND | {"nodes.1.disk_uuid": ""}, []),
    }
)
def test_a_responding_process_is_recognized_by_its_member_id_and_disk(changes, expected):
    member = view_of(changes).members[0]
    assert [name for name in ("runs_with_identity", "empty", "other_disk") if getattr(member, name)] == expected


@cases(
    {
        "own claim": ({}, True),
        "other member": ({"claims.1.member_id": OTHER_ID}, False),
        "other disk": ({"claims.1.disk_uuid": "other"}, False),
        "no claim": ({"claims.1": None}, False),
        "no identity on either side": (UNBOUND | UNUSED_CLAIM, False),
    }
)
def test_a_claim_is_recognized_by_its_member_id_and_disk(changes, expected):
    assert view_of(changes).members[0].annotated == expected


@cases(
    {
        "own leader": ({}, True),
        "no leader": ({"configuration": None}, False),
        "other cluster": ({"configuration.cluster_id": OTHER_ID}, False),
    }
)
def test_only_the_configuration_of_this_cluster_is_used(changes, expected):
    assert (view_of(changes).configuration is not None) == expected
