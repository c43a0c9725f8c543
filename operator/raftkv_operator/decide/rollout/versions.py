"""Chooses the version and options that members run if those in the spec cannot be started.

After the cluster's feature level has been raised, a release that does not support it exits at startup. An older
``spec.version`` is therefore rejected before it has any effect, and so is a rollback beyond the previous release. The
rest of the spec still applies: members recover, join and leave with their current version. Only rolling restarts wait
until the user corrects the version, so that no member moves forward while a rollback is intended.
"""

from __future__ import annotations

from collections import Counter

from raftkv_operator.api import constants
from raftkv_operator.api.options import NodeOptions
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.supported import is_unsupported, required_version
from raftkv_operator.api.versions import latest
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Stall
from raftkv_operator.observe.state import Observed


def usable_options(requested: NodeOptions, observed: Observed) -> NodeOptions:
    """Returns the requested options if they are valid, and otherwise those of the newest member."""
    if not requested.validation_error:
        return requested
    newest = max(observed.sets.values(), key=lambda workload: workload.number, default=None)
    flags = newest.template.settings.get("options") if newest is not None else None
    return NodeOptions(flags or {})


def is_rejected(requested: str, observed: Observed) -> bool:
    """Returns whether the members cannot return to a version. An unsupported cluster is never upgraded unasked."""
    is_supported = bool(observed.sets) and not any(is_unsupported(one.version) for one in observed.sets.values())
    return observed.too_old(requested) or (is_supported and is_unsupported(requested))


def startable_version(requested: str, observed: Observed) -> str:
    """Returns the first startable of these versions: the requested, the StatefulSets' most common, and the oldest.

    A running cluster before the previous release keeps its version, whatever is requested (``old_cluster``).
    """
    if observed.unsupported_version and observed.cluster_identity is not None:
        return observed.unsupported_version
    if not is_rejected(requested, observed):
        return requested
    counts = Counter(
        workload.version
        for workload in observed.sets.values()
        if workload.version and not observed.too_old(workload.version)
    )
    return (
        latest([version for version, count in counts.items() if count == max(counts.values())])
        or observed.oldest_version
    )


def rejection(view: ClusterView) -> Stall | None:
    """Returns a stall if the options in the spec are invalid or its version is too old, otherwise None."""
    observed = view.observed
    if observed.rejected.options:
        text = f"{observed.rejected.options}. No member was restarted"
        return Stall(constants.REASON_OPTIONS, text, Remedy("CorrectSpec", "Correct spec.options"))
    if not observed.rejected.version:
        return None
    text = (
        f"version {observed.rejected.version} (spec.version) is too old: this cluster requires "
        f"{required_version(observed.oldest_version)} or later. "
        f"No member was restarted, and the members keep running {view.spec.version}"
    )
    command = patch_spec(observed.namespace, observed.name, {"version": view.spec.version})
    remedy = Remedy("SetVersion", "Set spec.version to the members' version", command)
    return Stall(constants.REASON_TOO_OLD, text, remedy)
