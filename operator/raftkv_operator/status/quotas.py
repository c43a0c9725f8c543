"""Reports whether the quotas in ``spec.quotas`` are in force. Their usage changes continuously and is a metric."""

from __future__ import annotations

from typing import Final

from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.api.quotas import quota_changes
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.admin_types import Configuration
from raftkv_operator.observe.state import Observed
from raftkv_operator.status.condition import Condition

QUOTAS_APPLIED: Final = "QuotasApplied"


def quota_conditions(spec: ClusterSpec | None, observed: Observed, old: ClusterStatus) -> list[Condition]:
    """Returns the ``QuotasApplied`` condition, or nothing if no quota is or was declared.

    Only the leader reports the quotas. Without a leader, the condition keeps its value until the spec changes.
    """
    conf = observed.configuration
    if spec is not None and conf is not None:
        # The condition outlives the last quota, so that `kubectl wait` also works for that edit.
        is_in_use = spec.quotas or any(quota.declared for quota in conf.quotas) or find_condition(old, QUOTAS_APPLIED)
        return _compared(spec, conf) if is_in_use else []
    if old.get("observedGeneration") == observed.resource.generation:
        return [
            Condition(QUOTAS_APPLIED, entry["status"], entry["reason"], entry.get("message", ""))
            for entry in old.get("conditions", ())
            if entry["type"] == QUOTAS_APPLIED
        ]
    return [] if spec is None or not spec.quotas else [Condition(QUOTAS_APPLIED, "Unknown", "NotObserved", "")]


def _compared(spec: ClusterSpec, conf: Configuration) -> list[Condition]:
    to_set, to_delete = quota_changes(spec.quotas, conf.quotas)
    if pending := [*to_set, *to_delete]:
        return [
            Condition(QUOTAS_APPLIED, "False", "Pending", f"The quota of prefix {pending[0].name!r} is out of date")
        ]
    by_command = len(conf.quotas) - len(spec.quotas)
    text = f"Quotas in force: {len(spec.quotas)} from spec.quotas, {by_command} set by command"
    return [Condition(QUOTAS_APPLIED, "True", "Applied", text)]
