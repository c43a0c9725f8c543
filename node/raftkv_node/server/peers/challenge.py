"""Decides whether a newcomer, which is a peer with an unknown log generation, is a second process of its member (M5).

A copy of a data directory dials the original's peers. Accepting it would stop the original permanently. A member
therefore first opens a new connection to the URL in its configuration, and sends an ASKING hello, which every release
answers. An existing link is no evidence, because it stays up for seconds after the peer's host has failed.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raftkv_node.server.peers.hello import Hello, HelloError

MAX_CHALLENGES: Final = 128
MAX_CHALLENGE_SECONDS: Final = 5.0
"""Limit for a long election timeout. The engine closes a connection whose hello is undecided for ten seconds."""


class Challenge:
    """The question of which process answers at a newcomer's URL."""

    def __init__(self, newcomer: Hello, url: str, link_id: int, timeout_seconds: float) -> None:
        self._newcomer = newcomer
        self._url = url
        self._timeout_seconds = self._left_seconds = min(timeout_seconds, MAX_CHALLENGE_SECONDS)
        self.link_id = link_id
        self.is_open = True
        self.refusal: str | None = None

    def elapse(self, seconds: float) -> None:
        """Counts silence. A pause of this process counts only in part, because the answer may be waiting."""
        self._left_seconds -= min(seconds, self._timeout_seconds / 2)
        self.is_open = self.is_open and self._left_seconds > 0

    def answer(self, data: bytes) -> None:
        """Ends the challenge with the hello, or the rejection, of the process at the URL."""
        self.is_open = False
        with suppress(HelloError):
            found, new = Hello.decode(data), self._newcomer
            if _disk(found) == _disk(new) and (found.generation, found.nonce) != (new.generation, new.nonce):
                self.refusal = (
                    f"member {new.from_id:x} is already running at {self._url}: stop the process on the copy of its "
                    "data directory, and restore a snapshot to create a separate cluster"
                )


def _disk(hello: Hello) -> tuple[int, int, bytes]:
    return hello.cluster_id, hello.from_id, hello.disk_uuid
