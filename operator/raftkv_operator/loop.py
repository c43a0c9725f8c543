"""The reconcile loop of one cluster: observe, decide, report, act.

Theory of operation
-------------------
Each pass reads the cluster's objects from the watch cache and queries the members. If the decision is ``Rest`` and the
status already reflects that, the pass ends without any request to the Kubernetes API. Otherwise the pass reads all
objects from the API server and decides again. Only that second decision is reported (status, Events) and executed. A
pass performs at most one action before the next pass starts. A stale cache can therefore cause an extra read, but never
an action.

A failed action backs off while other actions proceed (``act.backoff``).

No required state is kept only in memory. Everything that a pass needs from earlier passes is stored in the status, on
the Kubernetes objects, or in the Raft configuration. For example, the status holds the cluster identity
and the times at which a member became unready or was removed. The loop may be killed at any
await and restarted, even while another instance is still running. That is safe because every side effect is either
idempotent or conditional on the observed state (resourceVersion, UID, configuration index).
"""

from __future__ import annotations

import logging
import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Final

from raftkv_operator import metrics
from raftkv_operator.act.backoff import MAX_TRANSIENT_FAILURES, Backoff, is_conflict
from raftkv_operator.act.executor import ActionDeniedError, Executor, NameTakenError
from raftkv_operator.act.follower import FollowerReconciler
from raftkv_operator.act.network_policy import NetworkPolicyReconciler
from raftkv_operator.act.reporter import Reporter
from raftkv_operator.act.revision_labels import label_as_current
from raftkv_operator.act.users import UserReconciler
from raftkv_operator.api.backoff import backoff_seconds
from raftkv_operator.api.cluster_defaults import IMAGE, initial_defaults
from raftkv_operator.api.crd_status import (
    ClusterStatus,
)
from raftkv_operator.api.pods import ServiceSettings
from raftkv_operator.api.types import ClusterSpec, Names, Object
from raftkv_operator.api.wording import sentence
from raftkv_operator.clients.admin_tokens import Tokens
from raftkv_operator.decide import Action, Decision, Rest, Stall, Wait, decide
from raftkv_operator.decide.actions.admin import Defragment
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.actions.objects import RestartMember
from raftkv_operator.decide.bootstrap.replica_cluster import RunFollower, StopFollower
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.membership.evidence import track_missing_since
from raftkv_operator.decide.rollout.versions import startable, usable
from raftkv_operator.decide.security.network_policy import SyncNetworkPolicy
from raftkv_operator.decide.security.tls_modes import staged
from raftkv_operator.decide.security.users import ChangeAccounts
from raftkv_operator.decide.storage.buffer_change import runnable
from raftkv_operator.decide.storage.resize import effective_size
from raftkv_operator.observe.access_modes import AccessModes
from raftkv_operator.observe.cache import Cache, Key
from raftkv_operator.observe.certificate_reader import CertificateReader
from raftkv_operator.observe.deletion_protection import PROBE_INTERVAL, ProtectionReader
from raftkv_operator.observe.destinations import Destinations, closed_hosts
from raftkv_operator.observe.disk_reader import DiskReader
from raftkv_operator.observe.hosts import Hosts
from raftkv_operator.observe.interfaces import (
    CERTIFICATES,
    CLAIMS,
    CLUSTERS,
    DEPLOYMENTS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    STATEFUL_SETS,
    Kube,
    KubeError,
    MemberError,
    Members,
)
from raftkv_operator.observe.object_views import ClaimView, controller_uid
from raftkv_operator.observe.orphans import Orphan, is_orphan, read_orphans
from raftkv_operator.observe.probes import Prober
from raftkv_operator.observe.reader import ExtraState, Objects, observe, read_cluster_identity
from raftkv_operator.observe.replication import FollowPhase
from raftkv_operator.observe.restore_sources import last_backup, located
from raftkv_operator.observe.secret_reader import SecretReader
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.warning_events import WarningEvents
from raftkv_operator.observe.zones import Zones
from raftkv_operator.resources.client_settings import accepts_tls
from raftkv_operator.resources.common import Owner, selector_text
from raftkv_operator.resources.member import template
from raftkv_operator.resources.network_policy import policy_name
from raftkv_operator.resources.shared import evictions, in_place, read_token, shared_objects
from raftkv_operator.status.builder import build_report, changes
from raftkv_operator.status.events import Event
from raftkv_operator.status.summary import DecisionSummary

log = logging.getLogger(__name__)

RESYNC_SECONDS: Final = 10.0
"""Interval between passes on the cache while a cluster is in its desired state."""
REPAIR_SECONDS: Final = 600.0
"""Interval between full reads from the API server. They repair drift that no watch reported, such as a changed Secret
or a lost event."""
WAITING_REFRESH_SECONDS: Final = 5.0
"""Interval between full reads while the operator waits for a change that a watch should report."""
REPLICA_REFRESH_SECONDS: Final = 15.0
"""Interval between full reads for a replica cluster, so that the status shows current replication progress."""
PROGRESS_SECONDS: Final = 0.5
"""Interval between passes, each of which queries the members, while the operator waits for a change."""
ERROR_FIRST_SECONDS: Final = 0.5
ERROR_LIMIT_SECONDS: Final = 15.0
"""A pass that fails to observe the cluster is retried with exponential backoff between these two bounds."""

MembersFactory = Callable[..., Members]
"""Creates the client for a cluster's members from its admin token and, if the cluster uses TLS, its certificates."""


@dataclass(frozen=True, slots=True)
class Pass:
    """The result of one reconcile pass."""

    decision: Decision | None
    pause_seconds: float
    gone: bool = False
    error: str = ""


@dataclass
class ClusterLoop:
    """The reconcile loop of one cluster. ``step`` runs one pass and must not be called concurrently."""

    key: Key
    kube: Kube
    members_for: MembersFactory
    cache: Cache | None = None
    clock: Callable[[], datetime] = lambda: datetime.now(UTC)
    node_image: str = field(default_factory=lambda: os.environ.get("RAFTKV_NODE_IMAGE") or IMAGE)
    """The default member image for new clusters whose spec names none. The Helm chart sets it."""
    _tokens: Tokens = field(default_factory=Tokens)
    _errors: int = 0
    _settled: Decision | None = None
    """The decision from the last full read, or None if that decision was an action."""
    _read_due: float = 0.0
    """The monotonic time at which the next full read is due, regardless of the cache."""
    _taken: frozenset[int] = frozenset()
    _leader_seen_at: datetime | None = None
    _last_message: str = ""
    _backoff: Backoff = field(default_factory=Backoff)
    _zones: Zones | None = None
    _hosts: Hosts | None = None
    _warning_events: WarningEvents | None = None
    _known_drift: frozenset[str] = frozenset()
    """Shared objects that appear drifted in the cache but for which a full read found nothing to do."""

    def __post_init__(self) -> None:
        self._reporter = Reporter(self.kube, self.key)
        self._users = UserReconciler(self.kube)
        self._follower = FollowerReconciler(self.kube)
        self._secrets = SecretReader(self.kube, Names(*self.key))
        self._certificates = CertificateReader(self.kube, Names(*self.key))
        self._policy = NetworkPolicyReconciler(self.kube)
        self._access_modes = AccessModes(self.kube, self.clock)
        self._destinations = Destinations(self.kube, self.clock)
        self._disks = DiskReader(self.kube)
        self._protection = ProtectionReader(self.kube, Names(*self.key))
        self._prober = Prober()

    async def step(self) -> Pass:
        """Runs one reconcile pass. Errors from the API server or a member are reported, never raised."""
        started = time.monotonic()
        try:
            result = await self._step()
            self._errors = 0
        except (KubeError, MemberError) as error:
            result = self._failed(str(error))
        except Exception as error:
            # An operator bug that affects one cluster must be logged and must not stop that cluster's loop.
            log.exception("%s/%s: the reconcile pass failed", *self.key)
            result = self._failed(repr(error))
        if self._errors > MAX_TRANSIENT_FAILURES:
            await self._reporter.report_failure(result.error, self.clock())
        metrics.RECONCILE_SECONDS.observe(time.monotonic() - started)
        metrics.RECONCILES.labels(_result_name(result)).inc()
        return result

    async def _step(self) -> Pass:
        cached_result = await self._cached_pass()
        if cached_result is not None:
            return cached_result
        objects = await self._fresh_objects()
        if objects is None:
            return Pass(None, RESYNC_SECONDS, gone=True)
        spec, observed = await self._observe(objects, fresh=True)
        self._settled = None
        if spec is None:
            return await self._report_invalid_spec(objects, observed)
        self._backoff.reset_on_new_generation(observed.generation)
        decision = decide(spec, self._with_backoff(observed))
        if not isinstance(decision, Action):
            self._backoff.drop_obsolete(observed.now)
        elif self._backoff.repeats(decision):
            # The first attempt already reported this action. Reporting it again would write the status on every retry.
            return await self._act(spec, observed, decision)
        reported = await self._reporter.report(spec, observed, objects.status, self._summarize(decision))
        if isinstance(decision, Action):
            return await self._act(spec, reported, decision) if reported is not None else Pass(decision, 0.0)
        self._log_decision(decision)
        if isinstance(decision, Rest):
            await label_as_current(self.kube, objects)
        self._settled = decision
        keep = WAITING_REFRESH_SECONDS if _awaits(decision) else REPAIR_SECONDS * random.uniform(0.75, 1.0)
        if observed.following is not None and observed.following.in_progress:
            keep = min(keep, REPLICA_REFRESH_SECONDS)
        if self._disks.active:
            keep = min(keep, WAITING_REFRESH_SECONDS)
        if spec.deletion_protection:
            keep = min(keep, PROBE_INTERVAL.total_seconds())
        self._read_due = time.monotonic() + keep
        self._known_drift = self._cached_drift(spec, observed)
        return Pass(decision, _pause(decision))

    async def _cached_pass(self) -> Pass | None:
        """Runs a pass on the watch cache. Returns its result if nothing has changed, or None if a full read is needed.

        Nothing has changed if the decision equals that of the last full read and the status is up to date.
        """
        cached = self._cached_objects()
        if cached is None or self._settled is None or time.monotonic() >= self._read_due:
            return None
        if await self._secrets.changed(self.clock()):
            return None
        spec, observed = await self._observe(cached, fresh=False)
        drift = self._cached_drift(spec, observed)
        new_drift, self._known_drift = drift - self._known_drift, self._known_drift & drift
        if spec is None or new_drift:
            return None
        decision, status = decide(spec, self._with_backoff(observed)), cached.status
        if decision != self._settled or changes(
            build_report(spec, observed, self._summarize(decision), status).status, status
        ):
            return None
        self._reporter.update_metrics(spec, observed, status)
        return Pass(decision, _pause(decision))

    async def _act(self, spec: ClusterSpec, observed: Observed, action: Action) -> Pass:
        self._log_decision(action)
        started, result = time.monotonic(), "ok"
        if isinstance(action, RestartMember) and action.pauses and not self._backoff.repeats(action):
            await self._reporter.record(Event("ClusterPauses", sentence(action.describe())), observed)
        try:
            if isinstance(action, ChangeAccounts):
                await self._users.run(action.step, self._members(), _leader(spec, observed))
            elif isinstance(action, SyncNetworkPolicy):
                await self._policy.sync(spec, self._owner(observed))
            elif isinstance(action, (RunFollower, StopFollower)):
                await self._follower.run(action, spec, self._owner(observed))
            else:
                await Executor(self.kube, self._members(), spec, observed, self._tokens.present).run(action)
        except NameTakenError as error:
            self._taken |= {error.number}
            return Pass(action, 0.0)
        except ActionDeniedError as error:
            result = "denied"
            self._backoff.denied(action, str(error), observed.now)
            return Pass(action, 0.0)
        except (KubeError, MemberError) as error:
            result = "conflict" if is_conflict(error) else "error"
            return self._record_failure(action, error, observed)
        except Exception as error:
            # An operator bug in one action must be logged and must not block the other actions.
            log.exception("%s/%s: %s", *self.key, action.describe())
            result = "error"
            return self._record_failure(action, error, observed)
        finally:
            metrics.ACTIONS.labels(action.kind, result).inc()
            metrics.ACTION_SECONDS.labels(action.kind).observe(time.monotonic() - started)
        self._backoff.done(action)
        if isinstance(action, WriteIdentity) and action.replaced:
            metrics.REPLACEMENTS.labels(action.replaced).inc()
        if action.event:
            await self._reporter.record(Event(action.event, sentence(action.describe())), observed)
        return Pass(action, 0.0)

    def _record_failure(self, action: Action, error: Exception, observed: Observed) -> Pass:
        """Records a failed action. The returned pass either retries it after a pause or lets other actions run
        first."""
        found = self._backoff.failed(action, error, observed.now)
        if is_conflict(error) and not found.deferred:
            return Pass(action, PROGRESS_SECONDS)
        log.log(logging.WARNING if found.newly_deferred else logging.INFO, "%s/%s: %s", *self.key, found.message)
        return Pass(action, 0.0 if found.deferred else found.pause_seconds, error=found.message)

    def _with_backoff(self, observed: Observed) -> Observed:
        return replace(observed, deferred_actions=self._backoff.deferred(observed.now))

    def _summarize(self, decision: Decision) -> DecisionSummary:
        return replace(_summarize(decision), errors=self._backoff.errors())

    # --- reading ---

    def _cached_objects(self) -> Objects | None:
        if self.cache is None:
            return None
        cluster = self.cache.cluster(self.key)
        if cluster is None:
            return None
        cluster = self._reporter.restore(cluster)
        return Objects(cluster, *(self.cache.children(self.key, r) for r in (STATEFUL_SETS, PODS, CLAIMS)))

    def _cached_drift(self, spec: ClusterSpec | None, observed: Observed) -> frozenset[str]:
        """Returns the keys of the shared objects that are missing or drifted according to the watch cache.

        The result only triggers a full read. It never causes an action directly.
        """
        if self.cache is None or observed.cluster_identity is None or spec is None:
            return frozenset()
        owner = Owner(Names(*self.key), observed.uid, observed.cluster_identity.cluster_id)
        watched = [shared for shared in shared_objects(owner, "", spec.service) if shared.resource is not SECRETS]
        return frozenset(
            shared.key
            for shared in watched
            if not in_place(self.cache.child(self.key, shared.resource, shared.name), shared)
        )

    async def _fresh_objects(self) -> Objects | None:
        namespace, name = self.key
        # List the children first, so that the custom resource is at least as new as the lists. Anything that the
        # cluster identity records after this read did not yet exist when the children were listed.
        text = selector_text(name)
        sets = await self.kube.select(STATEFUL_SETS, namespace, text)
        pods = await self.kube.select(PODS, namespace, text)
        claims = await self.kube.select(CLAIMS, namespace, text)
        cluster = await self.kube.get(CLUSTERS, namespace, name)
        if cluster is not None and "deletionTimestamp" in cluster["metadata"]:
            # The garbage collector may have orphaned the members and removed its finalizer since they were listed.
            sets = await self.kube.select(STATEFUL_SETS, namespace, text)
        return Objects(self._reporter.restore(cluster), sets, pods, claims) if cluster is not None else None

    async def _observe(self, objects: Objects, *, fresh: bool) -> tuple[ClusterSpec | None, Observed]:
        spec: ClusterSpec | None
        try:
            claims = filter(None, map(ClaimView.read, objects.claims))
            cluster_identity = read_cluster_identity(objects.status, claims)
            spec = ClusterSpec.completed(
                objects.cluster["spec"], cluster_identity.defaults if cluster_identity is not None else {}
            )
        except (KeyError, TypeError, ValueError):
            spec = None
        if self._zones is None:
            self._zones = Zones(self.kube)
        zones = await self._zones.of(host for host in map(_host, objects.pods) if host)
        extras = ExtraState(taken_numbers=self._taken, zones=zones)
        if fresh and spec is not None:
            extras = await self._extras(objects.cluster, extras)
        elif self.cache is not None:
            budget = self.cache.child(self.key, DISRUPTION_BUDGETS, Names(*self.key).disruption_budget)
            extras = replace(extras, evictions=evictions(budget))
        if fresh and spec is not None:
            await self._secrets.read(spec, objects.cluster, objects.claims, self.clock())
            await self._certificates.read(spec, objects.cluster, objects.pods, self._secrets.inherited)
        members = self._members() if self._tokens.present else None
        if self._hosts is None:
            self._hosts = Hosts(self.kube, self.clock)
        if self._warning_events is None:
            self._warning_events = WarningEvents(self.kube)
        observed = await observe(objects, members, self.clock(), extras, self._prober)
        observed = await self._hosts.observe(observed, spec.leave_hosts if spec is not None else ())
        observed = replace(observed, warning_events=await self._warning_events.of(observed))
        if spec is None:
            return None, observed
        at_risk = frozenset(n for n, pod in observed.pods.items() if pod.host in self._zones.consolidated)
        observed = replace(observed, on_consolidated_hosts=at_risk)
        observed = await self._destinations.observe(spec, observed)
        spec = replace(spec, closed_hosts=closed_hosts(spec, observed))
        observed = await self._access_modes.observe(spec, observed)
        if fresh and observed.cluster_identity is not None:
            observed = replace(observed, policy_differs=await self._policy.differs(spec, self._owner(observed)))
        spec, refused = startable(await located(self.kube, spec, objects.cluster), observed)
        saved = await last_backup(self.kube, spec, objects.cluster)
        observed = replace(
            observed, last_backup=saved, certificates=self._certificates.observe(spec, objects.cluster, observed.now)
        )
        spec, too_small = effective_size(staged(spec, observed), observed)
        spec, validation_error = usable(spec, observed)
        spec, buffer_problem = runnable(spec, observed)
        observed = replace(
            observed,
            template=template(spec),
            rejected_version=refused,
            rejected_size=too_small,
            rejected_options=validation_error,
            rejected_log_buffer=buffer_problem,
            defaults=initial_defaults(objects.cluster["spec"], self.node_image),
        )
        if fresh:
            await self._disks.read(spec, observed)
            await self._protection.read(
                spec.deletion_protection, objects.claims, self._secrets.views.values(), observed.now
            )
            observed = replace(observed, orphans=(*observed.orphans, *await self._orphans(spec, objects)))
            await self._observe_follower(spec, observed, objects.cluster)
        observed = replace(
            observed, following=self._follower.found, disks=self._disks.found, protection=self._protection.found
        )
        if fresh:
            await self._observe_users(spec, observed, objects.cluster)
        observed = replace(observed, auth=self._users.found, secrets=self._secrets.views)
        if observed.configuration is not None and observed.leaderless_since is None:
            self._leader_seen_at = observed.now
        return spec, track_missing_since(spec, replace(observed, leader_seen_at=self._leader_seen_at))

    async def _orphans(self, spec: ClusterSpec, objects: Objects) -> list[Orphan]:
        names = Names(*self.key)
        optional = [(NETWORK_POLICIES, policy_name(names)), (DEPLOYMENTS, names.follower)]
        if spec.tls is not None and spec.tls.issuer is not None:
            optional += [(CERTIFICATES, names.tls_secret), (CERTIFICATES, names.client_tls_secret)]
        return await read_orphans(self.kube, names, objects.sets, optional)

    async def _observe_follower(self, spec: ClusterSpec, observed: Observed, cluster: Object) -> None:
        """Observes how far this cluster lags behind its source, if it is a replica cluster that will replace the
        source."""
        if (
            spec.paused
            or observed.deleting_since is not None
            or observed.cluster_identity is None
            or observed.cluster_identity.phase != "Opened"
        ):
            self._follower.found = None
            return
        status: ClusterStatus = cluster.get("status") or {}
        await self._follower.observe(spec, self._owner(observed), status, self._members(), _leader(spec, observed))

    async def _observe_users(self, spec: ClusterSpec, observed: Observed, cluster: Object) -> None:
        """Compares users and roles with ``spec.auth``, provided that the cluster is active and has a leader.

        Without ``spec.auth``, and in a replica cluster, it only checks whether authentication is enabled.
        """
        cluster_identity, conf, leader = observed.cluster_identity, observed.configuration, _leader(spec, observed)
        is_open = conf is not None and conf.settings.opened
        is_closed = conf is not None and not is_open
        self._users.begin_pass(forget=is_closed)
        inactive = spec.paused or spec.hibernates or observed.deleting_since is not None
        if inactive or cluster_identity is None or not leader:
            return
        by_tls = accepts_tls(spec, (cluster.get("status") or {}).get("members") or ())
        following, awaits_auth = observed.following, conf is not None and conf.settings.awaits_auth
        # A replica cluster has its source's users until the cutover is done. If it awaits authentication, its clients
        # need their Secrets before the cutover, and their users as soon as the source is fenced.
        needs_secrets = awaits_auth and following is not None and following.is_in(FollowPhase.FOLLOWING)
        needs_users = awaits_auth and following is not None and following.is_in(FollowPhase.TAKING_OVER)
        if spec.auth is None or (following is not None and following.in_progress and not needs_users):
            if is_open:
                await self._users.probe(self._members(), leader)
            if spec.auth is not None and needs_secrets and not self._users.found.enabled:
                await self._users.observe(spec.auth, self._owner(observed), None, leader, by_tls=by_tls, tls=spec.tls)
            return
        if not is_open and not ClusterView(spec, observed, cluster_identity).sets_up_auth_while_closed:
            return
        await self._users.observe(
            spec.auth, self._owner(observed), self._members(), leader, by_tls=by_tls, tls=spec.tls, closed=is_closed
        )

    def _owner(self, observed: Observed) -> Owner:
        if observed.cluster_identity is None:
            raise AssertionError("a cluster without an identity cannot own objects")
        return Owner(Names(*self.key), observed.uid, observed.cluster_identity.cluster_id)

    def _members(self) -> Members:
        tls = self._certificates.credentials
        return self._tokens.members(
            lambda token: self.members_for(token, tls) if tls is not None else self.members_for(token)
        )

    async def _extras(self, cluster: Object, extras: ExtraState) -> ExtraState:
        """Reads the cluster's shared objects and returns their drift, ownership conflicts and allowed evictions.

        As a side effect, it loads the admin token from the Secret.
        """
        bare = await observe(Objects(cluster, [], [], []), None, self.clock(), extras)
        if bare.cluster_identity is None:
            return extras
        owner = Owner(Names(*self.key), bare.uid, bare.cluster_identity.cluster_id)
        drift: list[str] = []
        ours: list[str] = []
        orphans: list[Orphan] = []
        conflict = ""
        allowed = None
        for desired in shared_objects(owner, "", ServiceSettings.parse(cluster["spec"])):
            actual = await self.kube.get(desired.resource, self.key[0], desired.name)
            if actual is not None and is_orphan(actual, bare.name):
                orphans.append(Orphan(desired.resource, desired.name))
            elif actual is not None and controller_uid(actual) != bare.uid:
                conflict = conflict or f"{desired.key} exists and belongs to another owner"
                continue
            if actual is not None:
                ours.append(desired.key)
                if desired.resource is SECRETS:
                    self._tokens.learn(read_token(actual))
            if not in_place(actual, desired):
                drift.append(desired.key)
            if desired.resource is DISRUPTION_BUDGETS:
                allowed = evictions(actual)
        deleting = bare.deleting_since is not None
        return ExtraState(
            drift=() if deleting else tuple(drift),
            shared=tuple(ours) if deleting else (),
            orphans=tuple(orphans),
            taken_numbers=extras.taken_numbers,
            evictions=allowed,
            name_conflict="" if deleting else conflict,
            zones=extras.zones,
        )

    # --- reporting ---

    async def _report_invalid_spec(self, objects: Objects, observed: Observed) -> Pass:
        decision = Stall(
            "InvalidSpec",
            "the spec cannot be parsed. Apply the CRD of this operator version, and then apply this object again",
        )
        await self._reporter.report(None, observed, objects.status, self._summarize(decision))
        return Pass(decision, RESYNC_SECONDS)

    def _log_decision(self, decision: Decision) -> None:
        message = "the cluster matches its spec" if isinstance(decision, Rest) else decision.describe()
        if message != self._last_message:
            log.info("%s/%s: %s", *self.key, message)
            self._last_message = message

    def _failed(self, error: str) -> Pass:
        self._errors += 1
        log.log(
            logging.WARNING if self._errors > MAX_TRANSIENT_FAILURES else logging.INFO, "%s/%s: %s", *self.key, error
        )
        pause = backoff_seconds(self._errors, ERROR_FIRST_SECONDS, ERROR_LIMIT_SECONDS)
        return Pass(None, pause, error=error)


def _leader(spec: ClusterSpec, observed: Observed) -> str:
    """Returns the leader's address, or an empty string if no leader is known."""
    leader = (
        ClusterView(spec, observed, observed.cluster_identity).leader if observed.cluster_identity is not None else None
    )
    return leader.address if leader is not None else ""


def _host(pod: Object) -> str:
    """Returns the name of the Kubernetes node that a pod is bound to, or an empty string if it is unscheduled."""
    return (pod.get("spec") or {}).get("nodeName") or ""


def _summarize(decision: Decision) -> DecisionSummary:
    if isinstance(decision, Rest | Defragment):  # Optional maintenance leaves the cluster Ready.
        return DecisionSummary(rest=True)
    if isinstance(decision, Stall):
        return DecisionSummary(decision.reason, decision.text, stalled=True, remedy=decision.remedy)
    if isinstance(decision, Wait):
        awaits_member = decision.awaits_member and decision.kind != "Preparing"  # that member has not started yet
        return DecisionSummary(
            decision.kind, decision.text, decision.member, awaits_member=awaits_member, remedy=decision.remedy
        )
    return DecisionSummary(decision.kind, decision.describe(), decision.subject)


def _awaits(decision: Decision) -> bool:
    """Returns True if the decision waits for progress that the operator should poll for. A paused cluster does not."""
    return isinstance(decision, Wait) and decision.kind != "Paused"


def _pause(decision: Decision) -> float:
    """Returns the seconds until the next pass, after a pass that performed no action."""
    return PROGRESS_SECONDS if _awaits(decision) else RESYNC_SECONDS


def _result_name(result: Pass) -> str:
    if result.error:
        return "error"
    return type(result.decision).__name__.lower() if isinstance(result.decision, Rest | Wait | Stall) else "action"
