"""Lets a manually added member discover its ID, by asking the other members which member has its peer URL.

With ``--initial-cluster-state existing``, the flags do not contain the IDs that MemberAdd has assigned. The node
connects to the other members in ``--initial-cluster`` with an ASKING hello. Each responds with the cluster ID and the
configuration. The node retries until a configuration has a member with one of its peer URLs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from raftkv_node import _engine
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.urls import parse_url
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.errors import RaftError
from raftkv_node.releases import FEATURE_LEVEL, ReleaseInfo
from raftkv_node.server.datadir.identity import Identity, Peer
from raftkv_node.server.membership.members import attributes
from raftkv_node.server.peers import dial_errors
from raftkv_node.server.peers.frames import parse_members_frame
from raftkv_node.server.peers.hello import NO_DISK, Hello, HelloError, HelloKind, with_fragment
from raftkv_node.server.peers.links import PeerTls, Transport
from raftkv_node.server.peers.resolver import make_resolver
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.versions import RAFTKV_VERSION

QUERY_INTERVAL_SECONDS = 1.0
FIRST_LINK_ID = 1 << 31
"""The first link ID for discovery connections. Links to members use lower IDs."""


class Discovery:
    """Queries the other members until one of them reports this node's identity."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        transport: Transport,
        logger: Logger,
        tls: PeerTls | None = None,
    ) -> None:
        self._config = config
        self._identity = identity
        self._transport = transport
        self._logger = logger
        self._own = {address.url for address in config.initial_advertise_peer_urls}
        self._urls = [url for _, urls in config.initial_cluster for url in urls if url not in self._own]
        self._resolver = make_resolver(config.resolver)
        self._tls = tls or PeerTls(config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
        self._links: dict[int, str] = {}
        self._answered: set[str] = set()
        """The URLs whose last query has ended with a response, and that have no new query yet."""
        self._next_link = FIRST_LINK_ID
        self._next_query_at = 0.0
        self._last_warning = ""

    def tick(self, now: float) -> None:
        """Sends a query to each member that has none in progress, at most once per `QUERY_INTERVAL_SECONDS`."""
        if now < self._next_query_at:
            return
        self._next_query_at = now + QUERY_INTERVAL_SECONDS
        own_url = with_fragment(self._config.peer_url, ReleaseInfo(RAFTKV_VERSION, FEATURE_LEVEL))
        hello = Hello(HelloKind.ASKING, 0, 0, 0, NO_DISK, 0, 0, own_url).encode()
        for url in self._urls:
            address = parse_url(url)
            target = self._resolver.address(address.host)
            if target is not None and url not in self._links.values():
                tls = self._tls.to(address)
                self._transport.peer_connect(self._next_link, target, address.port, hello, tls)
                self._links[self._next_link] = url
                self._answered.discard(url)
                self._next_link += 1

    def targets(self) -> list[dial_errors.Target]:
        """Returns the members from which a response is due."""
        links = {url: link for link, url in self._links.items()}
        return [
            dial_errors.target(0, url, links.get(url), self._resolver)
            for url in self._urls
            if url not in self._answered
        ]

    def close(self) -> None:
        """Closes all discovery connections."""
        for link in list(self._links):
            self._drop(link)

    def _drop(self, link: int) -> None:
        if link in self._links:
            self._answered.add(self._links.pop(link))
            self._transport.peer_disconnect(link)

    def handle(self, event: tuple[Any, ...]) -> None:
        """Handles an EV_PEER_* event. Inbound connections are rejected, because this node has no identity yet."""
        if event[0] == _engine.EV_PEER_INBOUND:
            self._transport.peer_reject(event[1], b"this node has no identity yet")
        elif event[0] in (_engine.EV_PEER_DOWN, _engine.EV_PEER_REJECTED):
            self._drop(event[1])

    def receive(self, batches: Sequence[tuple[int, list[bytes]]]) -> Identity | None:
        """Processes responses. Returns the identity once a response lists this node's URL, and None until then."""
        for link, frames in batches:
            if link not in self._links:
                continue
            try:
                found = self._find(frames[0])
            except (HelloError, RaftError) as error:
                self._warn_once(f"invalid response from {self._links[link]}: {error}")
                found = None
            self._drop(link)
            if found is not None:
                return found
        return None

    def _find(self, frame: bytes) -> Identity | None:
        cluster_id, encoded = parse_members_frame(frame)
        configuration = Configuration.decode(encoded)
        urls = {member_id: attributes(known).peer_url for member_id, known in configuration.members.items()}
        own = [member_id for member_id, url in urls.items() if url in self._own]
        if not own:
            self._warn_once(
                f"no member of cluster {cluster_id:x} has the URL {', '.join(sorted(self._own))}: add it with etcdctl "
                "member add first"
            )
            return None
        return replace(
            self._identity,
            name=self._config.name,
            cluster_id=cluster_id,
            member_id=own[0],
            peer_url=urls[own[0]],
            client_urls=self._config.client_urls,
            zone=self._config.zone,
            peers=tuple(Peer(member_id, url) for member_id, url in sorted(urls.items()) if member_id != own[0]),
        )

    def _warn_once(self, text: str) -> None:
        if text != self._last_warning:
            self._last_warning = text
            self._logger.warn("waiting to join the cluster", reason=text)
