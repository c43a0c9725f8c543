"""Builds a cluster's ``status`` as a pure function of the spec, the observed state and the decision.

``Ready``, ``Reconciling`` and ``Stalled`` follow the conventions of kstatus, which Helm and Flux use. The object is
*current* only if ``observedGeneration`` equals its generation, ``Ready`` is True, and neither of the other two is True.

Values that change continuously (indexes, sizes, latencies) are metrics and are not in the status, so a reconciled
cluster causes no status writes. A replica cluster is the exception, because it reports its replication progress.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import (
    ClusterStatus,
    ConditionStatus,
    CurrentOperationStatus,
    MemberStatus,
)
from raftkv_operator.api.log_buffer import DURABILITY_LEVELS
from raftkv_operator.api.remedy import with_remedy
from raftkv_operator.api.types import ClusterSpec, Object, hex_id
from raftkv_operator.api.wording import sentence
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.status import replication, tls, upgrade
from raftkv_operator.status.alarms import REASON_CORRUPT, Alarm, active_alarm
from raftkv_operator.status.condition import Condition, Truth, find_condition
from raftkv_operator.status.confirmations import confirmations
from raftkv_operator.status.credentials import secret_list
from raftkv_operator.status.events import RECONCILE_ERROR
from raftkv_operator.status.incidents import Incident, diagnose, quorum_needs
from raftkv_operator.status.member_problems import STARTUP_FAILURES
from raftkv_operator.status.members import member_list
from raftkv_operator.status.message import describe_state, full_message
from raftkv_operator.status.next_step import NextStep, next_step
from raftkv_operator.status.notices import notices
from raftkv_operator.status.phase import phase
from raftkv_operator.status.planned import REASON_PLANNED, is_planned
from raftkv_operator.status.quorum_loss import find_outage
from raftkv_operator.status.quotas import quota_conditions
from raftkv_operator.status.remarks import ignored_restore
from raftkv_operator.status.report import Report
from raftkv_operator.status.spread import voters_spread
from raftkv_operator.status.summary import DecisionSummary


def build_report(spec: ClusterSpec | None, observed: Observed, summary: DecisionSummary, old: ClusterStatus) -> Report:
    """Returns the whole status except ``identity``, which is state and not a report.

    Transition times are carried over from the ``old`` status. ``spec`` is None if it could not be parsed.
    """
    hibernated = spec is not None and spec.hibernates
    quorum = "Unknown" if hibernated else quorum_state(observed, old)
    members = member_list(observed, old, hibernated)
    ready_count = sum(1 for m in members if m["ready"])
    updated = upgrade.updated(spec, observed, old)
    alarm = active_alarm(observed)
    summary = _with_alarm(summary, alarm, all_respond=len(observed.nodes) == len(members))
    incidents = diagnose(spec, observed)
    outage = find_outage(spec, observed, members, old) if not hibernated else None
    step = next_step(spec, observed, summary, incidents, outage)
    summary = _with_step(summary, step, alarm, incidents)
    cause = describe_state(spec, observed, summary, quorum, members, upgrade.progress(updated))
    if alarm is not None and alarm.cause != summary.text:
        cause = f"{alarm.cause}. {cause}"
    if step.cause not in ("", summary.text):
        cause = f"{cause.removesuffix('.')}. {sentence(step.cause)}"
    text = with_remedy(cause, summary.remedy)
    secrets = secret_list(spec, observed, old)
    current_notices = notices(spec, observed, secrets)
    message = full_message(cause, summary, current_notices)
    current_phase = phase(spec, observed, summary, quorum, old)
    conditions = [
        *_conditions(spec, observed, summary, quorum, text, _degraded(observed, members, current_phase, incidents)),
        voters_spread(observed, old),
        updated,
        upgrade.final(spec, observed, old),
        *tls.condition(observed),
        *quota_conditions(spec, observed, old),
        *current_notices,
        *confirmations(spec, observed, current_notices, old, reconciled=summary.rest and not summary.errors),
    ]
    status: ClusterStatus = {
        "observedGeneration": observed.resource.generation,
        "phase": current_phase,
        "message": message.text,
        "remedy": message.remedy.to_status() if message.remedy is not None else None,
        "dispute": observed.health.dispute or None,
        "secrets": secrets,
        "replicas": len(members),
        "readyReplicas": ready_count,
        "selector": f"{constants.LABEL_MANAGED_BY}={constants.MANAGED_BY},{constants.LABEL_CLUSTER}={observed.name}",
        "quorum": quorum,
        "members": members,
        "conditions": [_with_transition_time(c, observed, old) for c in conditions],
    }
    status |= _known_facts(observed, members)
    status["follow"] = replication.report(spec, observed, old)
    status["tls"] = tls.report(spec, observed)
    status["recovery"] = outage.report if outage is not None else None
    status["currentOperation"] = _operation(observed, summary, old)
    has_remarks = summary.rest and not (summary.errors or hibernated) and observed.resource.deleting_since is None
    restore_ignored = has_remarks and bool(ignored_restore(spec, observed))
    return Report(status, tuple(current_notices), upgrade.progress(updated), restore_ignored)


def _with_alarm(summary: DecisionSummary, alarm: Alarm | None, *, all_respond: bool) -> DecisionSummary:
    """Returns the summary of the alarm instead, if the operator has nothing else to wait for."""
    # A CORRUPT alarm makes every pod unready, so waits for readiness last until the alarm is cleared.
    awaits_readiness = summary.kind in ("Starting", "Restart") and all_respond
    if alarm is not None and (summary.rest or (alarm.reason == REASON_CORRUPT and awaits_readiness)):
        return replace(
            summary, kind=alarm.reason, text=alarm.cause, remedy=alarm.remedy, stalled=alarm.needs_action, rest=False
        )
    return summary


def _with_step(
    summary: DecisionSummary, step: NextStep, alarm: Alarm | None, incidents: Sequence[Incident]
) -> DecisionSummary:
    """Returns the summary with the chosen remedy. A cluster with an incident does not count as reconciled."""
    if step.stall_reason:
        summary = DecisionSummary(step.stall_reason, step.cause, stalled=True, errors=summary.errors)
    elif incidents and summary.rest:
        summary = DecisionSummary("Recovery", step.cause, errors=summary.errors)
    return replace(summary, remedy=step.remedy or (alarm.remedy if alarm is not None else None))


def _known_facts(observed: Observed, members: Sequence[MemberStatus]) -> ClusterStatus:
    """Returns the leader, and those fields that are known now. An omitted field keeps its stored value."""
    status, conf = ClusterStatus(), observed.configuration
    if observed.cluster_identity is not None:
        status["clusterID"] = hex_id(observed.cluster_identity.cluster_id)
    if conf is not None:
        status["votingMembers"] = len(conf.voters)
        status["term"] = conf.term
        status["featureLevel"] = conf.feature_level
    if observed.oldest_version:
        status["oldestVersion"] = observed.oldest_version
    leader = hex_id(conf.leader_id) if conf is not None else None
    status["leader"] = next((m["name"] for m in members if leader and m.get("id") == leader), "")
    levels = [n.durability for n in observed.nodes.values() if n.durability in DURABILITY_LEVELS]
    if levels:
        status["durability"] = min(levels, key=DURABILITY_LEVELS.index)
    versions = sorted({n.version for n in observed.nodes.values() if n.version})
    if versions:
        status["version"] = ", ".join(versions)
    return status


def unobserved_status(observed: Observed, error: str, old: ClusterStatus) -> ClusterStatus:
    """Returns the status for a cluster that could not be observed.

    The message and ``Ready`` report the error. All other conditions keep their previous values.
    """
    text = sentence(error)
    ready = _with_transition_time(Condition("Ready", "False", RECONCILE_ERROR, text), observed, old)
    return {
        "message": text,
        "remedy": None,
        "conditions": [ready, *(c for c in old.get("conditions", ()) if c["type"] != "Ready")],
    }


def changes(status: Mapping[str, object], old: Mapping[str, object]) -> Object:
    """Returns the merge patch from the old status to the new one. It is empty if no write is needed."""
    return {key: _replacing(value, old.get(key)) for key, value in status.items() if old.get(key) != value}


def _replacing(value: Any, old: Any) -> Any:
    """Returns the merge patch value that replaces ``old`` with ``value``.

    A merge patch keeps the fields of an object that it does not mention, so removed fields are set to None.
    """
    if not isinstance(value, Mapping) or not isinstance(old, Mapping):
        return value
    return {**dict.fromkeys(old.keys() - value.keys()), **value}


def quorum_state(observed: Observed, old: ClusterStatus) -> str:
    """Returns the value of ``status.quorum``.

    The value is ``Safe`` (one more voter may fail), ``Critical`` (no voter may fail), ``Lost`` (no quorum) or
    ``Unknown``.
    """
    conf = observed.configuration
    if conf is not None and conf.voters:
        spare = observed.quorum_margin
        if spare > 0 and quorum_needs(observed, observed.irreplaceable_pods):
            return "Critical"
        return "Lost" if spare < 0 else "Critical" if spare == 0 else "Safe"
    if observed.cluster_identity is None or observed.cluster_identity.phase != "Opened" or observed.token_rejected:
        return "Unknown"
    voters = [m for m in old.get("members", ()) if m.get("role") in ("Leader", "Voter")]
    reachable = {hex_id(n.member_id) for n in observed.nodes.values() if n.phase is NodePhase.OPENED}
    alive = sum(1 for m in voters if m.get("id") in reachable or m.get("number") in observed.health.rejecting_token)
    return "Lost" if voters and alive < len(voters) // 2 + 1 else "Unknown"


def _operation(observed: Observed, summary: DecisionSummary, old: ClusterStatus) -> CurrentOperationStatus | None:
    if summary.rest or summary.stalled or not summary.kind:
        return None
    before = old.get("currentOperation") or {}
    same = (before.get("type"), before.get("member", "")) == (summary.kind, summary.member)
    started = before.get("startedAt") if same else None
    found = CurrentOperationStatus(
        type=summary.kind, description=summary.text, startedAt=started or format_time(observed.now)
    )
    return {**found, "member": summary.member} if summary.member else found


def _conditions(
    spec: ClusterSpec | None, observed: Observed, summary: DecisionSummary, quorum: str, text: str, degraded: Condition
) -> Iterable[Condition]:
    hibernated = spec is not None and spec.hibernates and not observed.irreplaceable_pods
    yield (
        Condition("Ready", "True", "AsWished", text)
        if summary.rest and not summary.errors and observed.resource.deleting_since is None
        else Condition("Ready", "False", RECONCILE_ERROR if summary.errors else summary.kind or "Unknown", text)
    )
    yield (
        Condition("Reconciling", "True", summary.kind or RECONCILE_ERROR, text)
        if summary.reconciling or (summary.errors and not summary.stalled)
        else Condition("Reconciling", "False", "Stalled" if summary.stalled else "AsWished", "")
    )
    yield (
        Condition("Stalled", "True", summary.kind, with_remedy(sentence(summary.text), summary.remedy))
        if summary.stalled
        else Condition("Stalled", "False", "", "")
    )
    if hibernated:
        yield Condition("Available", "False", "Hibernated", "spec.replicas is 0, so all members are stopped")
        yield Condition("Degraded", "False", "Hibernated", "")
    else:
        yield _available(observed, quorum)
        yield degraded
    quorum_safe: Truth = "True" if quorum == "Safe" else "Unknown" if quorum == "Unknown" else "False"
    yield Condition("QuorumSafe", quorum_safe, f"Quorum{quorum}", _quorum_text(observed))
    yield _log_buffer(spec, observed)


def _available(observed: Observed, quorum: str) -> Condition:
    conf = observed.configuration
    if conf is not None and replication.loading(observed):
        return Condition(
            "Available", "False", "Loading", "Members do not serve clients until the source's snapshot is loaded"
        )
    alarm = active_alarm(observed)
    if conf is not None and alarm is not None and alarm.reason == REASON_CORRUPT:
        return Condition("Available", "False", alarm.reason, alarm.message)
    if conf is not None and conf.settings.opened:
        return Condition("Available", "True", "LinearizableRead", "A linearizable read succeeds")
    if observed.cluster_identity is None or observed.cluster_identity.phase != "Opened" or conf is not None:
        return Condition(
            "Available", "False", "NotOpened", "The cluster is bootstrapping and does not accept clients yet"
        )
    if observed.token_rejected:
        text = "Members are ready, but the operator cannot query them until they load the current admin token"
        return Condition("Available", "Unknown", constants.REASON_TOKEN, text)
    if quorum == "Lost":
        return Condition("Available", "False", constants.REASON_QUORUM_LOST, "A majority of the voters is unreachable")
    return Condition("Available", "False", constants.REASON_NO_LEADER, "No leader responded to a linearizable read")


def _degraded(
    observed: Observed, members: list[MemberStatus], current_phase: str, incidents: Sequence[Incident]
) -> Condition:
    if observed.cluster_identity is None or observed.cluster_identity.phase != "Opened":
        return Condition("Degraded", "False", "NotOpened", "")
    if replication.loading(observed):
        return Condition("Degraded", "False", "Loading", "")
    unready = [f"{m['name']} ({m['message']})" if "message" in m else m["name"] for m in members if not m["ready"]]
    alarm = active_alarm(observed)
    if alarm is not None:
        return Condition("Degraded", "True", alarm.reason, alarm.message)
    if incidents:
        return Condition("Degraded", "True", incidents[0].reason, sentence(incidents[0].cause))
    if unready:
        planned = all(is_planned(observed, current_phase, m) for m in members if not m["ready"])
        reason = REASON_PLANNED if planned else "MembersNotReady"
        return Condition("Degraded", "True", reason, f"Not ready: {', '.join(unready)}")
    return Condition("Degraded", "False", "MembersReady", "")


def _quorum_text(observed: Observed) -> str:
    conf = observed.configuration
    if conf is None:
        return ""
    text = f"{conf.live_voters} of {len(conf.voters)} voters are reachable, and a quorum requires {conf.quorum}"
    if len(conf.voters) == 1:
        text = "The only voter is reachable"
    if fragile := observed.irreplaceable_pods & observed.lasting_voters:
        text += f". Voters that would not survive a restart: {len(fragile)}"
    terminating = conf.live_voters - len(observed.lasting_voters)
    return f"{text}. Terminating voters: {terminating}" if terminating else text


def _log_buffer(spec: ClusterSpec | None, observed: Observed) -> Condition:
    for number, workload in sorted(observed.sets.items()):
        reason, _, text = workload.halted.partition(": ")
        if workload.halted and any(reason == known for known, _ in STARTUP_FAILURES.values()):
            return Condition("LogBufferReady", "False", reason, f"{observed.name}-{number}: {text}")
    for number, pod in sorted(observed.pods.items()):
        code = observed.last_exit(pod)
        if code in STARTUP_FAILURES:
            reason, text = STARTUP_FAILURES[code]
            return Condition("LogBufferReady", "False", reason, f"{observed.name}-{number}: {pod.exit_message or text}")
    known = {n: v for n, v in sorted(observed.nodes.items()) if v.durability}
    if spec is None or not known:
        return Condition("LogBufferReady", "Unknown", "NotObserved", "No member has reported its durability level yet")
    weakest = min((v.durability for v in known.values()), key=_rank)
    media = ", ".join(sorted({v.medium for v in known.values() if v.medium}))
    return Condition("LogBufferReady", "True", "Durable", f"Durability level: {weakest} (storage medium: {media})")


def _rank(level: str) -> int:
    return DURABILITY_LEVELS.index(level) if level in DURABILITY_LEVELS else -1


def _with_transition_time(condition: Condition, observed: Observed, old: ClusterStatus) -> ConditionStatus:
    before = find_condition(old, condition.type)
    if condition.type == "Available" and before.get("reason") == REASON_CORRUPT != condition.reason:
        old = {}  # the time without a leader is counted from this transition
    return condition.entry(old, observed.resource.generation, observed.now)
