"""The safety check before any member is stopped (J7, J8, J16), and the choice of members that free a host (J5).

The check applies to every kind of stop (restart, halt, replacement or hibernation), regardless of earlier decisions. A
stop must not remove a vote that the quorum needs, and must not cause a disk to be deleted with its pod.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.evidence import ELECTION_GRACE_PERIOD, disk_being_deleted
from raftkv_operator.observe.object_views import PodView

RESTART_TIMEOUT: Final = timedelta(minutes=3)
"""A member that has been unready for longer, plus its ``load_allowance``, is no longer assumed to be restarting."""
_WITHOUT_UNDRAINED_ENTRIES: Final = (None, 0, *range(constants.EXIT_ABSENT, constants.EXIT_DURABILITY + 1))
"""No exit, a clean exit, and the exit codes which show that the member cannot use its log in this pod.

64 and 73 prove nothing. A mounted file can become invalid between a crash and the restart, and a running member exits
with 73, without a drain, when it receives a configuration of a newer release.
"""


def stop_objection(view: ClusterView, member: MemberView, *, pause: bool = False) -> str:
    """Returns the reason why a member must not be stopped now, as a clause. Empty if it may be stopped.

    ``pause`` skips the quorum check. It is set if the outage is intended (hibernation or a user's request), or if the
    member is down and is restarted immediately. The disk check always applies, and so does the quorum check for a
    member that would lose its log buffer.
    """
    if disk_being_deleted(member):
        return "its claim is being deleted, so stopping its pod would delete its disk"
    if member.number in view.observed.health.restart_risks:
        return "it could not start again"
    if holds_volatile_entries(view, member):
        may_recover = not restart_is_overdue(view, member)
        why = "its container may still restart" if may_recover else quorum_objection(view, member)
        return why and f"it crashed, and deleting its pod would delete its log buffer in memory, but {why}"
    return "" if pause else quorum_objection(view, member)


def restart_is_overdue(view: ClusterView, member: MemberView) -> bool:
    """Returns whether a member has been unready for longer than a restart takes, including loading its database.

    A host that has become ready again restarts the timer.
    """
    observed, host = view.observed, view.observed.placement.hosts.get(_host(member))
    elapsed = observed.unready_for(member.number)
    if host is not None and host.usable and host.since is not None:
        elapsed = min(elapsed, observed.now - host.since)
    return elapsed > RESTART_TIMEOUT + observed.load_allowance(member.number)


def is_returning(view: ClusterView, member: MemberView) -> bool:
    """Returns whether a voter is unready, and its kubelet can be expected to bring it back in its current pod (J14).

    A pod on a host that is not ready counts, because its deletion would take effect only when the host returns.
    """
    pod, observed = member.pod, view.observed
    if pod is None or not pod.host or pod.ready or pod.deleting or not view.may_vote(member):
        return False
    if pod.host in observed.placement.hosts and not observed.placement.hosts[pod.host].usable:
        return True
    # After a reboot, a kubelet briefly reports errors for a pod that has run before, until it has synced its caches.
    blocked = bool(observed.blocked_reason(member.number)) and not pod.has_exited
    if member.node is None and (pod.has_failed or blocked):
        return False
    is_new = pod.created is not None and observed.now - pod.created < RESTART_TIMEOUT
    return is_new or not restart_is_overdue(view, member)


def holds_volatile_entries(view: ClusterView, member: MemberView) -> bool:
    """Returns whether a member has crashed and may have left entries in a log buffer that is deleted with its pod.

    No process is running that could drain the buffer (J13).
    """
    pod = member.pod
    if pod is None or not pod.log_buffer.volatile or member.node is not None or not member.entry.bound:
        return False
    return view.cluster_identity.phase == "Opened" and pod.exit_code not in _WITHOUT_UNDRAINED_ENTRIES


def crashed_pod_remedy(view: ClusterView, pod: PodView) -> Remedy:
    """Returns the remedy that keeps the log buffer of a member that ``holds_volatile_entries``."""
    target = (pod.name, "--namespace", view.observed.namespace)
    keep = "To keep the buffer (docs/troubleshoot.md has the last resort)"
    if pod.oom_killed:
        command = ("kubectl", "edit", "pod", *target, "--subresource", "resize")
        return Remedy("FixCrash", f"{keep}, raise the pod's memory limit in place", command)
    return Remedy("FixCrash", f"{keep}, fix the cause of the crash", ("kubectl", "logs", *target, "--previous"))


def quorum_objection(view: ClusterView, member: MemberView) -> str:
    """Returns why the quorum may need a member, as a clause. Empty if it does not (J7)."""
    if not view.may_vote(member):
        return ""
    conf = view.configuration
    if conf is None:
        return "it may be a voter, and no leader can confirm that a quorum remains without it"
    if conf.changing:
        return "a membership change is in progress"
    remaining = view.observed.lasting_voters - {member.number}
    return "the cluster would lose its quorum" if len(remaining) < conf.quorum else ""


def stays_stopped(view: ClusterView, member: MemberView, *, displaced: bool) -> bool:
    """Returns whether a member that should be stopped is to have no pod now.

    A running member is stopped only if ``stop_objection`` allows it. A stopped member is started again if the quorum is
    lost and it may be a voter, unless its loss is final (J4) or it was stopped to free another member's host
    (``displaced``).
    """
    if member.set is not None and member.set.replicas:
        return not stop_objection(view, member, pause=displaced)
    return displaced or member.entry.final or not (view.leaderless and view.may_vote(member))


def displaced_members(view: ClusterView) -> frozenset[int]:
    """Returns the numbers of members that cannot run on their current host and keep another member off it.

    The other member needs that host because its disk or log buffer is there. A member whose host is lost tries other
    hosts (see ``workloads``). If it reports a missing log buffer on such a host, it only blocks the member that belongs
    there. Stopping it does not affect the quorum, with or without a leader.
    """
    wanted = {_required_host(view, m) for m in view.present if _needs_host(m)}
    usable = {
        host for host in wanted if host in view.observed.placement.hosts and view.observed.placement.hosts[host].usable
    }
    found = set()
    for member in view.present:
        workload, pod = member.set, member.pod
        if workload is None or not workload.host or workload.pinned_to or member.node is not None:
            continue
        blocking = pod is not None and pod.exit_code == constants.EXIT_ABSENT and pod.host in usable
        if blocking or (usable and not workload.replicas):
            found.add(member.number)
    return frozenset(found)


def yielding_hosts(view: ClusterView) -> frozenset[int]:
    """Returns the numbers of non-voting members that must stay stopped, so that other members can have their hosts.

    While there is no leader, non-voting members yield their hosts to voters that need one. A voter may need the host of
    its disk or log buffer, or any host if it could not be scheduled. The stopped members are started again when a
    leader responds. Removing them would also require a leader (M10).

    A member without an identity also stays stopped while the cluster wakes. It could take the host of a member that is
    being awaited, and no member joins or leaves until that member is awake (M17).
    """
    new = frozenset(m.number for m in view.present if view.cluster_identity.hibernated and not m.entry.bound)
    new |= _after_rolling_restart(view)
    return new | _yielding_to_voters(view) if view.leaderless else new


def _after_rolling_restart(view: ClusterView) -> frozenset[int]:
    """Returns the unschedulable new members to hold back while ``antiAffinity`` changes to ``Preferred``.

    The other members are restarting from ``Required``. The new members' pods would all be scheduled on the first host
    that admits them, and a node-local volume would keep them there. They are held back only while that rolling restart
    can finish without them.
    """
    if view.spec.anti_affinity == "Required" or view.due_for_replacement or len(view.unmarked) < len(view.present):
        return frozenset()
    old = [m for m in view.unmarked if m.entry.bound]
    if sum(map(view.may_vote, old)) < 2 or any(restart_is_overdue(view, m) for m in old):
        return frozenset()
    new = [m for m in view.unmarked if not m.entry.bound and m.set is not None]
    if any(m.pod is not None and m.pod.host and m.pod.requires_own_host for m in old):
        return _stopped(new) | {m.number for m in new if m.unschedulable}
    # The scheduler can only spread the new members once the last restarted one is back on its host.
    return frozenset() if all(map(_host, old)) else _stopped(new)


def _stopped(members: list[MemberView]) -> frozenset[int]:
    return frozenset(m.number for m in members if m.set is not None and not m.set.replicas)


def _yielding_to_voters(view: ClusterView) -> frozenset[int]:
    non_voters = [m for m in view.present if m.set is not None and not view.may_vote(m)]
    waiting = [m for m in view.present if view.may_vote(m) and _needs_host(m) and _is_late(view, m)]
    stopped = _stopped(non_voters)
    if not waiting:
        return stopped
    found = stopped | {m.number for m in non_voters if not _host(m)}
    places = [_required_host(view, m) for m in waiting]
    found |= {m.number for m in non_voters if _host(m) in places}
    # A voter that can run on any host needs only one host to be freed.
    others = sorted((m.number for m in non_voters if m.number not in found), reverse=True)
    return found | set(others[: max(0, places.count("") - len(stopped))])


def _needs_host(member: MemberView) -> bool:
    return member.claim is not None and not member.entry.replacement_reason and not _host(member)


def _is_late(view: ClusterView, member: MemberView) -> bool:
    return view.observed.unready_for(member.number) > ELECTION_GRACE_PERIOD


def _host(member: MemberView) -> str:
    return member.pod.host if member.pod is not None else ""


def _required_host(view: ClusterView, member: MemberView) -> str:
    """Returns the only host on which a member can run. Empty if it can run on any host."""
    pinned = member.set.pinned_to if member.set is not None else ""
    return view.observed.placement.disk_hosts.get(member.number) or pinned
