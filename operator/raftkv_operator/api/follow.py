"""Types for ``spec.bootstrap.follow``, with which a new cluster replicates a running one until it replaces it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

FOLLOWED_ORIGIN: Final = "a running cluster"
"""The ``ClusterIdentity.origin`` of a replica cluster. It remains after the request is removed from the spec."""


@dataclass(frozen=True, slots=True)
class Follow:
    """The parsed ``spec.bootstrap.follow``."""

    endpoints: tuple[str, ...]
    """Endpoints of all members of the source cluster."""
    ca_secret: str = ""
    client_secret: str = ""
    user_secret: str = ""
    rate_mebibytes: int = 0
    """Maximum read rate from the source, in MiB per second. 0 means unlimited."""
    cutover: bool = False
    source_is_closed: bool = False
    promote: bool = False
    """Whether the replica cluster is to accept writes although its source cannot be reached."""

    @classmethod
    def parse(cls, bootstrap: Mapping[str, Any]) -> Self | None:
        """Parses ``follow`` from a validated ``spec.bootstrap``. Returns None if it is unset."""
        group: Mapping[str, Any] | None = bootstrap.get("follow")
        if group is None:
            return None
        return cls(
            endpoints=tuple(group["endpoints"]),
            ca_secret=group.get("caSecretName", ""),
            client_secret=group.get("clientSecretName", ""),
            user_secret=group.get("userSecretName", ""),
            rate_mebibytes=int(group.get("rate", 0)),
            cutover=bool(group.get("cutover", False)),
            source_is_closed=bool(group.get("sourceIsClosed", False)),
            promote=bool(group.get("promote", False)),
        )

    @property
    def source(self) -> str:
        """The first endpoint, which identifies the source cluster in messages."""
        return self.endpoints[0]


@dataclass(frozen=True, slots=True)
class FollowerPlan:
    """Instructions for the pod that runs `raftkv follow`. They are stored in an annotation of its Deployment."""

    cutover: bool = False
    members: tuple[int, ...] = ()
    """Numbers of the replica cluster's members that the pod connects to."""
    failed: str = ""
    """Why the requested cutover is no longer attempted. Empty if it has not failed."""
    promote: bool = False
    refusal: str = ""
    """Why the requested promotion is no longer attempted. Empty unless the source was found running."""

    def encode(self) -> str:
        """Encodes the plan as the value of the annotation."""
        # An empty refusal is omitted, so that an operator upgrade does not restart the pod.
        fields = {name: value for name, value in asdict(self).items() if value or name != "refusal"}
        return json.dumps(fields, separators=(",", ":"))

    @classmethod
    def decode(cls, text: str) -> Self:
        """Decodes the value of the annotation. Returns the empty plan if the value is malformed."""
        try:
            found = json.loads(text)
            members = tuple(map(int, found["members"]))
            promote, refusal = bool(found.get("promote")), str(found.get("refusal", ""))
            return cls(bool(found["cutover"]), members, str(found["failed"]), promote, refusal)
        except (ValueError, KeyError, TypeError):
            return cls()
