"""A client's call, from its request to its status."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from raftkv_node.api.methods import Method

SECOND = 100
"""Units of the world's time."""
CONNECTION_LOST = "the connection was lost"
DEADLINE_EXCEEDED = "the client's deadline passed"


@dataclass(eq=False)
class Call:
    """A unary or streaming call. Times are in the world's units."""

    method: Method
    request: Any
    user: str = "root"
    stalls_for: int = 0
    """Time for which the client leaves the first part of the response unread."""
    timeout: int = 0
    """Time after which the client cancels a call that may wait indefinitely. 0 means that a response is required."""

    number: int = 0
    client: int = 0
    member: int = 0
    sent_at: int = 0
    deadline: int = 0
    revision: int = 0
    compacted: int = 0
    index: int = 0
    """The committed revision, compact revision and log index when the call was sent."""
    logged_in_at: int = 0
    """Time at which the call's token was requested. 0 if it has none, or if the member had not enabled auth yet."""
    login_indexes: tuple[int, int] = (0, 0)
    """The committed index when the call's token was requested, and when it was returned."""
    token_member: int = 0
    """The only member that knows the call's token, because it could not replicate the login. 0 for other tokens."""
    auth_revision: int = 0
    """The auth revision of the member when the call was sent."""
    on_end: Callable[[], None] = lambda: None

    responses: list[Any] = field(default_factory=list)
    has_goaway: bool = False
    """Whether the member sent a GOAWAY before it ended the call."""
    error: str | None = None
    """None until the call ends, and empty if it has succeeded."""

    @property
    def response(self) -> Any:
        """The last response of a successful call, or else None."""
        return self.responses[-1] if self.error == "" else None

    def __str__(self) -> str:
        return f"{self.method.rpc} {{{brief(self.request)}}} of {self.user}, sent to {self.member} at {self.sent_at}"


def brief(message: object) -> str:
    """Returns a message on one line, with long values cut off."""
    return " ".join(line.strip()[:60] for line in str(message).splitlines())[:1500]
