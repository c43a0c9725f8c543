"""Detects pods that cannot terminate because their host is unresponsive.

Only a user can confirm that such a host is powered off.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from raftkv_operator.api.recovery import Recovery
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.observe.object_views import PodView

STUCK_AFTER: Final = timedelta(minutes=1)
"""Time after its termination grace period at which a pod counts as stuck, if the state of its host is unknown."""


def is_stuck(view: ClusterView, pod: PodView) -> bool:
    """Returns whether a pod is stuck terminating, or would be if it were deleted."""
    host = view.observed.placement.hosts.get(pod.host)
    if host is not None:
        return not host.usable
    return pod.deletion_deadline is not None and view.observed.now - pod.deletion_deadline > STUCK_AFTER


def is_switched_off(view: ClusterView, request: Recovery, pod: PodView) -> bool:
    """Returns whether ``spec.recovery.switchedOff`` lists a pod's host, and the host is not observed to be usable."""
    host = view.observed.placement.hosts.get(pod.host)
    return pod.host in request.switched_off and (host is None or not host.usable)


def remedy_for(view: ClusterView, pod: PodView) -> str:
    """Returns the message that explains how a user can resolve a stuck pod."""
    remedy = f"host {pod.host} is not responding. If it is powered off, add it to spec.recovery.switchedOff"
    hosts = sorted({other.host for other in view.observed.pods.values() if is_stuck(view, other)})
    if len(hosts) > 1:
        remedy += (
            ". A patch replaces that list, so name every host that is powered off. "
            f"These hosts are not responding: {', '.join(hosts)}"
        )
    return remedy


def stuck_message(view: ClusterView, request: Recovery) -> str:
    """Returns a message about the first pod that cannot be stopped without user action, with the remedy.

    The message is empty if there is no such pod.
    """
    for number, pod in sorted(view.observed.pods.items()):
        if is_stuck(view, pod) and not is_switched_off(view, request, pod):
            return f"{view.names.member(number)} cannot be stopped: {remedy_for(view, pod)}"
    return ""
