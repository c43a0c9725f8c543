"""Manages the connections to the other members, and sends and receives frames (`frames.py`) on them.

Each member keeps one outbound connection (a "link") to every other member, so each pair has two connections. A member
receives on both. It sends Raft messages on the one that was ready first (the "route"), for as long as that stays open.
A malformed frame closes the connection on which it arrived.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Protocol

from raftkv_node import _engine
from raftkv_node.config.urls import Address, parse_url
from raftkv_node.raft.errors import MessageError
from raftkv_node.raft.messages import APPEND_RESPONSE, REJECT, Message, frame_message
from raftkv_node.server.metrics.counters import ROUND_TRIP_BUCKETS, Metrics
from raftkv_node.server.peers.challenge import MAX_CHALLENGES, Challenge
from raftkv_node.server.peers.frames import (
    ForwardedRequest,
    ForwardedResponse,
    FrameKind,
    parse_refusal_frame,
    parse_request_frame,
    parse_response_frame,
    refusal_frame,
    request_frame,
    response_frame,
    take_messages,
)
from raftkv_node.server.peers.hello import BOOTSTRAPPED, Hello, HelloDeferred, HelloError, HelloKind, is_outdated_disk
from raftkv_node.server.peers.resolver import Resolver
from raftkv_node.server.runtime.log import Logger, member
from raftkv_node.server.transport.certificates import PortCertificates
from raftkv_node.server.transport.listeners import tls_for
from raftkv_node.util.histogram import Histogram

PING_INTERVAL_SECONDS: Final = 5.0
REFUSED_PAUSE_SECONDS: Final = 1.0
"""Delay before reconnecting to a member whose hello was rejected, for example because of its release."""
REFUSALS_REPEATED_SECONDS: Final = 60.0
"""Interval at which the same rejection is logged again. A rejected peer retries many times per second."""
MAX_LOGGED_REFUSALS: Final = 1000
FULL_FRAME_BYTES: Final = 256 << 10
"""A frame of this size takes no further message. A peer reads only whole frames, so on a slow link a much larger one
would silence the leader for longer than an election timeout."""
MAX_HELD_BYTES: Final = 4 << 20
"""Once a connection with an undecided hello has received this many bytes, its further frames are dropped."""


_RAFT_KIND: Final = int(FrameKind.RAFT)
_ACKS_KIND: Final = int(FrameKind.ACKS)
_RAFT: Final = bytes((FrameKind.RAFT,))
_ACKS: Final = bytes((FrameKind.ACKS,))
_OPENINGS: Final = bytes((FrameKind.OPENINGS,))


class Transport(Protocol):
    """The part of the engine that links need."""

    def peer_connect(
        self, link_id: int, host: str, port: int, hello: bytes, tls: _engine.TlsConfig | None = None
    ) -> None: ...
    def peer_disconnect(self, link_id: int) -> None: ...
    def peer_accept(self, inbound_id: int, hello_reply: bytes) -> None: ...
    def peer_reject(self, inbound_id: int, reason: bytes) -> None: ...
    def peer_send(self, frames: Sequence[tuple[int, bytes]]) -> list[int]: ...


@dataclass(slots=True)
class Link:
    """This member's outbound connection to another member."""

    member_id: int
    url: str
    address: str | None = None
    """The address that the engine connects to. None while the host name has no address."""
    up: bool = False
    last_refusal: str = ""
    has_dial_failed: bool = False
    """Whether no process has answered since the link was created or was last up."""
    is_refused: bool = False
    """Whether this member has rejected the peer's hello. The connection only delivers the reason."""


@dataclass(slots=True)
class DeferredHello:
    """A connection on which this member cannot decide yet."""

    event: tuple[Any, ...]
    frames: list[bytes] = field(default_factory=list)
    """The frames received meanwhile. A peer that has accepted this member's link may send on it at once."""
    held_bytes: int = 0

    def hold(self, frames: list[bytes]) -> None:
        """Keeps frames until the decision, because a forwarded request that is dropped is not sent again."""
        if self.held_bytes < MAX_HELD_BYTES:
            self.frames += frames
            self.held_bytes += sum(map(len, frames))


@dataclass(frozen=True)
class PeerTls:
    """The TLS settings for outbound peer connections. The server name is the host of each peer URL."""

    cert_file: Path | None
    key_file: Path | None
    ca_file: Path | None
    certificates: PortCertificates | None = None
    """The loaded certificates, which are renewed while connections use them."""
    mode: str = "url"
    """The value of ``--peer-tls``."""

    def to(self, url: Address) -> _engine.TlsConfig | None:
        """Returns the TLS configuration for connecting to the member at `url`, or None for plaintext."""
        return tls_for(url, self.mode, self._client(url.host) if url.tls or self.mode != "url" else None)

    def _client(self, host: str) -> _engine.TlsConfig:
        if self.certificates is not None and self.certificates.tls is not None:
            return self.certificates.tls.named(host)
        cert, key, ca = (str(path) if path else None for path in (self.cert_file, self.key_file, self.ca_file))
        return _engine.TlsConfig(cert_file=cert, key_file=key, ca_file=ca, server_name=host)


class Handshake(Protocol):
    """The handshake logic that `Peers` runs at the start of each connection."""

    def hello(self, to_id: int) -> Hello:
        """Returns this member's hello for the member `to_id`."""

    def is_newcomer(self, hello: Hello) -> bool:
        """Returns whether the hello is from this cluster, and its log generation is not the last known one."""

    def refusal(self, hello: Hello) -> str | None:
        """Returns the reason for rejecting a peer's hello, or None. An accepted hello is recorded.

        Raises :class:`HelloDeferred` if it cannot decide yet. `Peers.resume_handshakes` then presents the hello again.
        """

    def rejected(self, by: int, reason: str) -> None:
        """Handles the rejection of this node's hello by the member `by`."""

    def encode_generations(self) -> bytes:
        """Returns the members' log generations that this node has stored, as an encoded :class:`GenerationReport`."""

    def handle_generations(self, by: int, data: bytes) -> None:
        """Processes the log generations that the member `by` has stored. Raises :class:`HelloError` if malformed."""

    def members_body(self) -> bytes | None:
        """Returns the cluster ID and configuration for a node that asks for its own ID, or None if not known yet."""


class Peers:
    """Tracks each member's outbound link and inbound connections, and routes frames over them."""

    def __init__(
        self,
        transport: Transport,
        handshake: Handshake,
        *,
        resolver: Resolver,
        tls: PeerTls,
        metrics: Metrics,
        logger: Logger,
        challenge_seconds: float = 1.0,
    ) -> None:
        self._challenge_seconds = challenge_seconds
        self._challenges: dict[int, Challenge] = {}
        """The challenges of the undecided inbound connections."""
        self._transport = transport
        self._handshake = handshake
        self._resolver = resolver
        self._tls = tls
        self._metrics = metrics
        self._log = logger
        self._next_link_id = 1
        self._links: dict[int, Link] = {}
        self._link_of: dict[int, int] = {}
        self._inbound: dict[int, int] = {}
        self._inbound_of: dict[int, int] = {}
        self._generation_of: dict[int, int] = {}
        """The peer's log generation for each inbound and outbound connection."""
        self._deferred: dict[int, DeferredHello] = {}
        self._route: dict[int, int] = {}
        self._urls: dict[int, str] = {}
        self._unreachable: dict[int, str] = {}
        self._next_ping = self._last_tick = 0.0
        self._refused_until: dict[int, float] = {}
        self._refusals: set[str] = set()
        self._forget_refusals: float | None = None
        self.requests: list[ForwardedRequest] = []
        self.responses: list[ForwardedResponse] = []
        self.dropped: set[int] = set()
        """Members to which messages were lost because of a full queue or a lost connection. They must be reported to
        the Raft core."""
        self.rerouted: set[int] = set()
        """Members whose route or link has closed, whose route is new, or that are now gone. Earlier frames may be
        lost."""

    # -- connections ---------------------------------------------------------------------------------------------------

    @property
    def connected(self) -> frozenset[int]:
        """IDs of the members to which frames can currently be sent."""
        return frozenset(self._route)

    @property
    def known(self) -> frozenset[int]:
        """IDs of the members to which this member tries to keep a link."""
        return frozenset(self._urls)

    @property
    def urls(self) -> Mapping[int, str]:
        """The peer URL of each member in `known`."""
        return self._urls

    def is_gone(self, member_id: int) -> bool:
        """Returns whether all connections to a member have closed, and dialing it again has failed.

        Closed connections alone prove nothing, because a proxy or a firewall may have reset them.
        """
        link_id = self._link_of.get(member_id)
        return member_id not in self._route and (link_id is None or self._links[link_id].has_dial_failed)

    def link_ids(self) -> dict[int, int]:
        """Returns the ID of the outbound link to each member."""
        return {link.member_id: link_id for link_id, link in self._links.items()}

    def routes(self) -> dict[int, int]:
        """Returns the connection that frames to each member use, or its link if the member is not connected."""
        return self.link_ids() | self._route

    def set_members(self, urls: Mapping[int, str]) -> None:
        """Keeps links to exactly the members in `urls`.

        A member's URL is updated before the member moves, so its old link is kept for as long as it works. The response
        to the update request may still be in flight on that link.
        """
        if urls == self._urls:
            return
        for member_id in [peer_id for peer_id, url in self._urls.items() if urls.get(peer_id) != url]:
            link_id = self._link_of.get(member_id)
            if member_id not in urls or link_id is None or not self._links[link_id].up:
                self._drop_link(member_id)
            self._unreachable.pop(member_id, None)
            self._refused_until.pop(member_id, None)
        self._urls = dict(urls)
        self._connect_missing()

    def _connect_missing(self) -> None:
        """Connects to members that have no link, or whose link is down and whose address has changed."""
        for member_id, url in self._urls.items():
            if self._refused_until.get(member_id, 0.0) > self._last_tick:
                continue
            try:
                self._connect(member_id, url)
            except ValueError as error:
                self._cannot_connect(member_id, url, str(error))

    def _connect(self, member_id: int, url: str) -> None:
        """Creates or replaces the link to one member, if that is needed.

        Raises ValueError if no link is possible, for example for an https URL without certificates, or for a host name
        that TLS rejects.
        """
        link_id = self._link_of.get(member_id)
        address = parse_url(url)
        target = self._resolver.address(address.host)
        if link_id is not None:
            link = self._links[link_id]
            is_current = target is None or (link.address == target and link.url == url)
            if link.up or (is_current and not link.is_refused):
                return
            self._drop_link(member_id)
        if target is None:
            return
        link_id = self._dial(address, target, self._handshake.hello(member_id))
        self._links[link_id] = Link(member_id, url, target)
        self._link_of[member_id] = link_id
        self._unreachable.pop(member_id, None)

    def _dial(self, address: Address, target: str, hello: Hello) -> int:
        """Returns the ID of a new outbound connection. Raises ValueError."""
        link_id = self._next_link_id
        self._next_link_id += 1
        self._transport.peer_connect(link_id, target, address.port, hello.encode(), self._tls.to(address))
        return link_id

    def _cannot_connect(self, member_id: int, url: str, reason: str) -> None:
        """Logs once that no link can be created. It is retried on every tick, because missing files may appear."""
        if self._unreachable.get(member_id) != reason:
            self._unreachable[member_id] = reason
            self._log.warn("cannot connect to peer", peer=member(member_id), url=url, reason=reason)

    def _drop_link(self, member_id: int) -> None:
        link_id = self._link_of.pop(member_id, None)
        if link_id is not None:
            del self._links[link_id]
            self._deferred.pop(link_id, None)
            self._generation_of.pop(link_id, None)
            self._transport.peer_disconnect(link_id)
            self._choose_route(member_id)

    def refuse_removed(self, removed: Iterable[int]) -> None:
        """Closes the remaining inbound connections of members whose removal is now committed (M4)."""
        for member_id in removed:
            for connection in self._inbound_from(member_id):
                self._transport.peer_disconnect(connection)

    def disconnect(self, members: Iterable[int]) -> None:
        """Closes all existing connections with these members. New connections go through the handshake again."""
        for member_id in members:
            for connection in self._inbound_from(member_id):
                self._transport.peer_disconnect(connection)
                self._closed(connection)
            self._drop_link(member_id)

    def _inbound_from(self, member_id: int) -> list[int]:
        """Returns all inbound connections from a member. An earlier one may still be open."""
        return [connection for connection, sender in self._inbound.items() if sender == member_id]

    def _record_hello(self, connection: int, hello: Hello) -> None:
        """Records an accepted hello, and closes the member's connections from earlier log generations (M5).

        If a disk was copied and both copies run, the older process may have voted in a term in which the newer one
        votes differently. The older process soon learns that it is outdated (`Admission.handle_generations`). The
        messages that it sent before then must not count alongside those of the newer process.
        """
        member_id = hello.from_id
        self._generation_of[connection] = hello.generation
        for other in self._inbound_from(member_id):
            if self._generation_of[other] < hello.generation:
                self._transport.peer_disconnect(other)
                self._closed(other)
        link_id = self._link_of.get(member_id)
        if link_id is not None and self._generation_of.get(link_id, hello.generation) < hello.generation:
            self._drop_link(member_id)

    def _working_link(self, member_id: int) -> int | None:
        link_id = self._link_of.get(member_id)
        return link_id if link_id is not None and self._links[link_id].up else None

    def _choose_route(self, member_id: int) -> None:
        """Selects the connection for sending to a member.

        A working route stays. Frames on a second connection would overtake those that are queued on the first. A
        follower rejects such appends, and the leader would send all of them again.
        """
        link_id = self._working_link(member_id)
        working: list[int] = [] if link_id is None else [link_id]
        if member_id in self._inbound_of:
            working.append(self._inbound_of[member_id])
        if member_id in self._route and self._route[member_id] in working:
            return
        if working:
            self._route[member_id] = working[0]
            self.rerouted.add(member_id)
        elif self._route.pop(member_id, None) is not None:
            self.rerouted.add(member_id)
            self.dropped.add(member_id)
            disconnections = self._metrics.peer_disconnections
            disconnections[member_id] = disconnections.get(member_id, 0) + 1

    # -- events -------------------------------------------------------------------------------------------------------

    def handle(self, event: tuple[Any, ...]) -> None:
        """Handles one EV_PEER_* event from the engine."""
        connection = event[1]
        self._deferred.pop(connection, None)  # a later event means that the connection of that hello is closed
        try:
            self._handle_event(event)
        except HelloDeferred:
            self._deferred[connection] = DeferredHello(event)
            return
        challenge = self._challenges.pop(connection, None)
        if challenge is not None:
            self._transport.peer_disconnect(challenge.link_id)

    def resume_handshakes(self) -> list[tuple[int, list[bytes]]]:
        """Presents the deferred hellos again, in the order in which they arrived.

        Returns the frames that were held for the connections that are now decided. Pass them to `receive`.
        """
        released: list[tuple[int, list[bytes]]] = []
        for connection, deferred in list(self._deferred.items()):
            self.handle(deferred.event)
            if connection in self._deferred:
                self._deferred[connection] = deferred
            elif deferred.frames:
                released.append((connection, deferred.frames))
        return released

    def _handle_event(self, event: tuple[Any, ...]) -> None:
        kind, connection = event[0], event[1]
        if kind == _engine.EV_PEER_INBOUND:
            self._handle_inbound_hello(connection, event[2], event[3])
        elif kind == _engine.EV_PEER_INBOUND_CLOSED:
            self._closed(connection)
        elif connection in self._links:
            self._handle_link_event(event, self._links[connection])
        elif kind in (_engine.EV_PEER_UP, _engine.EV_PEER_REJECTED):
            for inbound, challenge in list(self._challenges.items()):
                if challenge.link_id == connection and challenge.is_open:
                    challenge.answer(event[2])
                    self.handle(self._deferred[inbound].event)

    def _handle_link_event(self, event: tuple[Any, ...], link: Link) -> None:
        kind, link_id = event[0], event[1]
        link.has_dial_failed = kind == _engine.EV_PEER_DIAL_FAILED
        if link.is_refused:  # The engine would otherwise dial again before the pause has ended.
            self._drop_link(link.member_id)
        elif kind == _engine.EV_PEER_UP:
            self._up(link_id, link, event[2])
        elif kind == _engine.EV_PEER_DOWN:
            link.up = False
            self.rerouted.add(link.member_id)
            self._generation_of.pop(link_id, None)
            self._choose_route(link.member_id)
            self._log.info("peer link is down", peer=member(link.member_id), url=link.url)
            if link.url != self._urls.get(link.member_id):
                self._drop_link(link.member_id)
        elif kind == _engine.EV_PEER_REJECTED:
            reason = event[2].decode(errors="replace")
            if reason != link.last_refusal:
                link.last_refusal = reason
                self._handle_rejection(link.member_id, reason)
        elif link.member_id not in self._route:
            self.rerouted.add(link.member_id)

    def _handle_rejection(self, by: int, reason: str) -> None:
        if self._should_log(f"{by} {reason}"):
            self._log.warn("peer rejected this member", peer=member(by), reason=reason)
        self._handshake.rejected(by, reason)

    def _challenge(self, connection: int, hello: Hello) -> str | None:
        """Returns a reason for rejection if another process answers at the sender's URL. Raises `HelloDeferred`."""
        url = self._urls.get(hello.from_id)
        if url is None or not self._handshake.is_newcomer(hello):
            return None
        if connection not in self._challenges:
            if len(self._challenges) >= MAX_CHALLENGES:
                return f"{MAX_CHALLENGES} other peers are waiting for their handshakes: try again"
            try:
                address = parse_url(url)
                target = self._resolver.address(address.host)
                if target is None:
                    return None
                link_id = self._dial(address, target, replace(self._handshake.hello(0), kind=HelloKind.ASKING))
            except ValueError:  # No process can answer. `_connect_missing` logs the reason.
                return None
            self._challenges[connection] = Challenge(hello, url, link_id, self._challenge_seconds)
        if self._challenges[connection].is_open:
            raise HelloDeferred
        return self._challenges[connection].refusal

    def _handle_inbound_hello(self, connection: int, data: bytes, address: str) -> None:
        try:
            hello = Hello.decode(data)
        except HelloError as error:
            self._refuse(connection, str(error), address)
            return
        # Any release may ask. One that is too old is rejected when it connects as a member.
        if hello.kind == HelloKind.ASKING:
            if hello.from_id:  # A challenge requires no configuration, so repair mode answers it too.
                self._transport.peer_accept(connection, self._handshake.hello(0).encode())
                return
            frame = self._handshake.members_body()
            if frame is None:
                self._refuse(connection, "this member has no configuration yet", address)
                return
            self._transport.peer_accept(connection, self._handshake.hello(0).encode())
            self._transport.peer_send([(connection, bytes((FrameKind.MEMBERS,)) + frame)])
            return
        refusal = self._challenge(connection, hello) or self._handshake.refusal(hello)
        if refusal is not None:
            self._refuse(connection, refusal, address)
            return
        self._transport.peer_accept(connection, self._handshake.hello(hello.from_id).encode())
        self._inbound[connection] = hello.from_id
        self._inbound_of[hello.from_id] = connection
        self._record_hello(connection, hello)
        self._choose_route(hello.from_id)
        self._send_frame(connection, _OPENINGS + self._handshake.encode_generations())

    def _refuse(self, connection: int, reason: str, address: str) -> None:
        self._transport.peer_reject(connection, reason.encode())
        if self._should_log(reason):
            self._log.warn("rejected peer connection", address=address, reason=reason)

    def _should_log(self, reason: str) -> bool:
        """Returns True, and remembers `reason`, if this rejection has not been logged recently."""
        if reason in self._refusals or len(self._refusals) >= MAX_LOGGED_REFUSALS:
            return False
        self._refusals.add(reason)
        return True

    def _closed(self, connection: int) -> None:
        self._generation_of.pop(connection, None)
        member_id = self._inbound.pop(connection, None)
        if member_id is not None and self._inbound_of.get(member_id) == connection:
            del self._inbound_of[member_id]
            self._choose_route(member_id)

    def _up(self, link_id: int, link: Link, data: bytes) -> None:
        try:
            hello = Hello.decode(data)
        except HelloError as error:
            self._refuse_link(link_id, link, str(error))
            return
        refusal = self._handshake.refusal(hello)
        if refusal is None and hello.from_id != link.member_id:
            refusal = f"member {hello.from_id:x} responded instead of member {link.member_id:x}"
        if refusal is not None:
            self._refuse_link(link_id, link, refusal, hello.generation, hello.nonce)
            return
        link.up = True
        link.last_refusal = ""
        self._record_hello(link_id, hello)
        self._choose_route(link.member_id)
        self._log.info("peer link is up", peer=member(link.member_id), url=link.url)
        self._send_frame(link_id, _OPENINGS + self._handshake.encode_generations())

    def _refuse_link(self, link_id: int, link: Link, reason: str, generation: int = 0, nonce: int = 0) -> None:
        """Stops using a link whose peer this member has rejected, and dials again after a pause.

        A peer with a wrong disk must learn the reason, because its configuration may list no member to dial. It would
        otherwise lead a cluster of its own (M5). Earlier releases understand only the generations. A peer with another
        disk does not receive them, because it may be a new cluster that merely has the same IDs.
        """
        if self._should_log(f"{link.url} {reason}"):
            self._log.warn(
                "closed peer link after a failed handshake", peer=member(link.member_id), url=link.url, reason=reason
            )
        self._refused_until[link.member_id] = self._last_tick + REFUSED_PAUSE_SECONDS
        if is_outdated_disk(reason):
            self._send_frame(link_id, _OPENINGS + self._handshake.encode_generations())
        elif BOOTSTRAPPED not in reason:
            self._drop_link(link.member_id)
            return
        self._send_frame(link_id, refusal_frame(generation, nonce, reason))
        link.is_refused = True  # Closing the connection now could discard these frames.

    def tick(self, now: float) -> None:
        """Resolves names again and reconnects where links are down, and periodically measures round-trip times."""
        for connection, challenge in list(self._challenges.items()):
            challenge.elapse(now - self._last_tick)
            self.handle(self._deferred[connection].event)
        self._last_tick = now
        if len(self._link_of) < len(self._urls) or not all(link.up for link in self._links.values()):
            self._connect_missing()
        if self._refusals and self._forget_refusals is None:
            self._forget_refusals = now + REFUSALS_REPEATED_SECONDS
        elif self._forget_refusals is not None and now >= self._forget_refusals:
            self._refusals.clear()
            self._forget_refusals = None
        if now >= self._next_ping:
            self._next_ping = now + PING_INTERVAL_SECONDS
            frame = bytes((FrameKind.PING,)) + struct.pack("<d", now)
            self._transport.peer_send(
                [(self._link_of[peer_id], frame) for peer_id in self._route if peer_id in self._link_of]
            )

    # -- frames -------------------------------------------------------------------------------------------------------

    def receive(self, batches: Iterable[tuple[int, list[bytes]]], now: float) -> list[Message]:
        """Decodes frames, and returns their Raft messages in order.

        Forwarded requests and their responses are appended to ``requests`` and ``responses``.
        """
        messages: list[Message] = []
        for connection, frames in batches:
            sender = self._sender(connection)
            if sender is None:
                if connection in self._deferred:
                    self._deferred[connection].hold(frames)
                continue
            received = self._metrics.peer_received_bytes
            total_bytes = received.get(sender, 0)
            try:
                for frame in frames:
                    total_bytes += len(frame)
                    kind = frame[0]
                    if kind in (_RAFT_KIND, _ACKS_KIND):
                        take_messages(frame, sender, messages)
                    else:
                        self._handle_frame(connection, sender, frame, now)
            except (MessageError, HelloError, struct.error, IndexError) as error:
                self._log.warn("peer sent an invalid frame", peer=member(sender), error=str(error))
                self._close_connection(connection, sender)
            received[sender] = total_bytes
        return messages

    def _sender(self, connection: int) -> int | None:
        link = self._links.get(connection)
        if link is not None:
            return link.member_id if link.up else None
        return self._inbound.get(connection)

    def _close_connection(self, connection: int, sender: int) -> None:
        if connection in self._links:
            self._drop_link(sender)
        else:
            self._transport.peer_disconnect(connection)

    def _handle_frame(self, connection: int, sender: int, frame: bytes, now: float) -> None:
        kind = frame[0]
        if kind in (FrameKind.REQUEST, FrameKind.USERS):
            self.requests.append(parse_request_frame(frame, connection, sender))
        elif kind == FrameKind.RESPONSE:
            self.responses.append(parse_response_frame(frame))
        elif kind == FrameKind.PING:
            self._transport.peer_send([(connection, bytes((FrameKind.PONG,)) + frame[1:])])
        elif kind == FrameKind.PONG:
            trips = self._metrics.round_trips
            if sender not in trips:
                trips[sender] = Histogram(ROUND_TRIP_BUCKETS)
            trips[sender].add(now - struct.unpack("<d", frame[1:])[0])
        elif kind == FrameKind.OPENINGS:
            self._handshake.handle_generations(sender, frame[1:])
        elif kind == FrameKind.REFUSAL:
            own = self._handshake.hello(sender)
            generation, nonce, reason = parse_refusal_frame(frame)
            # The sender's engine may have reconnected since it received the hello of an earlier process.
            if (generation, nonce) == (own.generation, own.nonce):
                self._handle_rejection(sender, reason)
        else:
            raise MessageError(f"unknown frame kind {kind}")

    def send(self, messages: Sequence[Message]) -> None:
        """Sends Raft messages. A message that cannot be sent is dropped, and its recipient is added to `dropped`."""
        frames: list[tuple[int, list[bytes]]] = []
        open_frames: dict[int, list[bytes]] = {}
        open_bytes = 0
        routes = self._route
        for message in messages:
            to = message.to
            if to not in routes:
                self._not_sent(to)
                continue
            parts = open_frames.get(to)
            if parts is None:
                open_frames[to] = parts = [_ACKS]
                frames.append((to, parts))
            if message.type != APPEND_RESPONSE or message.flags & REJECT:
                parts[0] = _RAFT
            frame_message(message, parts)
            open_bytes += message.entries.size_bytes + len(message.data)
            if open_bytes >= FULL_FRAME_BYTES:
                open_frames, open_bytes = {}, 0
        queued = [(routes[to], b"".join(parts)) for to, parts in frames]
        sizes = self._transport.peer_send(queued)
        assert len(sizes) == len(queued)
        for at, (to, _) in enumerate(frames):
            if sizes[at] < 0:
                self._not_sent(to)
            else:
                self._count_sent(to, queued[at][1])

    def _count_sent(self, to: int, frame: bytes) -> None:
        sent = self._metrics.peer_sent_bytes
        sent[to] = sent.get(to, 0) + len(frame)

    def _send_frame(self, connection: int, frame: bytes) -> bool:
        """Returns True if the frame was queued."""
        is_queued = self._transport.peer_send([(connection, frame)])[0] >= 0
        to = self._sender(connection)
        if is_queued and to is not None:
            self._count_sent(to, frame)
        return is_queued

    def _not_sent(self, to: int) -> None:
        """Records that messages for a member were dropped, because it is disconnected or its queue is full."""
        self.dropped.add(to)
        failures = self._metrics.peer_sent_failures
        failures[to] = failures.get(to, 0) + 1

    def send_generations(self, to: int, generations: bytes) -> None:
        """Sends the stored log generations to a member. If the frame is lost, a member that waits for it asks again."""
        connection = self._route.get(to)
        if connection is not None:
            self._send_frame(connection, _OPENINGS + generations)

    def forward(self, to: int, request_id: int, method: int, message: bytes, user: str = "") -> bool:
        """Forwards a client's request to a member. Returns True if it was queued.

        A USERS frame is safe to send, because users can log in only once all members support auth.
        This member's own link is preferred, because a leader closes its link before it answers the member's removal.
        """
        connection = self._working_link(to) or self._route.get(to)
        if connection is None:
            return False
        return self._send_frame(connection, request_frame(request_id, method, message, user))

    def respond(self, connection: int, request_id: int, status: int, message: bytes) -> None:
        """Responds to a forwarded request on the connection on which it arrived."""
        self._send_frame(connection, response_frame(request_id, status, message))
