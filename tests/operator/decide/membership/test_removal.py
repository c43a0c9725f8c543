"""The moment at which a replaced member may be removed (J5)."""

from raftkv_operator.observe.admin_types import Role

from tests.support.operator.states import cases, view_of

STANDBY = {"configuration.members.1.role": Role.STANDBY}
SUCCESSOR_DOWN = {"configuration.members.2.recent_active": False}


@cases(
    {
        "successor ready": ({}, [1]),
        "successor down": (SUCCESSOR_DOWN, []),
        "successor behind": ({"configuration.members.2.caught_up": False}, []),
        "another voter behind": ({"configuration.members.3.caught_up": False}, [1]),
        "already leaving": (SUCCESSOR_DOWN | {"configuration.settings.leaving": (11,)}, [1]),
        "standby": (STANDBY, [1]),
        "standby, successor down": (STANDBY | SUCCESSOR_DOWN, []),
        "standby, both down": (STANDBY | SUCCESSOR_DOWN | {"configuration.members.1.recent_active": False}, [1]),
        "unbound": ({"cluster_identity.members.1.member_id": 0}, []),
    }
)
def test_a_replaced_member_leaves_only_when_its_successor_can_take_over(changes, expected):
    replaced = {
        "spec.replicas": 3,
        "cluster_identity.members.1.replacement_reason": "Gone",
        "configuration.members.2.role": Role.STANDBY,
    }
    assert [member.number for member in view_of(replaced | changes, members=4).unneeded] == expected
