"""Drops a cluster's default resource requests if a LimitRange rejects them.

The operator may not read LimitRanges, and one can be added at any time. The rejection of a pod is the only evidence.
A pod without requests gets the LimitRange's own defaults.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from raftkv_operator.api.cluster_defaults import REQUESTS
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action

_LIMIT_RANGE_ERROR: Final = re.compile(
    r"(cpu|memory) (usage|max limit to request ratio) per (Container|Pod)"
    r"|must be less than or equal to (cpu|memory) limit"
)
"""The errors for a request that violates a LimitRange's bounds, or exceeds its default limit."""


def drop_if_rejected(view: ClusterView) -> Action | None:
    """Removes the default requests from the cluster identity. No running member restarts."""
    observed, identity = view.observed, view.cluster_identity
    errors = (text for number, text in observed.health.warning_events.items() if number not in observed.pods)
    error = next(filter(_LIMIT_RANGE_ERROR.search, errors), "")
    if not error or not view.spec.pod_defaults.requests:
        return None
    defaults = {key: value for key, value in identity.defaults.items() if key not in REQUESTS.values()}
    text = f"dropping the default resource requests, because a LimitRange rejects them: {error}"
    return WriteIdentity("DropDefaultRequests", replace(identity, defaults=defaults), text)
