"""Types for ``spec.quotas``, which limits the keys and bytes under key prefixes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from raftkv_operator.api.quantities import whole_bytes


@dataclass(frozen=True, slots=True)
class Quota:
    """The limits of one key prefix. A limit of 0 means no limit."""

    prefix: bytes
    max_bytes: int = 0
    max_keys: int = 0
    declared: bool = True
    """Whether the quota comes from ``spec.quotas``. The members store this flag, so that the operator recognizes and
    deletes its own quotas after they are removed from the spec."""

    @property
    def name(self) -> str:
        """The prefix as text for messages."""
        return self.prefix.decode(errors="backslashreplace")


def parse_quotas(spec: Mapping[str, Any]) -> tuple[Quota, ...]:
    """Parses ``quotas`` from a validated ``spec``. Unset means empty, because server-side apply drops an empty list."""
    return tuple(
        Quota(entry["prefix"].encode(), whole_bytes(entry.get("maxBytes", 0)), int(entry.get("maxKeys", 0)))
        for entry in spec.get("quotas", ())
    )


def quota_changes(desired: tuple[Quota, ...], present: tuple[Quota, ...]) -> tuple[list[Quota], list[Quota]]:
    """Returns the quotas to set and the quotas to delete. A quota that was set by command is never deleted."""
    prefixes, unchanged = {quota.prefix for quota in desired}, set(present)
    return (
        [quota for quota in desired if quota not in unchanged],
        [quota for quota in present if quota.declared and quota.prefix not in prefixes],
    )
