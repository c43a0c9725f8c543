"""Writes the PodDisruptionBudget, and falls back to ``maxUnavailable`` where a policy denies ``minAvailable`` (M19).

Some policies deny the budget itself. Gatekeeper's library admits it, and then denies each write of a StatefulSet that
has no more replicas than ``minAvailable``. An annotation on the budget records either denial.
"""

from __future__ import annotations

from dataclasses import replace

from raftkv_operator.act.backoff import is_rejected
from raftkv_operator.api import constants
from raftkv_operator.api.pods import EvictionBudget
from raftkv_operator.api.types import Names, Object
from raftkv_operator.observe.interfaces import DISRUPTION_BUDGETS, STATEFUL_SETS, Kube, KubeError
from raftkv_operator.observe.object_views import one_line
from raftkv_operator.observe.state import Observed


async def write_budget(kube: Kube, observed: Observed, budget: EvictionBudget) -> None:
    """Sets the evictions that the budget allows."""
    try:
        await _patch(kube, observed, budget)
    except KubeError as error:
        if not budget.min_available or not is_rejected(error):
            raise
        await _patch(kube, observed, replace(budget, min_available=0), error)


async def fall_back_if_denied(kube: Kube, observed: Observed, error: KubeError) -> bool:
    """Stops using ``minAvailable`` if a write was denied because of that field. Returns whether it did."""
    budget = observed.objects.evictions
    if budget is None or not budget.min_available or not is_rejected(error) or "minAvailable" not in error.message:
        return False
    await _patch(kube, observed, replace(budget, min_available=0), error)
    return True


async def prepare_deletion(kube: Kube, observed: Observed, name: str) -> None:
    """Provokes the denial with an update that changes nothing, before the StatefulSet ``name`` is deleted.

    Otherwise only the garbage collector would be denied, when it removes its finalizer.
    """
    if observed.objects.evictions is None or not observed.objects.evictions.min_available:
        return
    if (actual := await kube.get(STATEFUL_SETS, observed.namespace, name)) is not None:
        try:
            await kube.replace(STATEFUL_SETS, observed.namespace, name, actual)
        except KubeError as error:
            await fall_back_if_denied(kube, observed, error)


async def _patch(kube: Kube, observed: Observed, budget: EvictionBudget, denial: KubeError | None = None) -> None:
    patch: Object = {
        "spec": {**budget.limits, "unhealthyPodEvictionPolicy": "AlwaysAllow" if budget.unready_pods else None}
    }
    if denial is not None:
        patch["metadata"] = {"annotations": {constants.ANNOTATION_BUDGET_DENIED: one_line(str(denial))}}
    name = Names(observed.namespace, observed.name).disruption_budget
    await kube.merge(DISRUPTION_BUDGETS, observed.namespace, name, patch)
