"""Renders a cluster's ``status`` as a pure function of the spec, the observed state and the diagnosis.

``Ready``, ``Reconciling`` and ``Stalled`` follow the conventions of kstatus, which Helm and Flux use. The object is
*current* only if ``observedGeneration`` equals its generation, ``Ready`` is True, and neither of the other two is True.

Values that change continuously (indexes, sizes, latencies) are metrics and are not in the status, so a reconciled
cluster causes no status writes. A replica cluster is the exception, because it reports its replication progress.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from raftkv_operator.api import constants
from raftkv_operator.api.conditions import find_condition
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
from raftkv_operator.diagnose.alarms import UNREADY_REASONS
from raftkv_operator.diagnose.diagnosis import Diagnosis
from raftkv_operator.diagnose.finding import DEGRADED, UNOBSERVED, Finding
from raftkv_operator.diagnose.members import STARTUP_FAILURES
from raftkv_operator.diagnose.observations import REASON_UNREACHABLE
from raftkv_operator.diagnose.stalled_disks import REASON_DISK_STALLED, blocking_stall
from raftkv_operator.diagnose.summary import DecisionSummary
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.status import access, replication, tls, upgrade
from raftkv_operator.status.condition import Condition, Truth
from raftkv_operator.status.confirmations import confirmations
from raftkv_operator.status.events import RECONCILE_ERROR
from raftkv_operator.status.members import member_list
from raftkv_operator.status.message import describe_cause, full_message
from raftkv_operator.status.phase import phase
from raftkv_operator.status.planned import REASON_PLANNED, is_planned
from raftkv_operator.status.quotas import quota_conditions
from raftkv_operator.status.report import Report
from raftkv_operator.status.spread import voters_spread

_NO_READY_MEMBERS: Final = "NoReadyMembers"
_UNAVAILABLE_WITH_LEADER: Final = (*UNREADY_REASONS, REASON_DISK_STALLED, _NO_READY_MEMBERS)


def build_report(spec: ClusterSpec | None, observed: Observed, diagnosis: Diagnosis, old: ClusterStatus) -> Report:
    """Returns the whole status except ``identity``, which is state and not a report.

    Transition times are carried over from the ``old`` status. ``spec`` is None if it could not be parsed.
    """
    hibernated = spec is not None and spec.hibernates
    summary, quorum, remedy = diagnosis.summary, diagnosis.quorum, diagnosis.step.remedy
    members = member_list(observed, diagnosis.members, old)
    updated = upgrade.updated(spec, observed, old)
    cause = describe_cause(spec, observed, diagnosis, upgrade.progress(updated))
    text = with_remedy(cause, summary.remedy)
    current_notices = list(_notice_conditions(diagnosis))
    current_phase = phase(spec, observed, summary, quorum, old)
    conditions = [
        *_conditions(spec, observed, diagnosis, text, _degraded(observed, diagnosis, current_phase)),
        voters_spread(observed, old),
        updated,
        upgrade.final(spec, observed, old),
        *tls.condition(spec, observed),
        *quota_conditions(spec, observed, old),
        *current_notices,
        *confirmations(spec, observed, current_notices, old, reconciled=summary.rest and not summary.errors),
    ]
    status: ClusterStatus = {
        "observedGeneration": observed.resource.generation,
        "phase": current_phase,
        "message": full_message(cause, diagnosis),
        "remedy": remedy.to_status() if remedy is not None else None,
        "blockedSince": format_time(diagnosis.blocked_since) if diagnosis.blocked_since is not None else None,
        "dispute": observed.health.dispute or None,
        "secrets": diagnosis.secrets,
        "replicas": len(members),
        "readyReplicas": sum(1 for m in members if m["ready"]),
        "selector": f"{constants.LABEL_MANAGED_BY}={constants.MANAGED_BY},{constants.LABEL_CLUSTER}={observed.name}",
        "quorum": quorum,
        "members": members,
        "conditions": [_with_transition_time(c, observed, old) for c in conditions],
    }
    status |= _known_facts(observed, members)
    status["follow"] = replication.report(spec, observed, old)
    status["tls"] = tls.report(spec, observed)
    status |= access.report(spec, observed, old)
    status["recovery"] = diagnosis.recovery
    status["currentOperation"] = _operation(observed, summary, old)
    has_remarks = summary.rest and not (summary.errors or hibernated) and observed.resource.deleting_since is None
    restore_ignored = has_remarks and any(finding.reason == "BootstrapIgnored" for finding in diagnosis.findings)
    return Report(status, tuple(current_notices), upgrade.progress(updated), restore_ignored, summary.errors)


def _notice_conditions(diagnosis: Diagnosis) -> Iterable[Condition]:
    """Yields a False condition for each type that has findings. The others are absent, or confirmed as True."""
    for kind in dict.fromkeys(notice.condition for notice in diagnosis.notices):
        found = diagnosis.of(kind)
        yield Condition.listing(kind, found[0].reason, [finding.text for finding in found])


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


def unobserved_status(observed: Observed, failure: Finding, since: datetime, old: ClusterStatus) -> ClusterStatus:
    """Returns the status for a cluster that could not be observed, and has been blocked ``since`` that time.

    A cluster that was available now has an unknown quorum (J20). A known outage stays reported, and so do all other
    conditions.
    """
    status: ClusterStatus = {
        "message": failure.text,
        "remedy": failure.remedy.to_status() if failure.remedy is not None else None,
        "blockedSince": format_time(since),
    }
    changed = [Condition("Ready", "False", RECONCILE_ERROR, failure.text)]
    if find_condition(old, "Available").get("status") in ("True", "Unknown"):
        status["quorum"] = "Unknown"
        changed.append(Condition("Available", "Unknown", RECONCILE_ERROR, failure.evidence))
        changed.append(Condition("QuorumSafe", "Unknown", "QuorumUnknown", ""))
    if failure.stalls:
        status |= {"phase": "Stalled", "currentOperation": None}
        changed.append(Condition("Reconciling", "False", "Stalled", ""))
        changed.append(Condition("Stalled", "True", failure.reason, failure.text))
    entries = [*old.get("conditions", ()), *(_with_transition_time(item, observed, old) for item in changed)]
    status["conditions"] = list({entry["type"]: entry for entry in entries}.values())
    return status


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
    spec: ClusterSpec | None, observed: Observed, diagnosis: Diagnosis, text: str, degraded: Condition
) -> Iterable[Condition]:
    summary, quorum = diagnosis.summary, diagnosis.quorum
    identity = observed.cluster_identity
    keeps_running = observed.irreplaceable_pods or (identity is not None and not identity.hibernated and observed.nodes)
    hibernated = spec is not None and spec.hibernates and not keeps_running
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
        yield _available(observed, diagnosis)
        yield degraded
    quorum_safe: Truth = "True" if quorum == "Safe" else "Unknown" if quorum == "Unknown" else "False"
    yield Condition("QuorumSafe", quorum_safe, f"Quorum{quorum}", _quorum_text(observed))
    yield _log_buffer(spec, observed)


def _available(observed: Observed, diagnosis: Diagnosis) -> Condition:
    conf, alarm = observed.configuration, diagnosis.alarm
    if conf is not None and replication.loading(observed):
        return Condition(
            "Available", "False", "Loading", "Members do not serve clients until the source's snapshot is loaded"
        )
    if conf is not None and alarm is not None and alarm.reason in UNREADY_REASONS:
        return Condition("Available", "False", alarm.reason, alarm.text)
    if conf is not None and conf.settings.opened:
        return _available_with_leader(observed, diagnosis.members)
    if observed.cluster_identity is None or observed.cluster_identity.phase != "Opened" or conf is not None:
        return Condition(
            "Available", "False", "NotOpened", "The cluster is bootstrapping and does not accept clients yet"
        )
    if observed.token_rejected:
        text = "Members are ready, but the operator cannot query them until they load the current admin token"
        return Condition("Available", "Unknown", constants.REASON_TOKEN, text)
    if observed.is_cut_off:
        errors = (finding.evidence for finding in diagnosis.of(UNOBSERVED))
        return Condition("Available", "Unknown", REASON_UNREACHABLE, "; ".join(["Most voters are ready", *errors]))
    if diagnosis.quorum == "Lost":
        return Condition("Available", "False", constants.REASON_QUORUM_LOST, "A majority of the voters is unreachable")
    return Condition("Available", "False", constants.REASON_NO_LEADER, "No leader responded to a linearizable read")


def _available_with_leader(observed: Observed, members: Sequence[MemberStatus]) -> Condition:
    """Returns ``Available`` for an opened cluster in which the operator's own read has succeeded."""
    if observed.disks_block_writes and (stall := blocking_stall(observed)):
        return Condition("Available", "False", stall.reason, stall.text)
    has_endpoint = any(member["ready"] for member in members)
    has_injected_cause = any(pod.readiness.injected_problem for pod in observed.pods.values())
    if has_injected_cause and not has_endpoint:
        text = "Injected containers keep the pods unready, so the client Service has no endpoints"
        return Condition("Available", "False", _NO_READY_MEMBERS, text)
    return Condition("Available", "True", "LinearizableRead", "A linearizable read succeeds")


def _degraded(observed: Observed, diagnosis: Diagnosis, current_phase: str) -> Condition:
    members, alarm, incidents = diagnosis.members, diagnosis.alarm, diagnosis.of(DEGRADED)
    if observed.cluster_identity is None or observed.cluster_identity.phase != "Opened":
        return Condition("Degraded", "False", "NotOpened", "")
    if replication.loading(observed):
        return Condition("Degraded", "False", "Loading", "")
    unready = [f"{m['name']} ({m['message']})" if "message" in m else m["name"] for m in members if not m["ready"]]
    if alarm is not None:
        return Condition("Degraded", "True", alarm.reason, alarm.text)
    if incidents:
        return Condition("Degraded", "True", incidents[0].reason, sentence(incidents[0].evidence))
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
    if stalled := observed.waiting_for_disks & observed.lasting_voters:
        text += f". Voters that wait for a stalled disk: {len(stalled)}"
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
    had_leader = condition.type == "Available" and before.get("reason") in _UNAVAILABLE_WITH_LEADER
    if had_leader and before.get("reason") != condition.reason:
        old = {}  # the time without a leader is counted from this transition
    return condition.entry(old, observed.resource.generation, observed.now)
