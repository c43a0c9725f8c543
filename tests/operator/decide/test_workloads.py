"""The deletion of pods on the wrong host, and the reasons to return a member to the host of its log buffer."""

from raftkv_operator.api.constants import EXIT_ABSENT
from raftkv_operator.api.log_buffer import LogBuffer
from raftkv_operator.decide import workloads
from raftkv_operator.observe.host_view import HostView

from tests.support.operator.states import (
    IN_MEMORY,
    LONG_AGO,
    NOW,
    OTHER_ID,
    UNBOUND,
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


NO_SET = UNRESPONSIVE | {"sets.1": None, "pods.1": None}


@cases(
    {
        "new member": (NO_SET | UNBOUND | {"claims.1": None}, "CreateClaim 1"),
        "new member with a claim": (NO_SET | UNBOUND, "CreateStatefulSet 1"),
        "deleted claim": (NO_SET | {"claims.1": None}, ""),
        "terminating claim": (NO_SET | {"claims.1.deleting": True}, ""),
        "to be replaced": (NO_SET | {"cluster_identity.members.1.replacement_reason": "Absent"}, ""),
        "stopped": ({"sets.1.replicas": 0}, "UpdateStatefulSet 1"),
        "terminating StatefulSet": ({"sets.1.replicas": 0, "sets.1.deleting": True}, ""),
    }
)
def test_a_bound_member_runs_only_on_its_own_claim(changes, expected):
    view = view_of(changes)
    assert outline(workloads._workload(view, view.members[0], yields_host=False, displaced=False)) == expected


HOST_BUFFER, NO_BUFFER = LogBuffer("PersistentMemory", "/mnt/pmem"), LogBuffer()
ON_HOST = {
    "spec.medium": HOST_BUFFER.medium,
    "spec.log_buffer_path": HOST_BUFFER.host_path,
    "sets.1.buffers.current": HOST_BUFFER,
    "claims.1.used_buffers.host": "n8",
}
UNDRAINED = {"claims.1.configuration": None}


@cases(
    {
        "drained": ({}, ""),
        "undrained": (UNDRAINED, "n8"),
        "no buffer on a host": (UNDRAINED | {"spec.medium": "Disk", "spec.log_buffer_path": None}, ""),
    }
)
def test_a_new_stateful_set_returns_to_an_undrained_log_buffer(changes, expected):
    view = view_of(ON_HOST | NO_SET | changes)
    assert workloads._workload(view, view.members[0], yields_host=False, displaced=False).host == expected


PLACED = {"sets.1.host": "n9"}
OFF_HOST = PLACED | {"sets.1.buffers.current": NO_BUFFER}


@cases(
    {
        "responding": ({}, ("n1", True)),
        "responding on another host": (PLACED, ("n1", True)),
        "leaving": (LEAVING, ("n1", False)),
        "free to spread": ({"spec.anti_affinity": "Preferred", "placement.can_spread": {1}}, ("n1", False)),
        "down on another host": (UNRESPONSIVE | PLACED, ("n9", True)),
        "no pod": (UNRESPONSIVE | PLACED | {"pods.1": None}, ("n9", True)),
        "first start": (UNRESPONSIVE | {"claims.1.used_buffers.host": ""}, ("n1", True)),
        "pending": (UNRESPONSIVE | {"claims.1.used_buffers.host": "", "pods.1.host": ""}, ("", False)),
        "re-created, drained": (UNRESPONSIVE, ("", False)),
        "re-created, undrained": (UNRESPONSIVE | UNDRAINED, ("n8", True)),
        "no buffer on a host": (OFF_HOST, ("", False)),
        "earlier buffer on a host": (OFF_HOST | {"sets.1.buffers.earlier": (HOST_BUFFER,)}, ("n9", False)),
    }
)
def test_the_host_of_a_log_buffer_changes_only_after_its_member_responds(changes, expected):
    view = view_of(ON_HOST | changes)
    workload = view.observed.sets[1]
    assert workloads._placement(view, view.members[0], workload, workload.buffers) == expected
