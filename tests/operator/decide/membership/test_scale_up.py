"""Member numbers and IDs are issued once, and only to empty disks (M1, M3)."""

from raftkv_operator.decide.membership import scale_up
from raftkv_operator.observe.admin_types import NodePhase

from tests.support.operator.states import BEFORE_BOOTSTRAP, NO_LEADER, UNBOUND, UNUSED_CLAIM, cases, outline, view_of


@cases(
    {
        "healthy": ({}, ""),
        "no StatefulSet": ({"sets": {}}, ""),
        "foreign StatefulSet": ({"sets.1.owner_uid": "other"}, "Stall RemoveConflict"),
        "name taken": (UNBOUND | {"objects.taken_numbers": frozenset({1})}, "ReleaseNumber"),
        "unbound": (UNBOUND, ""),
        "unbound and surplus": (UNBOUND | {"spec.replicas": 2}, "ReleaseNumber"),
        "bound and surplus": ({"spec.replicas": 2}, ""),
        "unbound with a deleted claim": (UNBOUND | {"claims.1.deleting": True}, "ReleaseNumber"),
        "number in use": ({"cluster_identity.next_number": 3}, "SkipNumbers"),
        "missing without a leader": (NO_LEADER | {"spec.replicas": 4}, ""),
        "missing before the bootstrap": (BEFORE_BOOTSTRAP | {"spec.replicas": 4}, "ReserveNumbers"),
    }
)
def test_only_an_unbound_number_is_released_and_no_number_is_reused(changes, expected):
    assert outline(scale_up.numbers(view_of(changes))) == expected


def test_an_unusable_member_is_released_before_other_unbound_members():
    unbound = {"cluster_identity.members.*.member_id": 0, "cluster_identity.members.*.disk_uuid": ""}
    action = scale_up.numbers(view_of(BEFORE_BOOTSTRAP | unbound | {"claims.1.deleting": True}))
    assert [member.number for member in action.cluster_identity.members] == [2, 3]


WAITING = {"nodes.1.phase": NodePhase.WAITING}


@cases(
    {
        "unbound": (UNBOUND, "BindMember"),
        "no response": (UNBOUND | {"nodes.1": None}, ""),
        "no claim": (UNBOUND | {"claims.1": None}, ""),
        "deleted claim": (UNBOUND | {"claims.1.deleting": True}, ""),
        "disk with data": (UNBOUND | {"nodes.1.phase": NodePhase.OPENED}, ""),
        "disk of another member": (UNBOUND | {"nodes.1.number": 2}, ""),
        "bound": (UNUSED_CLAIM, "StampClaim 1"),
        "bound to another disk": (UNUSED_CLAIM | {"nodes.1.disk_uuid": "other"}, ""),
        "annotated": ({}, ""),
    }
)
def test_only_the_members_own_empty_disk_gets_an_identity(changes, expected):
    assert outline(scale_up.bind(view_of(WAITING | changes))) == expected


@cases(
    {
        "removed ID": ({"configuration.removed": frozenset({101}), "cluster_identity.first_member": 2}, (102, 2)),
        "no first member": (BEFORE_BOOTSTRAP | {"cluster_identity.first_member": 0}, (101, 1)),
    }
)
def test_binding_reuses_no_id_and_keeps_the_first_member(changes, expected):
    identity = scale_up.bind(view_of(WAITING | UNBOUND | changes)).cluster_identity
    assert (identity.members[0].member_id, identity.first_member) == expected
