"""The history that clients observed: operations with their times and responses, and all watch responses.

Requests and responses are etcd's own messages, so a recorder neither copies nor loses anything. Times are in seconds on
one monotonic clock that all clients share. Only their order matters, except for the TTLs of leases.
"""

from __future__ import annotations

import enum
import math
from dataclasses import dataclass, field

from google.protobuf.message import Message
from raftkv_node.pb import rpc_pb2

NEVER = math.inf


class Outcome(enum.Enum):
    OK = "ok"
    """The operation succeeded, so it took effect between its invocation and its response."""
    FAILED = "failed"
    """The operation was rejected and never takes effect."""
    UNKNOWN = "unknown"
    """The operation may have taken effect, may do so at any later time, or may never do so."""


@dataclass(slots=True, eq=False)
class Operation:
    """One call of a client."""

    client: str
    request: Message
    """A request of the KV service, or a LeaseGrant, LeaseRevoke, LeaseKeepAlive or LeaseTimeToLive request."""
    invoked: float
    returned: float = NEVER
    outcome: Outcome = Outcome.UNKNOWN
    response: Message | None = None
    error: str = ""
    """The error message of the response, in etcd's wording."""
    session: str = ""
    """Identifies one client, member and process lifetime, within which reads are monotonic. Empty if there is none."""

    def describe(self) -> str:
        """Returns a one-line, human-readable description."""
        until = "never" if self.returned == NEVER else f"{self.returned:.6f}"
        text = " ".join(str(self.request).split())
        answer = self.error if self.response is None else " ".join(str(self.response).split())
        kind = type(self.request).__name__.removesuffix("Request")
        return f"{self.client} [{self.invoked:.6f}, {until}] {kind} {{{text}}} {self.outcome.value}: {answer[:400]}"


@dataclass(slots=True, eq=False)
class Watch:
    """One watch from creation to end. A resumed watch is a new `Watch` with a start revision."""

    client: str
    request: rpc_pb2.WatchCreateRequest
    responses: list[tuple[float, rpc_pb2.WatchResponse]] = field(default_factory=list)
    """All responses with their times, in order of arrival. The first one has `created` set."""
    complete_to: int = 0
    """The recorder waited long enough that every event up to this revision must be present. 0 means no guarantee."""

    def describe(self) -> str:
        """Returns a one-line, human-readable description."""
        return f"watch of {self.client} {{{' '.join(str(self.request).split())}}}"


@dataclass(slots=True, eq=False)
class History:
    """Everything that clients observed of one cluster since its key space was empty (revision 1)."""

    operations: list[Operation] = field(default_factory=list)
    watches: list[Watch] = field(default_factory=list)
