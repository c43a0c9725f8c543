"""Selects how much of ``spec.auth`` the operator can apply in a cluster's present state."""

from __future__ import annotations

from enum import Enum, auto

from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.observe.replication import Following, FollowPhase


class UserMode(Enum):
    """The part of a cluster's users, roles and Secrets that one pass compares with the spec."""

    NOTHING = auto()
    """The members cannot answer, or they are closed and need no users in order to open."""
    PROBE = auto()
    """The operator only detects whether authentication is enabled, because the spec or the source owns the users."""
    BEFORE_CUTOVER = auto()
    """A replica cluster has its source's users and rejects changes of them, but its clients need their Secrets."""
    BEFORE_OPENING = auto()
    """The members reject clients until the users are applied and authentication is enabled (M2)."""
    SERVING = auto()
    """The users are applied while clients are connected."""


def user_mode(view: ClusterView, following: Following | None) -> UserMode:
    """Returns the mode for this pass."""
    auth, conf = view.spec.auth, view.configuration
    if conf is None or view.leader is None or view.spec.hibernates:
        return UserMode.NOTHING
    unmanaged = UserMode.PROBE if conf.settings.opened else UserMode.NOTHING
    if auth is None:
        return unmanaged
    # A replica cluster needs its users as soon as the source is fenced, because the clients switch then.
    if following is not None and following.in_progress and not following.is_in(FollowPhase.TAKING_OVER):
        return UserMode.BEFORE_CUTOVER if auth.enabled and following.is_in(FollowPhase.FOLLOWING) else unmanaged
    if conf.settings.opened:
        return UserMode.SERVING
    return UserMode.BEFORE_OPENING if view.sets_up_auth_while_closed else UserMode.NOTHING
