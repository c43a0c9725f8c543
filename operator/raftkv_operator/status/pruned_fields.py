"""Remembers status fields that the API server did not store as they were written.

A CRD that is older than the operator prunes the fields that it does not know. The stored status then never matches the
written one. The operator would repeat the write in every pass, and timestamps kept in the status, such as a member's
``missingSince``, would restart each time. The operator therefore uses the written value for as long as the stored value
is the one that resulted from that write.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from raftkv_operator.api.types import Object


class PrunedFields:
    """The status fields of one object whose stored values differ from the written ones."""

    def __init__(self) -> None:
        self._pruned: dict[str, tuple[Any, Any]] = {}
        """Maps each field name to the value that the server stored and the value that was written."""

    def record_write(self, written: Mapping[str, Any], fields: Iterable[str], stored: Mapping[str, Any]) -> None:
        """Records which ``fields`` differ between the request (``written``) and the response (``stored``)."""
        for name in fields:
            self._pruned.pop(name, None)
            if stored.get(name) != written[name]:
                self._pruned[name] = (stored.get(name), written[name])

    def record_rejection(self, written: Mapping[str, Any], fields: Iterable[str], before: Mapping[str, Any]) -> None:
        """Records that the server rejected a write, so that ``fields`` still have their previous stored values."""
        for name in fields:
            stored = self._pruned[name][0] if name in self._pruned else before.get(name)
            self._pruned[name] = (stored, written[name])

    def restore(self, cluster: Object) -> Object:
        """Returns the custom resource with the written values in place of the status fields that were not stored."""
        status: Mapping[str, Any] = cluster.get("status") or {}
        if status.keys() <= {"observedGeneration"}:  # the CRD supplies this field by default
            return cluster  # the status was lost, so it must be written again
        lost = {name: written for name, (stored, written) in self._pruned.items() if status.get(name) == stored}
        return {**cluster, "status": {**status, **lost}} if lost else cluster
