"""The check that a stop costs neither data nor the quorum (J7, J8, J13, J16)."""

from raftkv_operator.api.constants import EXIT_ABSENT
from raftkv_operator.decide.membership.stop_safety import displaced_members, stays_stopped, stop_objection
from raftkv_operator.observe.admin_types import NodePhase, NodeView, Role
from raftkv_operator.observe.host_view import HostView

from tests.support.operator.states import IN_MEMORY, LONG_AGO, NO_LEADER, NOW, UNBOUND, UNRESPONSIVE, cases, view_of

NEEDED = {"configuration.members.2.recent_active": False}
KILLED = {"pods.1.exit_code": 137}
CRASHED = UNRESPONSIVE | IN_MEMORY | KILLED
OVERDUE = CRASHED | {"history.unready_since.1": LONG_AGO}


@cases(
    {
        "only the quorum is lost": (NEEDED, ""),
        "deleted claim": ({"claims.1.deleting": True}, "would delete its disk"),
        "cannot restart": ({"health.restart_risks.1": "files were deleted"}, "could not start again"),
        "crashed": (CRASHED, "may still restart"),
        "durable buffer": (UNRESPONSIVE | KILLED, ""),
        "restarted": (IN_MEMORY | KILLED, ""),
        "drained": (CRASHED | {"pods.1.exit_code": 0}, ""),
        "no pod": (CRASHED | {"pods.1": None}, ""),
        "unbound": (CRASHED | UNBOUND, ""),
        "never opened": (CRASHED | {"cluster_identity.phase": "Latched"}, ""),
        "overdue": (OVERDUE | {"placement.hosts.n1": HostView()}, ""),
        "overdue, needed": (OVERDUE | NEEDED, "in memory, but the cluster would lose its quorum"),
        "overdue, host just back": (OVERDUE | {"placement.hosts.n1": HostView(since=NOW)}, "may still restart"),
        "overdue, host just failed": (OVERDUE | {"placement.hosts.n1": HostView(ready=False, since=NOW)}, ""),
    }
)
def test_an_intended_outage_does_not_stop_a_member_that_would_lose_data(changes, expected):
    view = view_of(changes)
    objection = stop_objection(view, view.members[0], pause=True)
    assert expected in objection if expected else not objection


CHANGING = {"configuration.changing": True}
SCALED_DOWN = {"sets.1.replicas": 0}
OUTAGE = SCALED_DOWN | NO_LEADER | {"history.leaderless_since": LONG_AGO}


@cases(
    {
        "healthy": ({}, True),
        "needed": (NEEDED, False),
        "no leader": (NO_LEADER, False),
        "membership change": (CHANGING, False),
        "membership change, standby": (CHANGING | {"configuration.members.1.role": Role.STANDBY}, True),
        "stopped, election": (SCALED_DOWN | NO_LEADER, True),
        "outage": (OUTAGE, False),
        "outage, no StatefulSet": (OUTAGE | {"sets": {}}, False),
        "outage, unbound": (OUTAGE | UNBOUND, True),
        "outage, corrupt": (OUTAGE | {"cluster_identity.members.1.replacement_reason": "Corrupt"}, True),
    }
)
def test_a_member_that_the_quorum_may_need_is_stopped_only_if_it_is_displaced(changes, expected):
    view = view_of(changes)
    assert stays_stopped(view, view.members[0], displaced=False) == expected
    assert stays_stopped(view, view.members[0], displaced=True)


@cases(
    {
        "blocks member 2": ({}, {1}),
        "already stopped": (SCALED_DOWN | {"pods.1": None}, {1}),
        "member 2 scheduled": (SCALED_DOWN | {"pods.2.host": "n1"}, set()),
        "host down": ({"placement.hosts.n1.ready": False}, set()),
        "host unknown": ({"placement.hosts": {}}, set()),
        "on another host": ({"pods.1.host": "n4"}, set()),
        "only crashed": (KILLED, set()),
        "responds": ({"nodes.1": NodeView(NodePhase.OPENED, 1, "disk-1")}, set()),
        "pinned": ({"sets.1.pinned_to": "n1"}, set()),
        "no buffer host": ({"sets.1.host": ""}, set()),
        "no StatefulSet": ({"sets.1": None}, set()),
    }
)
def test_a_member_is_displaced_only_from_a_needed_host_on_which_it_cannot_run(changes, expected):
    away = UNRESPONSIVE | {"pods.1.exit_code": EXIT_ABSENT, "sets.1.host": "old"}
    needed = {"pods.2.host": "", "placement.disk_hosts.2": "n1", "placement.hosts.n1": HostView()}
    assert displaced_members(view_of(away | needed | changes)) == expected
