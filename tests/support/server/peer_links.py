"""Peer links over a fake engine."""

from __future__ import annotations

import io
from collections.abc import Sequence

from raftkv_node import __version__, _engine
from raftkv_node.releases import FEATURE_LEVEL, ReleaseInfo
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers.frames import FrameKind, members_body
from raftkv_node.server.peers.generations import GenerationReport
from raftkv_node.server.peers.hello import Hello, HelloKind, with_fragment
from raftkv_node.server.peers.links import Peers, PeerTls
from raftkv_node.server.peers.resolver import Resolver
from raftkv_node.server.runtime.log import Logger

OWN, OTHER, THIRD = 1, 2, 3
INBOUND = 1 << 40


def hello(sender: int, to: int = OWN, cluster: int = 0xC1, generation: int = 1) -> Hello:
    return Hello(
        HelloKind.MEMBER,
        cluster,
        sender,
        to,
        bytes([sender]) * 16,
        generation,
        generation,
        with_fragment(f"http://host-{sender}:2380", ReleaseInfo(__version__, FEATURE_LEVEL)),
    )


class Transport:
    """A fake of the engine's peer transport that records all calls."""

    def __init__(self) -> None:
        self.links: dict[int, tuple[str, int]] = {}
        self.accepted: list[int] = []
        self.rejected: list[tuple[int, bytes]] = []
        self.closed: list[int] = []
        self.sent: list[tuple[int, bytes]] = []
        self.told: list[int] = []
        self.broken: set[int] = set()

    def peer_connect(self, link_id: int, host: str, port: int, hello: bytes, tls: object = None) -> None:
        self.links[link_id] = (host, port)

    def peer_disconnect(self, link_id: int) -> None:
        self.links.pop(link_id, None)
        self.closed.append(link_id)

    def peer_accept(self, inbound_id: int, hello_reply: bytes) -> None:
        self.accepted.append(inbound_id)

    def peer_reject(self, inbound_id: int, reason: bytes) -> None:
        self.rejected.append((inbound_id, reason))

    def peer_send(self, frames: Sequence[tuple[int, bytes]]) -> list[int]:
        said = bytes((FrameKind.OPENINGS,)) + b"stored here"
        self.told += [link for link, frame in frames if frame == said]
        self.sent += [one for one in frames if one[0] not in self.broken and one[1] != said]
        return [-1 if link in self.broken else len(frame) for link, frame in frames]


class Host:
    """The handshake of the member under test."""

    def __init__(self) -> None:
        self.newcomers: list[Hello] = []

    def is_newcomer(self, given: Hello) -> bool:
        return given in self.newcomers

    def hello(self, to_id: int) -> Hello:
        return hello(OWN, to_id)

    def refusal(self, given: Hello) -> str | None:
        return None if given.cluster_id == 0xC1 else "another cluster"

    def rejected(self, by: int, reason: str) -> None:
        pass

    def encode_generations(self) -> bytes:
        return b"stored here"

    def handle_generations(self, by: int, data: bytes) -> None:
        GenerationReport.decode(data)
        self.told_by = by

    def members_body(self) -> bytes | None:
        return members_body(0xC1, b"configuration")


class Fixture:
    def __init__(self) -> None:
        self.transport = Transport()
        self.metrics = Metrics()
        self.log = io.StringIO()
        self.host = Host()
        self.peers = Peers(
            self.transport,  # type: ignore[arg-type]  # tls is not looked at
            self.host,
            resolver=Resolver(),
            tls=PeerTls(None, None, None),
            metrics=self.metrics,
            logger=Logger(stream=self.log),
        )

    def up(self, member: int) -> int:
        link = self.peers.link_ids()[member]
        self.peers.handle((_engine.EV_PEER_UP, link, hello(member).encode()))
        return link
