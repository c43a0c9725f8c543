"""``spec.bootstrap.follow``: the living cluster that a new one follows, until it takes that one's place."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

MESSAGE_ONE_BEGINNING: Final = "bootstrap takes restore or follow, not both"
MESSAGE_ENDPOINTS: Final = "bootstrap.follow.endpoints are all http:// or all https://"


@dataclass(frozen=True, slots=True)
class Follow:
    """What a person wishes."""

    endpoints: tuple[str, ...]
    """Of all members of the source."""
    ca_secret: str = ""
    client_secret: str = ""
    user_secret: str = ""
    rate_mebibytes: int = 0
    """Read in a second at most; 0: no bound."""
    cutover: bool = False
    source_is_closed: bool = False
    promote: bool = False
    """Whether the replica cluster is to accept writes without contacting its source."""

    @classmethod
    def parse(cls, bootstrap: Mapping[str, Any]) -> Self | None:
        """Reads a validated ``spec.bootstrap``; None if the cluster follows nobody."""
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
        """The source for people, by its first endpoint."""
        return self.endpoints[0]


@dataclass(frozen=True, slots=True)
class FollowerPlan:
    """What the pod that brings the data over is to do. It is noted on its Deployment."""

    cutover: bool = False
    members: tuple[int, ...] = ()
    """The numbers of the members that it speaks to."""
    failed: str = ""
    """Why no cutover is tried any more, though one is wished."""
    promote: bool = False

    def encode(self) -> str:
        """As an annotation."""
        return json.dumps(asdict(self), separators=(",", ":"))

    @classmethod
    def decode(cls, text: str) -> Self:
        """From an annotation; what a person has spoiled is no plan that anybody wishes."""
        try:
            found = json.loads(text)
            members = tuple(map(int, found["members"]))
            return cls(bool(found["cutover"]), members, str(found["failed"]), bool(found.get("promote")))
        except (ValueError, KeyError, TypeError):
            return cls()
