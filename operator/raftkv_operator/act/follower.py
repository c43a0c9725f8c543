"""Observes a replica cluster's replication progress and manages the Deployment of its `raftkv follow` pod."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import (
    ClusterStatus,
)
from raftkv_operator.api.follow import FollowerPlan
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.decide.bootstrap.replica_cluster import RunFollower, StopFollower
from raftkv_operator.observe.containers import (
    MEMBER_CONTAINER,
    container_spec,
    container_status,
    current_termination,
    exit_message,
)
from raftkv_operator.observe.credentials import ANNOTATION_CREDENTIALS, digest
from raftkv_operator.observe.interfaces import DEPLOYMENTS, PODS, Kube, KubeError, MemberError, Members
from raftkv_operator.observe.object_views import blocked_reason, controller_uid, one_line
from raftkv_operator.observe.replication import EXIT_FAILED, FollowerView, Following, FollowPhase, FollowState, done
from raftkv_operator.resources.client_settings import accepts_tls
from raftkv_operator.resources.common import Owner, selector_text
from raftkv_operator.resources.follower import CONTAINER, follower, selector

_UNSUPPORTED: Final = ("UNIMPLEMENTED", "FAILED_PRECONDITION")
"""gRPC codes with which a member reports that its release or its cluster cannot replicate another cluster."""

_PERMANENT_ERRORS: Final = (403, 409)
"""HTTP statuses that need a user's attention: access is forbidden, or the Deployment belongs to another owner."""


@dataclass
class FollowerReconciler:
    """Holds one cluster's last observed replication state, and manages its `raftkv follow` pod."""

    kube: Kube
    found: Following | None = None
    _by_tls: bool = False
    """Whether the members accept TLS from clients."""
    _member_pods: list[Object] = field(default_factory=list)
    _credentials: str = ""
    """Digest of the Secrets for the next `raftkv follow` pod."""

    async def observe(
        self, spec: ClusterSpec, owner: Owner, status: ClusterStatus, members: Members, leader: str
    ) -> None:
        """Observes the replication state and the Deployment, and stores the result in ``found``.

        ``leader`` is the leader's address. If it is empty, the last known replication state is kept.
        """
        if spec.follow is None and not status.get("follow"):
            self.found = None
            return
        self._by_tls = accepts_tls(spec, status.get("members") or ())
        state, problem = self.found.state if self.found is not None else None, ""
        if done(status):
            state = FollowState(FollowPhase.OPENED)
        elif leader:
            try:
                state = await members.follow_state(leader)
            except MemberError as error:
                problem = error.message if error.code in _UNSUPPORTED else ""
        try:
            self.found = Following(state, await self._follower(spec, owner, state), problem)
        except KubeError as error:
            if error.code not in _PERMANENT_ERRORS:
                raise
            # Not raised, so that the members are still reconciled.
            self.found = Following(None, None, one_line(str(error)))

    async def _follower(self, spec: ClusterSpec, owner: Owner, state: FollowState | None) -> FollowerView | None:
        names = owner.names
        raw = await self.kube.get(DEPLOYMENTS, names.namespace, names.follower)
        if raw is not None and controller_uid(raw) != owner.uid:
            raise KubeError(409, "Conflict", f"Deployment {names.follower} exists and belongs to another owner")
        current = None
        if spec.follow is not None and Following(state).in_progress:
            self._member_pods = await self.kube.select(PODS, names.namespace, selector_text(names.cluster))
            pod_spec = self._deployment(spec, owner, FollowerPlan())["spec"]["template"]["spec"]
            current = await digest(self.kube, names.namespace, pod_spec)
        if raw is None:
            self._credentials = current or ""
            return None
        meta, annotations = raw["metadata"], raw["metadata"].get("annotations") or {}
        plan = FollowerPlan.decode(annotations.get(constants.ANNOTATION_FOLLOWER, ""))
        text = ",".join(f"{key}={value}" for key, value in selector(names.cluster).items())
        pod = _newest(await self.kube.select(PODS, names.namespace, text), plan)
        pod_error = _pod_error(pod) or _not_created(raw)
        # A restart would discard a snapshot or abort a cutover, so a pod that is working on either keeps running.
        busy = not pod_error and (plan.cutover or state is None or state.phase is not FollowPhase.FOLLOWING)
        present = (raw["spec"]["template"]["metadata"].get("annotations") or {}).get(ANNOTATION_CREDENTIALS, "")
        self._credentials = present if current is None or busy else current
        outdated = False
        if spec.follow is not None and any(map(_runs, self._member_pods)):  # otherwise the image to use is unknown
            desired = self._deployment(spec, owner, plan)
            outdated = (
                annotations.get(constants.ANNOTATION_POD)
                != desired["metadata"]["annotations"][constants.ANNOTATION_POD]
            )
            if plan.cutover and not pod_error and _is_upgrade(raw["spec"]["template"], desired["spec"]["template"]):
                outdated = False
        return FollowerView(meta["uid"], meta["resourceVersion"], plan, outdated, pod_error, *_failures(pod))

    def _deployment(self, spec: ClusterSpec, owner: Owner, plan: FollowerPlan) -> Object:
        if spec.follow is None:
            raise AssertionError("a follower requires spec.bootstrap.follow")
        pods, credentials = self._member_pods, self._credentials
        return follower(spec, spec.follow, owner, plan, by_tls=self._by_tls, member_pods=pods, credentials=credentials)

    async def run(self, action: RunFollower | StopFollower, spec: ClusterSpec, owner: Owner) -> None:
        """Creates, replaces or deletes the Deployment, as ``action`` specifies."""
        names = owner.names
        if isinstance(action, StopFollower):
            await self.kube.delete(DEPLOYMENTS, names.namespace, names.follower, action.uid)
            return
        body = self._deployment(spec, owner, action.plan)
        if action.present is None:
            await self.kube.create(DEPLOYMENTS, names.namespace, body)
            return
        body["metadata"] |= {"uid": action.present.uid, "resourceVersion": action.present.resource_version}
        await self.kube.replace(DEPLOYMENTS, names.namespace, names.follower, body)


def _is_upgrade(actual: Object, desired: Object) -> bool:
    """Returns whether the difference between two pod templates comes from an upgrade and not from changed flags.

    That is the case if the flags match, and ``actual`` either was written by operator 0.2.0 or has another image.
    """
    old, new = (container_spec(template["spec"], CONTAINER) for template in (actual, desired))
    old_flags, new_flags = (
        [flag for flag in container.get("args", ()) if "--listen=" not in flag] for container in (old, new)
    )
    older_operator = constants.ANNOTATION_FOLLOWER not in (actual["metadata"].get("annotations") or {})
    return old_flags == new_flags and (older_operator or old["image"] != new["image"])


def _runs(member_pod: Object) -> bool:
    return "running" in (container_status(member_pod, MEMBER_CONTAINER).get("state") or {})


def _newest(pods: Sequence[Object], plan: FollowerPlan) -> Object:
    """Returns the newest pod that runs ``plan`` and is not being deleted, or an empty dict if there is none."""

    def is_current(meta: Object) -> bool:
        recorded = (meta.get("annotations") or {}).get(constants.ANNOTATION_FOLLOWER)
        return "deletionTimestamp" not in meta and (recorded is None or FollowerPlan.decode(recorded) == plan)

    current = [pod for pod in pods if is_current(pod["metadata"])]
    return max(current, key=lambda pod: str(pod["metadata"].get("creationTimestamp", "")), default={})


def _pod_error(pod: Object) -> str:
    """Returns why the `raftkv follow` pod is not running, or an empty string if no problem is reported."""
    ended = current_termination(container_status(pod, CONTAINER))
    return blocked_reason(pod.get("status") or {}) or (
        exit_message(pod, CONTAINER, ended) if ended.get("exitCode") else ""
    )


def _failures(pod: Object) -> tuple[int, str]:
    """Returns the restart count and the exit message if the container's last exit code was ``EXIT_FAILED``.

    That code means that the attempt failed without leaving a partial change. Returns ``(0, "")`` otherwise.
    """
    status = container_status(pod, CONTAINER)
    ended = (status.get("state") or {}).get("terminated") or (status.get("lastState") or {}).get("terminated") or {}
    if ended.get("exitCode") != EXIT_FAILED:
        return 0, ""
    return int(status.get("restartCount", 0)), exit_message(pod, CONTAINER, ended)


def _not_created(deployment: Object) -> str:
    """Returns why the Deployment cannot create its pod, for example a quota or Pod Security. Empty if it can."""
    for condition in (deployment.get("status") or {}).get("conditions") or ():
        if condition.get("type") == "ReplicaFailure" and condition.get("status") == "True":
            return one_line(condition.get("message") or "")
    return ""
