"""Types for ``spec.recovery``, a user's request to abandon a cluster and re-create it from a chosen data source."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from raftkv_operator.api.restore import Restore


@dataclass(frozen=True, slots=True)
class Recovery:
    """The parsed ``spec.recovery``. It applies to one cluster ID only, however long it remains in the spec."""

    cluster_id: int
    """ID of the cluster to abandon."""
    member: str = ""
    """Name of the member whose data the new cluster starts with. If empty, and without ``back_to``, the data comes from
    ``spec.bootstrap.restore``."""
    switched_off: tuple[str, ...] = ()
    """Hosts that the user declares powered off. Their pods count as stopped, whatever the Kubernetes API reports."""
    back_to: Restore | None = None
    """The source from which a healthy cluster is restored in place.

    This is the only kind of recovery that runs while there is a leader. The other kinds are meant for a lost quorum,
    and a leader shows that the quorum has returned.
    """

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self | None:
        """Parses ``recovery`` from a validated ``spec``. Returns None if it is unset."""
        group: Mapping[str, Any] | None = spec.get("recovery")
        if group is None:
            return None
        return cls(
            int(group["clusterID"], 16),
            group.get("member", ""),
            tuple(group.get("switchedOff", ())),
            Restore.read(group["backTo"]) if "backTo" in group else None,
        )

    @property
    def origin(self) -> str:
        """A short name for the new cluster's data source. It is used to recognize a request that was seen before."""
        return "backTo" if self.back_to is not None else self.member or "bootstrap.restore"
