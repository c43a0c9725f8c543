"""One host, as far as the fate of a member hangs on it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.affinity import selects

_CLOSED: Final = ("NoSchedule", "NoExecute")


@dataclass(frozen=True, slots=True)
class HostView:
    """A Node object."""

    exists: bool = True
    ready: bool = True
    since: datetime | None = None
    """Since when it has been ready, or not."""
    cordoned: bool = False
    """Whether a person lets no new pod go there, as before maintenance."""
    labels: Mapping[str, str] = field(default_factory=dict)
    taints: tuple[Mapping[str, Any], ...] = ()

    @property
    def usable(self) -> bool:
        """Whether pods can run there."""
        return self.exists and self.ready

    def closed(self, spec: ClusterSpec) -> str:
        """Why no new pod of a cluster may go there, though it is usable; empty if one may."""
        if self.cordoned:
            return "is cordoned"
        if any(self.labels.get(name) != value for name, value in spec.node_selector.items()):
            return "lacks labels that scheduling.nodeSelector wishes"
        if spec.pod.required_node_terms and not selects(spec.pod.required_node_terms, self.labels):
            return "does not match scheduling.nodeAffinity"
        taints = (one for one in self.taints if one.get("effect") in _CLOSED and not _is_borne(one, spec.tolerations))
        return next((f"has the taint {one['key']}" for one in taints), "")


def _is_borne(taint: Mapping[str, Any], tolerations: Iterable[Mapping[str, Any]]) -> bool:
    """Whether a toleration covers a taint, as Kubernetes compares them."""
    return any(
        one.get("effect") in (None, "", taint["effect"])
        and one.get("key") in (None, "", taint["key"])
        and (one.get("operator") == "Exists" or (one.get("value") or "") == (taint.get("value") or ""))
        for one in tolerations
    )
