"""The deletion of pods on the wrong host, and the reasons to return a member to the host of its log buffer."""

from raftkv_operator.api.constants import EXIT_ABSENT
from raftkv_operator.decide import workloads
from raftkv_operator.observe.host_view import HostView

from tests.support.operator.states import (
    IN_MEMORY,
    LONG_AGO,
    NOW,
    OTHER_ID,
    UNRESPONSIVE,
    cases,
    outline,
    state,
    view_of,
)

RECOVERY = {"cluster_identity.abandoned": OTHER_ID}
STARTING = {"pods.1.exit_code": None, "pods.1.created": NOW}
OVERDUE = {"pods.1.exit_code": None, "pods.1.created": LONG_AGO, "history.unready_since": {1: LONG_AGO}}
PENDING = {"pods.1.host": "", "pods.1.exit_code": None, "pods.1.pinned_to": "n9"}


@cases(
    {
        "failed on another host": ({}, True),
        "failed on its host": ({"sets.1.pinned_to": "n1"}, False),
        "no pod": ({"pods.1": None}, False),
        "no StatefulSet": ({"sets.1": None}, False),
        "terminating": ({"pods.1.deleting": True}, False),
        "responding": (OVERDUE | {"nodes": state({})[1].nodes}, False),
        "stopped": ({"sets.1.replicas": 0}, False),
        "starting": (STARTING, False),
        "starting a recovery": (STARTING | RECOVERY, True),
        "running": (OVERDUE | {"pods.1.running": True}, False),
        "running after an exit": (OVERDUE | {"pods.1.running": True, "pods.1.exit_code": 1}, True),
        "entries in memory": (IN_MEMORY, False),
        "pending": (PENDING, False),
        "pending for another host": (PENDING | {"pods.1.pinned_to": "n1"}, True),
        "pending with other exclusions": (PENDING | {"pods.1.excluded_hosts": ("n2",)}, True),
    }
)
def test_a_misplaced_pod_is_deleted_only_if_its_member_is_down_and_loses_nothing(changes, expected):
    failed = UNRESPONSIVE | {"pods.1.ready": False, "pods.1.exit_code": 1, "sets.1.pinned_to": "n9"}
    assert outline(workloads.misplaced(view_of(failed | changes))) == ("RestartMember 1" if expected else "")


@cases(
    {
        "stopped": ({}, False),
        "no pod or claim": ({"pods": {}, "claims": {}}, False),
        "refused to start": ({"pods.1.exit_code": EXIT_ABSENT}, True),
        "inspected as undrained": ({"claims.1.configuration": None}, True),
        "inspected as drained": ({"claims.1.configuration": None, "claims.1.used_buffers.host": ""}, False),
        "returned to the buffer": ({"sets.1.buffers.recovering": True}, True),
        "source of a recovery": (RECOVERY, True),
    }
)
def test_a_member_needs_a_log_buffer_that_may_hold_entries(changes, expected):
    view = view_of(UNRESPONSIVE | {"claims.1.used_buffers.host": "n1"} | changes)
    member = view.members[0]
    assert workloads._needs_buffer(view, member, member.set.buffers) == expected


LEAVING = {"spec.leave_hosts": ("n1",), "placement.destinations": {1: ("n9",)}}
NOT_READY = {"placement.hosts.n1.ready": False}
LOST = NOT_READY | {"placement.hosts.n1.since": LONG_AGO}
UNKNOWN = {"placement.hosts": {}}


@cases(
    {
        "ready": ({"placement.hosts.n1.since": LONG_AGO}, True),
        "unknown": (UNKNOWN, True),
        "not ready": (NOT_READY, True),
        "briefly not ready": (NOT_READY | {"placement.hosts.n1.since": NOW}, True),
        "lost": (LOST, False),
        "lost, no pod": (LOST | {"pods.1": None}, False),
        "lost with the pod": (LOST | {"pods.1.host": "n1"}, True),
        "lost with the disk": (LOST | {"placement.disk_hosts": {1: "n1"}}, True),
        "deleted": ({"placement.hosts.n1.exists": False}, False),
        "occupied": ({"pods.2.host": "n1"}, False),
        "free to spread": ({"spec.anti_affinity": "Preferred", "sets.1.host": "n1"}, False),
        "to be vacated": (LEAVING, False),
        "recovery, to be vacated": (RECOVERY | LEAVING, True),
        "recovery, unknown": (RECOVERY | UNKNOWN, True),
        "recovery, lost": (RECOVERY | LOST, False),
    }
)
def test_a_member_waits_for_the_host_of_its_log_buffer_while_it_can_return(changes, expected):
    view = view_of(UNRESPONSIVE | {"pods.1.host": "", "placement.hosts": {"n1": HostView()}} | changes)
    assert workloads._waits_for_host(view, view.members[0], view.observed.sets[1], "n1") == expected
