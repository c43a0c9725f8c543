"""The conditions under which a member is due for replacement, and is marked or unmarked (J1 to J7)."""

from datetime import timedelta

from raftkv_operator.api.constants import EXIT_ABSENT, EXIT_CORRUPT
from raftkv_operator.api.log_buffer import LogBuffer
from raftkv_operator.decide.membership import evidence, replacement
from raftkv_operator.observe.admin_types import Integrity, NodePhase, NodeView, Role
from raftkv_operator.observe.host_view import HostView

from tests.support.operator.states import (
    BUFFER_CLAIM,
    IN_MEMORY,
    LONG_AGO,
    NO_LEADER,
    NOW,
    UNBOUND,
    UNRESPONSIVE,
    UNUSED_CLAIM,
    cases,
    outline,
    state,
    view_of,
)

OVERDUE = UNRESPONSIVE | {"history.missing_since.1": LONG_AGO}
JUST_NOW = {"history.missing_since.1": NOW}
A_MINUTE_AGO = {"history.missing_since.1": NOW - timedelta(minutes=1)}
RESPONDS = {"nodes.1": NodeView(NodePhase.OPENED, 1, "disk-1", member_id=11)}
ACTIVE = {"configuration.members.1.recent_active": True}
ABSENT = {"pods.1.exit_code": EXIT_ABSENT}
CORRUPT = {"pods.1.exit_code": EXIT_CORRUPT}
DOWN = HostView(ready=False)
HOST_DOWN = {"placement.hosts.n1": DOWN}
AWAY = ABSENT | {"sets.1.host": "old", "placement.hosts.old": HostView()}
ON_CLAIM = BUFFER_CLAIM | {"sets.1.buffers.current.claim_suffix": "old"}
STUCK = {"pods.1.deletion_deadline": LONG_AGO}
HAS_VOLUME = {"claims.1.volume": "pv", "claims.1.size": "1Gi"}
NO_PATH = HAS_VOLUME | {"pods.1.blocked_reason": 'failed for volume "pv": path "/data" does not exist'}
LOCAL_DISK = {"placement.disk_hosts.1": "n1"}
VACATED = HAS_VOLUME | LOCAL_DISK | {"spec.leave_hosts": {"n1"}}
NAMED = {"spec.replace_members": {11}}


@cases(
    {
        "only down": ({}, None),
        "no pod or StatefulSet": ({"pods": {}, "sets": {}}, None),
        "corrupt": (CORRUPT | JUST_NOW, "corrupt"),
        "corrupt, restarted": (CORRUPT | {"pods.1.running": True}, None),
        "corrupt, responds": (CORRUPT | RESPONDS, None),
        "corrupt, unbound": (CORRUPT | UNBOUND, None),
        "corrupt, removed": (CORRUPT | {"configuration.removed": {11}}, None),
        "deleting claim": (JUST_NOW | {"claims.1.deleting": True}, "claim is being deleted"),
        "deleting unused claim": (UNUSED_CLAIM | {"claims.1.deleting": True}, None),
        "no claim": ({"claims.1": None}, "claim was deleted"),
        "no volume, responds": (JUST_NOW | RESPONDS | {"claims.1.lost": True}, "PersistentVolume was deleted"),
        "other disk": ({"nodes.1": NodeView(NodePhase.WAITING, 1, "other")}, "is missing"),
        "absent": (ABSENT, "is missing"),
        "absent, just now": (ABSENT | JUST_NOW, None),
        "absent, active": (ABSENT | ACTIVE, None),
        "absent, no StatefulSet": (ABSENT | {"sets": {}}, "is missing"),
        "absent, untried buffer": (ABSENT | {"sets.1.buffers.earlier": (LogBuffer(),)}, None),
        "absent, in memory": (ABSENT | IN_MEMORY | JUST_NOW, "in memory was lost"),
        "in memory": (IN_MEMORY, None),
        "away from buffer": (AWAY, None),
        "on buffer's host": (AWAY | {"pods.1.host": "old"}, "is missing"),
        "away, host unknown": (AWAY | {"placement.hosts": {}}, "is missing"),
        "away, host down": (AWAY | {"placement.hosts.old": DOWN}, "is missing"),
        "away, host occupied": (AWAY | {"pods.2.host": "old"}, "is missing"),
        "buffer claim": (ON_CLAIM, None),
        "buffer claim lost": (ON_CLAIM | {"buffer_claims.1.lost": True}, "log buffer was deleted"),
        "host down": (HOST_DOWN, "is not ready, and the member's pod"),
        "host down, a minute": (HOST_DOWN | A_MINUTE_AGO, None),
        "host down, a minute, in memory": (HOST_DOWN | A_MINUTE_AGO | IN_MEMORY, "is not ready"),
        "host down again": (HOST_DOWN | {"placement.hosts.n1.since": NOW}, None),
        "host deleted": (LOCAL_DISK | {"placement.hosts.n1": HostView(exists=False)}, "exists, and the member's disk"),
        "buffer claim's host down": (LOCAL_DISK | HOST_DOWN | {"placement.buffer_hosts.1": "n1"}, "log buffer is on"),
        "must try another host": (STUCK | {"sets.1.host": "old", "placement.hosts.old": DOWN}, None),
        "stuck": (STUCK, "stuck terminating"),
        "stuck, host ready": (STUCK | {"placement.hosts.n1": HostView()}, None),
        "no directory": (NO_PATH | {"claims.1.path_missing": True}, "directory is missing"),
        "no directory, claim not yet kept": (NO_PATH, None),
        "directory back": ({"claims.1.path_missing": True}, None),
        "vacated": (VACATED | JUST_NOW, "leaveHosts"),
        "vacated, responds": (VACATED | RESPONDS, None),
        "vacated, active": (VACATED | ACTIVE, None),
        "named": (NAMED, None),
    }
)
def test_a_member_is_due_only_with_final_or_lasting_evidence(changes, expected):
    view = view_of(OVERDUE | changes)
    cause = evidence.due(view.spec, view.observed, view.members[0])
    assert expected in cause.message if expected else cause is None


FAILING = {"health.integrity.1": Integrity(repeated_damage=True)}
GROWN = {"spec.storage_size": "2Gi"}
DENIED = GROWN | {"claims.1.denied_size": "2Gi"}


@cases(
    {
        "healthy": ({"health.integrity.1": Integrity()}, None),
        "named": (NAMED, "replaceMembers"),
        "failing": (FAILING, "damaged repeatedly"),
        "unbound": (UNBOUND | FAILING | VACATED | {"spec.replace_members": {0}}, None),
        "no claim": ({"claims.1": None}, None),
        "no volume": (VACATED | {"claims.1.volume": ""}, None),
        "no size": (VACATED | {"claims.1.size": ""}, None),
        "only the buffer moves": (
            VACATED | {"placement.buffer_hosts.1": "n1", "placement.destinations.1": {"n4"}},
            None,
        ),
        "other class": ({"spec.storage_class": "fast"}, "requires fast"),
        "same class": ({"spec.storage_class": "fast", "claims.1.storage_class": "fast"}, None),
        "may expand": (GROWN, None),
        "cannot expand": (DENIED, "expanding"),
        "large enough": (DENIED | {"claims.1.size": "3Gi"}, None),
        "cannot lower the request": (DENIED | {"claims.1.size": "3Gi", "claims.1.capacity": "1Gi"}, "lowering"),
    }
)
def test_a_running_member_gets_a_new_disk_only_if_its_disk_is_unsuitable(changes, expected):
    view = view_of(HAS_VOLUME | changes)
    cause = evidence.needs_new_disk(view.spec, view.observed, view.members[0])
    assert expected in cause.message if expected else cause is None


FAILED_CALLS = {"history.leaderless_since": NOW}
MISSED_LEADER = FAILED_CALLS | {"configuration.term": 2}


@cases(
    {
        "uninterrupted": ({}, {1: LONG_AGO}),
        "new cause": ({"history.missing_since": {}}, {1: NOW}),
        "no identity": ({"cluster_identity": None}, {1: LONG_AGO}),
        "only terminating": ({"pods.1.exit_code": None, "pods.1.deletion_deadline": NOW}, {}),
        "no StatefulSet": ({"sets": {}}, {1: LONG_AGO}),
        "paused": ({"spec.paused": True}, {}),
        "hibernated": ({"spec.replicas": 0}, {}),
        "stopped": ({"sets.1.replicas": 0}, {}),
        "halted": ({"sets.1.halted": "Mismatch"}, {}),
        "no leader": (NO_LEADER, {1: LONG_AGO}),
        "no leader, new cause": (NO_LEADER | {"history.missing_since": {}}, {}),
        "after an election": (MISSED_LEADER | {"history.leader_seen_at": NOW}, {1: LONG_AGO}),
        "after an outage": (MISSED_LEADER | {"history.leader_seen_at": LONG_AGO}, {1: NOW}),
        "leader never seen": (MISSED_LEADER, {1: NOW}),
        "slow operator": (FAILED_CALLS | {"history.leader_seen_at": LONG_AGO}, {1: LONG_AGO}),
        "unobserved term": ({"configuration.term": 2}, {1: NOW}),
    }
)
def test_an_interruption_restarts_the_grace_period(changes, expected):
    assert evidence.track_missing_since(*state(OVERDUE | ABSENT | {"history.recorded_term": 1} | changes)) == expected


OTHER_MARKED = {"cluster_identity.members.2.replacement_reason": "Corrupt"}
UNSCHEDULABLE = ABSENT | {"pods.2.host": "", "pods.2.blocked_reason": "no free host"}
BLOCKING = UNSCHEDULABLE | {"configuration.members.2": None}
NO_HOST_PATH = {
    "pods.1.blocked_reason": 'failed for volume "ring": path "/pmem" does not exist',
    "claims.1.used_buffers.buffers": (LogBuffer(),),
    "claims.1.used_buffers.host": "n1",
}


@cases(
    {
        "only down": ({}, None),
        "corrupt": (CORRUPT, "replacing demo-1"),
        "active": (CORRUPT | ACTIVE, None),
        "no leader": (CORRUPT | NO_LEADER | {"nodes.4.voters": {14}, "claims.*.configuration": None}, None),
        "needed for the quorum": (CORRUPT | {"pods.2.deleting": True}, None),
        "second voter": (CORRUPT | OTHER_MARKED, None),
        "standby after voter": (CORRUPT | OTHER_MARKED | {"configuration.members.1.role": Role.STANDBY}, "replacing"),
        "voter after standby": (CORRUPT | OTHER_MARKED | {"configuration.members.2.role": Role.STANDBY}, "replacing"),
        "blocks its successor": (BLOCKING, "stopping demo-1"),
        "blocks a ready host": (BLOCKING | {"placement.hosts.n1": HostView()}, "stopping demo-1"),
        "host down": (BLOCKING | HOST_DOWN, None),
        "host vacated": (BLOCKING | {"spec.leave_hosts": {"n1"}}, None),
        "host lacks the path": (BLOCKING | NO_HOST_PATH, None),
        "no pod": (BLOCKING | {"pods.1": None, "claims.1": None}, None),
        "no host": (BLOCKING | {"pods.1.host": ""}, None),
        "terminating": (BLOCKING | {"pods.1.deleting": True}, None),
        "old member unschedulable": (UNSCHEDULABLE, None),
        "successor without pod": (BLOCKING | {"pods.2": None}, None),
        "successor pending": (BLOCKING | {"pods.2.blocked_reason": ""}, None),
        "successor scheduled": (BLOCKING | {"pods.2.host": "n2"}, None),
    }
)
def test_a_member_is_marked_only_if_it_must_stop_and_the_quorum_remains(changes, expected):
    action = replacement.mark(view_of(OVERDUE | changes, members=4))
    assert expected in action.describe() if expected else action is None


GONE = {"cluster_identity.members.1.replacement_reason": "Gone"}


@cases(
    {
        "still stopped": ({}, ""),
        "active": (ACTIVE, "PardonMember"),
        "responds": (RESPONDS, "PardonMember"),
        "corrupt": (RESPONDS | {"cluster_identity.members.1.replacement_reason": "Corrupt"}, ""),
        "election": (NO_LEADER, ""),
        "quorum lost": (NO_LEADER | {"history.leaderless_since": LONG_AGO}, "PardonMember"),
        "host down": (GONE | HOST_DOWN, ""),
        "host back": (GONE, "PardonMember"),
    }
)
def test_a_member_is_unmarked_if_it_may_run_again_and_its_loss_is_not_final(changes, expected):
    marked = UNRESPONSIVE | {"cluster_identity.members.1.replacement_reason": "Absent"}
    assert outline(replacement.unmark(view_of(marked | changes))) == expected
