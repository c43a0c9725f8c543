"""Peer links on a fake transport: admission, routing and malformed frames."""

from __future__ import annotations

import io
import itertools
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node import _engine
from raftkv_node.raft.messages import EntryBlock, Message, MessageType, encode_message
from raftkv_node.raft.types import Entry
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.membership.members import initial_cluster_of
from raftkv_node.server.peers.discovery import Discovery
from raftkv_node.server.peers.frames import FrameKind, members_body
from raftkv_node.server.peers.generations import GenerationReport
from raftkv_node.server.peers.hello import BOOTSTRAPPED, OLDER_DISK, RUNS_TWICE, Hello, HelloDeferred, HelloKind
from raftkv_node.server.peers.links import MAX_HELD_BYTES, REFUSED_PAUSE_SECONDS
from raftkv_node.server.runtime.log import Logger

from tests.support.server.peer_links import INBOUND, OTHER, OWN, THIRD, Fixture, Transport, hello


@pytest.fixture
def fixture() -> Fixture:
    made = Fixture()
    made.peers.set_members({OTHER: "http://host-2:2380", THIRD: "http://host-3:2381"})
    return made


def heartbeat(to: int, term: int = 1) -> Message:
    return Message(MessageType.HEARTBEAT, OWN, to, term)


def test_links_are_kept_only_to_current_members(fixture: Fixture) -> None:
    assert sorted(fixture.transport.links.values()) == [("host-2", 2380), ("host-3", 2381)]
    fixture.peers.set_members({OTHER: "http://moved:1"})
    assert list(fixture.transport.links.values()) == [("moved", 1)]


def test_a_link_keeps_the_old_peer_url_until_it_disconnects(fixture: Fixture) -> None:
    link = fixture.up(OTHER)
    moved = {OTHER: "http://host-2:2390", THIRD: "http://host-3:2381"}
    fixture.peers.set_members(moved)
    fixture.peers.tick(0.1)
    assert fixture.transport.links[link] == ("host-2", 2380), "the response to MemberUpdate uses this link"
    assert OTHER in fixture.peers.connected
    fixture.peers.handle((_engine.EV_PEER_DOWN, link))
    fixture.peers.tick(0.2)
    assert sorted(fixture.transport.links.values()) == [("host-2", 2390), ("host-3", 2381)]


def test_an_unusable_peer_url_is_logged_once_and_is_not_fatal(fixture: Fixture) -> None:
    """MemberAdd accepts any URL, so an HTTPS URL must not crash members that have no certificates."""
    engine = _engine.Engine()

    def connect(link_id: int, host: str, port: int, hello: bytes, tls: _engine.TlsConfig | None = None) -> None:
        if tls is not None:
            engine.peer_connect(link_id, host, port, hello, tls)
        fixture.transport.links[link_id] = (host, port)

    fixture.transport.peer_connect = connect  # type: ignore[assignment, method-assign]
    members = {OTHER: "http://host-2:2380", THIRD: "https://host-3:2381"}
    fixture.peers.set_members(members)
    fixture.peers.tick(0.0)
    fixture.peers.tick(0.1)
    assert list(fixture.transport.links.values()) == [("host-2", 2380)]
    assert fixture.log.getvalue().count("cannot connect to peer") == 1
    assert "ca_file" in fixture.log.getvalue()
    fixture.peers.set_members({**members, THIRD: "http://host-3:2381"})
    assert sorted(fixture.transport.links.values()) == [("host-2", 2380), ("host-3", 2381)]


def test_messages_for_one_peer_are_batched_into_one_frame(fixture: Fixture) -> None:
    link = fixture.up(OTHER)
    fixture.peers.send([heartbeat(OTHER), heartbeat(THIRD), heartbeat(OTHER, 2)])
    assert [connection for connection, _ in fixture.transport.sent] == [link]
    receiver = Fixture()
    receiver.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OWN).encode(), "address"))
    frame = fixture.transport.sent[0][1]
    assert receiver.peers.receive([(INBOUND, [frame])], 0.0) == [heartbeat(OTHER), heartbeat(OTHER, 2)]


def test_an_inbound_connection_is_used_if_there_is_no_outbound_link(fixture: Fixture) -> None:
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(9).encode(), "address"))
    assert fixture.transport.accepted == [INBOUND]
    fixture.peers.send([heartbeat(9)])
    assert fixture.transport.sent[0][0] == INBOUND
    fixture.peers.handle((_engine.EV_PEER_INBOUND_CLOSED, INBOUND))
    assert 9 not in fixture.peers.connected


def defer(_hello: Hello) -> str | None:
    raise HelloDeferred


@pytest.mark.parametrize("closed", [False, True], ids=["open", "closed meanwhile"])
def test_a_handshake_that_awaits_peer_admission_resumes_only_if_its_connection_is_still_open(
    fixture: Fixture, monkeypatch: pytest.MonkeyPatch, closed: bool
) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(fixture.host, "refusal", defer)
        link = fixture.up(OTHER)
        fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(THIRD).encode(), "address"))
        fixture.peers.resume_handshakes()
    assert not fixture.peers.connected
    message = encode_message(Message(MessageType.HEARTBEAT, OTHER, OWN, 1))
    frame = bytes((FrameKind.RAFT,)) + len(message).to_bytes(4, "little") + message
    assert fixture.peers.receive([(link, [frame])], 0.0) == []
    if closed:
        fixture.peers.handle((_engine.EV_PEER_DOWN, link))
        fixture.peers.handle((_engine.EV_PEER_INBOUND_CLOSED, INBOUND))
    held = fixture.peers.resume_handshakes()
    assert held == ([] if closed else [(link, [frame])]), "the peer has accepted the link, and may use it at once"
    assert fixture.peers.resume_handshakes() == []
    assert fixture.peers.connected == (set() if closed else {OTHER, THIRD})
    assert len(fixture.peers.receive([(link, [frame])], 0.0)) == (0 if closed else 1)


def test_frames_from_a_peer_that_awaits_admission_are_buffered_up_to_a_limit(
    fixture: Fixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    frame = bytes(MAX_HELD_BYTES // 2)
    with monkeypatch.context() as patched:
        patched.setattr(fixture.host, "refusal", defer)
        link = fixture.up(OTHER)
        for _ in range(5):
            fixture.peers.receive([(link, [frame])], 0.0)
            assert fixture.peers.resume_handshakes() == []
    assert fixture.peers.resume_handshakes() == [(link, [frame, frame])]


def test_frames_stay_on_a_working_connection_and_only_its_loss_is_reported(fixture: Fixture) -> None:
    peers = fixture.peers
    peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    peers.rerouted.clear()
    link = fixture.up(OTHER)
    peers.send([heartbeat(OTHER)])
    assert peers.forward(OTHER, 7, 8, b"remove this member") and not peers.rerouted
    peers.handle((_engine.EV_PEER_INBOUND_CLOSED, INBOUND))
    peers.send([heartbeat(OTHER)])
    assert peers.rerouted == peers.connected == {OTHER}
    assert [connection for connection, _ in fixture.transport.sent] == [INBOUND, link, link]
    assert fixture.metrics.peer_sent_bytes[OTHER] >= sum(len(frame) for _, frame in fixture.transport.sent)


def test_a_full_frame_takes_no_further_message(fixture: Fixture) -> None:
    fixture.up(OTHER)
    large = Message(MessageType.APPEND, OWN, OTHER, 1, entries=EntryBlock([Entry(1, 1, 0, bytes(100_000))]))
    fixture.peers.send([large] * 7)
    assert [len(frame) // 100_000 for _, frame in fixture.transport.sent] == [3, 3, 1]


def test_a_peer_that_dials_again_has_abandoned_its_earlier_connection(fixture: Fixture) -> None:
    for connection in (INBOUND, INBOUND + 1):
        fixture.peers.handle((_engine.EV_PEER_INBOUND, connection, hello(OTHER).encode(), "address"))
    fixture.peers.send([heartbeat(OTHER)])
    assert [connection for connection, _ in fixture.transport.sent] == [INBOUND + 1]


def test_a_peer_is_flagged_if_a_raft_message_to_it_may_have_been_dropped(fixture: Fixture) -> None:
    """Messages count as dropped if there is no connection, the queue is full, or the link fails."""
    link = fixture.up(OTHER)
    fixture.peers.send([heartbeat(OTHER), heartbeat(THIRD)])
    assert fixture.peers.dropped == {THIRD}
    fixture.peers.dropped.clear()
    fixture.transport.peer_send = lambda frames: [-1] * len(frames)  # type: ignore[assignment, method-assign]
    fixture.peers.send([heartbeat(OTHER)])
    assert fixture.peers.dropped == {OTHER}
    fixture.peers.dropped.clear()
    fixture.peers.handle((_engine.EV_PEER_DOWN, link))
    assert fixture.peers.dropped == {OTHER}


def test_a_rejected_peer_receives_the_reason(fixture: Fixture) -> None:
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER, cluster=0xC2).encode(), "address"))
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND + 1, b"GET / HTTP/1.1", "address"))
    assert fixture.transport.rejected[0] == (INBOUND, b"another cluster")
    assert fixture.transport.rejected[1][0] == INBOUND + 1
    assert fixture.peers.receive([(INBOUND, [b"\x01"])], 0.0) == []


def test_repeated_rejections_are_logged_once_a_minute(fixture: Fixture) -> None:
    for number in range(50):
        stranger = hello(OTHER, cluster=0xC2).encode()
        fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND + number, stranger, "address"))
        fixture.peers.tick(0.1 * number)
    assert fixture.log.getvalue().count("rejected peer connection") == 1
    fixture.peers.tick(100.0)
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER, cluster=0xC2).encode(), "address"))
    assert fixture.log.getvalue().count("rejected peer connection") == 2
    assert len(fixture.transport.rejected) == 51


def test_a_link_that_reaches_the_wrong_member_is_closed_and_retried(fixture: Fixture) -> None:
    link = fixture.peers.link_ids()[OTHER]
    fixture.peers.handle((_engine.EV_PEER_UP, link, hello(THIRD).encode()))
    assert OTHER not in fixture.peers.connected
    assert link in fixture.transport.closed
    for now in (0.1, 0.5, 0.9):
        fixture.peers.tick(now)
        assert OTHER not in fixture.peers.link_ids(), "the retry is delayed"
    fixture.peers.tick(1.0)
    assert OTHER in fixture.peers.link_ids()


@pytest.mark.parametrize("sender", [OTHER, THIRD])
def test_a_link_that_reaches_another_cluster_is_closed(fixture: Fixture, sender: int) -> None:
    link = fixture.peers.link_ids()[OTHER]
    fixture.peers.handle((_engine.EV_PEER_UP, link, hello(sender, cluster=0xC2).encode()))
    assert not fixture.peers.connected and fixture.transport.closed == [link]
    assert "another cluster" in fixture.log.getvalue()


def test_m5_only_a_challenge_is_answered_without_a_configuration(fixture: Fixture) -> None:
    fixture.host.members_body = lambda: None
    for sender in (0, OTHER):
        asking = replace(hello(sender), kind=HelloKind.ASKING)
        fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND + sender, asking.encode(), "address"))
    assert fixture.transport.accepted == [INBOUND + OTHER] and not fixture.peers.connected


def test_dropped_frames_are_counted(fixture: Fixture) -> None:
    fixture.transport.broken.add(fixture.up(OTHER))
    fixture.peers.send([heartbeat(OTHER)])
    assert fixture.metrics.peer_sent_failures == {OTHER: 1}


def test_forwarded_requests_and_their_responses_are_delivered(fixture: Fixture) -> None:
    fixture.up(OTHER)
    assert fixture.peers.forward(OTHER, 7, 8, b"add")
    assert not fixture.peers.forward(9, 7, 8, b"add")
    leader = Fixture()
    leader.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    leader.peers.receive([(INBOUND, [fixture.transport.sent[0][1]])], 0.0)
    request = leader.peers.requests[0]
    assert (request.request_id, request.method, request.message) == (7, 8, b"add")
    leader.peers.respond(request.connection, request.request_id, 9, b"no")
    link = fixture.peers.link_ids()[OTHER]
    fixture.peers.receive([(link, [leader.transport.sent[0][1]])], 0.0)
    answer = fixture.peers.responses[0]
    assert (answer.request_id, answer.status, answer.message) == (7, 9, b"no")


def test_round_trip_time_to_a_peer_is_recorded_in_a_metric(fixture: Fixture) -> None:
    link = fixture.up(OTHER)
    fixture.peers.tick(100.0)
    ping = fixture.transport.sent[0][1]
    fixture.peers.receive([(link, [bytes((FrameKind.PONG,)) + ping[1:]])], 100.25)
    assert fixture.metrics.round_trips[OTHER].total == 0.25


def test_a_message_with_the_sender_id_of_another_member_closes_the_connection(fixture: Fixture) -> None:
    """M4: the handshake binds a connection to one member and its disk. Another sender ID would bypass that check."""
    link = fixture.up(OTHER)
    data = encode_message(Message(MessageType.VOTE_RESPONSE, THIRD, OWN, 7))
    frame = b"\x01" + len(data).to_bytes(4, "little") + data
    assert fixture.peers.receive([(link, [frame])], 0.0) == []
    assert fixture.transport.closed == [link]
    assert fixture.peers.receive([(fixture.up(THIRD), [frame])], 0.0) != []


def raft_frame(message: Message) -> bytes:
    data = encode_message(message)
    return b"\x01" + len(data).to_bytes(4, "little") + data


def test_m5_old_connections_to_a_peer_are_closed_when_an_inbound_handshake_shows_that_it_restarted(
    fixture: Fixture,
) -> None:
    """Two processes run on copies of one disk, and the newer process does not know the votes of the older one.

    A peer that has accepted the newer process must ignore the older one's votes on every connection.
    """
    vote = raft_frame(Message(MessageType.VOTE_RESPONSE, OTHER, OWN, 7))
    link = fixture.up(OTHER)
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    assert len(fixture.peers.receive([(link, [vote]), (INBOUND, [vote])], 0.0)) == 2
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND + 1, hello(OTHER, generation=2).encode(), "elsewhere"))
    assert fixture.peers.receive([(link, [vote]), (INBOUND, [vote])], 0.0) == []
    assert sorted(fixture.transport.closed) == [link, INBOUND]
    assert len(fixture.peers.receive([(INBOUND + 1, [vote])], 0.0)) == 1
    fixture.peers.handle((_engine.EV_PEER_INBOUND_CLOSED, INBOUND))
    fixture.peers.send([heartbeat(OTHER)])
    assert fixture.transport.sent[-1][0] == INBOUND + 1
    fixture.peers.tick(0.0)
    assert fixture.peers.link_ids()[OTHER] != link, "the outbound link is re-created"


def test_m5_old_connections_to_a_peer_are_closed_when_an_outbound_handshake_shows_that_it_restarted(
    fixture: Fixture,
) -> None:
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    link = fixture.peers.link_ids()[OTHER]
    fixture.peers.handle((_engine.EV_PEER_UP, link, hello(OTHER, generation=2).encode()))
    vote = raft_frame(Message(MessageType.VOTE_RESPONSE, OTHER, OWN, 7))
    assert fixture.peers.receive([(INBOUND, [vote])], 0.0) == []
    assert fixture.transport.closed == [INBOUND]
    assert len(fixture.peers.receive([(link, [vote])], 0.0)) == 1


def test_m4_every_connection_of_a_removed_member_is_closed(fixture: Fixture) -> None:
    """A member that has reconnected may still have an older open connection."""
    for connection in (INBOUND, INBOUND + 1):
        fixture.peers.handle((_engine.EV_PEER_INBOUND, connection, hello(9).encode(), "address"))
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND + 2, hello(8).encode(), "address"))
    fixture.peers.refuse_removed({9})
    assert sorted(fixture.transport.closed) == [INBOUND, INBOUND + 1]


@pytest.mark.slow
@given(st.binary(max_size=200).map(lambda tail: b"\x01" + tail) | st.binary(max_size=200))
def test_a_malformed_frame_only_closes_its_connection(frame: bytes) -> None:
    made = Fixture()
    made.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    messages = made.peers.receive([(INBOUND, [frame])], 0.0)
    kinds = (b"\x02", b"\x03", b"\x04", b"\x05", b"\x07")
    understood = bool(messages) or frame in (b"\x01", b"\x08") or frame[:1] in kinds
    assert understood or made.transport.closed == [INBOUND]


def test_m5_peers_exchange_stale_disk_check_reports_on_inbound_and_outbound_connections(fixture: Fixture) -> None:
    link = fixture.up(OTHER)
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(THIRD).encode(), "address"))
    assert fixture.transport.told == [link, INBOUND]
    kind = bytes((FrameKind.OPENINGS,))
    told = GenerationReport(True, 7, frozenset({1, 2}), frozenset({2, 3}), {2: (4, 5), 9: (1, 1 << 63)})
    assert GenerationReport.decode(told.encode()) == told
    fixture.peers.receive([(INBOUND, [kind + told.encode()])], 0.0)
    assert fixture.host.told_by == THIRD
    assert fixture.transport.closed == []
    fixture.peers.receive([(INBOUND, [kind + told.encode() + b"x"])], 0.0)
    assert fixture.transport.closed == [INBOUND]


def test_a_joining_member_receives_the_member_list(fixture: Fixture) -> None:
    asking = replace(hello(0), kind=HelloKind.ASKING, cluster_id=0, to_id=0)
    fixture.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, asking.encode(), "address"))
    assert fixture.transport.accepted == [INBOUND]
    assert fixture.transport.sent == [(INBOUND, bytes((FrameKind.MEMBERS,)) + members_body(0xC1, b"configuration"))]


def test_a_joining_member_finds_its_id_by_its_peer_url() -> None:
    from raftkv_node.config.loading import parse_arguments

    config = parse_arguments(
        [
            *("--name", "n2", "--initial-advertise-peer-urls", "http://b:2"),
            *("--initial-cluster", "n1=http://a:1,n2=http://b:2", "--initial-cluster-state", "existing"),
        ],
        {},
    )
    log, transport = io.StringIO(), Transport()
    discovery = Discovery(config, Identity(bytes(16)), transport, Logger(stream=log))  # type: ignore[arg-type]
    discovery.tick(0.0)
    (link,) = transport.links
    only = initial_cluster_of([("n1", ("http://a:1",))], "t")
    kind = bytes((FrameKind.MEMBERS,))
    assert discovery.receive([(link, [kind + members_body(0xC1, only.configuration.encode())])]) is None
    assert "member add first" in log.getvalue()
    discovery.tick(5.0)
    (link,) = transport.links
    both = initial_cluster_of([("n1", ("http://a:1",)), ("n2", ("http://b:2",))], "t")
    found = discovery.receive([(link, [kind + members_body(0xC1, both.configuration.encode())])])
    assert found is not None
    assert (found.cluster_id, found.member_id) == (0xC1, both.ids["n2"])
    assert [one.member_id for one in found.peers] == [both.ids["n1"]]
    assert transport.links == {}


def test_a_member_is_gone_only_once_its_connections_have_closed_and_a_redial_has_failed() -> None:
    made = Fixture()
    made.peers.set_members({OTHER: "http://host-2:2380"})
    link = made.up(OTHER)
    made.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    closing = [(_engine.EV_PEER_DOWN, link), (_engine.EV_PEER_INBOUND_CLOSED, INBOUND)]
    for events in itertools.permutations([closing[1], (_engine.EV_PEER_DIAL_FAILED, link)]):
        made.peers.handle(closing[0])
        for event in events:
            assert not made.peers.is_gone(OTHER)
            made.peers.rerouted.clear()
            made.peers.handle(event)
        assert made.peers.is_gone(OTHER) and made.peers.rerouted == {OTHER}
        made.up(OTHER)
        made.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))


def refusal_frame(generation: int, reason: str) -> bytes:
    return bytes((FrameKind.REFUSAL,)) + 2 * generation.to_bytes(8, "little") + reason.encode()


def test_m5_a_refusal_of_an_earlier_process_is_ignored() -> None:
    made, reasons = Fixture(), []
    made.host.rejected = lambda _by, reason: reasons.append(reason)
    made.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "address"))
    made.peers.receive([(INBOUND, [refusal_frame(0, "earlier"), refusal_frame(1, "current")])], 0.0)
    assert reasons == ["current"]


@pytest.mark.parametrize(("problem", "reports"), [(OLDER_DISK, 1), (RUNS_TWICE, 1), (BOOTSTRAPPED, 0)])
def test_m5_a_dialed_peer_learns_why_its_disk_is_refused_before_the_link_closes(problem: str, reports: int) -> None:
    made = Fixture()
    made.host.refusal = lambda _hello: f"member 2 {problem}"
    made.peers.set_members({OTHER: "http://host-2:2380"})
    link = made.up(OTHER)
    assert made.transport.told == [link] * reports
    assert made.transport.sent == [(link, refusal_frame(1, f"member 2 {problem}"))]
    assert not made.peers.connected and not made.transport.closed
    made.peers.handle((_engine.EV_PEER_DOWN, link))
    made.peers.tick(REFUSED_PAUSE_SECONDS / 2)
    assert not made.transport.links
    made.peers.tick(REFUSED_PAUSE_SECONDS)
    second = made.up(OTHER)
    made.peers.tick(2 * REFUSED_PAUSE_SECONDS)
    assert made.transport.closed == [link, second] and made.transport.links, "a peer that ignores the reason"
