"""Detects pods that cannot terminate because their host is unresponsive.

Only a user can confirm that such a host is powered off.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from raftkv_operator.api.recovery import Recovery
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.observe.object_views import PodView

LATE: Final = timedelta(minutes=1)
"""Time after its termination grace period at which a pod counts as stuck, if the state of its host is unknown."""


def hangs(picture: Picture, pod: PodView) -> bool:
    """Returns whether a pod is stuck terminating, or would be if it were deleted."""
    host = picture.seen.hosts.get(pod.host)
    if host is not None:
        return not host.usable
    return pod.gone_by is not None and picture.seen.now - pod.gone_by > LATE


def is_off(picture: Picture, wish: Recovery, pod: PodView) -> bool:
    """Returns whether ``spec.recovery.switchedOff`` lists a pod's host, and the host is not observed to be usable."""
    host = picture.seen.hosts.get(pod.host)
    return pod.host in wish.switched_off and (host is None or not host.usable)


def way_on(pod: PodView) -> str:
    """Returns the message that explains how a user can resolve a stuck pod."""
    return f"host {pod.host} does not answer; if it is switched off, add it to spec.recovery.switchedOff"


def held(picture: Picture, wish: Recovery) -> str:
    """Returns a message about the first pod that cannot be stopped without user action, with the remedy.

    The message is empty if there is no such pod.
    """
    for number, pod in sorted(picture.seen.pods.items()):
        if hangs(picture, pod) and not is_off(picture, wish, pod):
            return f"{picture.names.member(number)} cannot be stopped: {way_on(pod)}"
    return ""
