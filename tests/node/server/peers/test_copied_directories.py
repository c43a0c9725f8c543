"""A process on a copy of a data directory does not displace the member that still answers at its URL (M5)."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from raftkv_node import _engine
from raftkv_node.adr.errors import EXIT_MISMATCH
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.peer_links import INBOUND, OTHER, Fixture, hello
from tests.support.server.processes import Cluster, channel, cluster

FLAGS = ("--minimum-durability", "process")
REFUSAL = "is already running at"
NEWCOMER = hello(OTHER, generation=2)


@pytest.mark.slow
def test_m5_copies_on_other_ports_are_refused_until_their_original_stops(tmp_path: Path) -> None:
    with cluster(tmp_path / "originals", 3, "disk", FLAGS) as originals:
        copies = Cluster(tmp_path / "copies", 3, None, FLAGS)
        try:
            for original, copy in zip(originals.members, copies.members, strict=True):
                shutil.copytree(original.data_dir, copy.data_dir, ignore=shutil.ignore_patterns("*.tmp"))
                copy.start()

            def are_refused() -> bool:
                assert all(member.running for member in originals.members + copies.members)
                return all(copy.log_text().count(REFUSAL) >= 2 for copy in copies.members)

            wait_until("refusals", are_refused)
            originals.wait_healthy()
            leader = originals.members.index(originals.leader())
            original, copy = originals.members[leader - 1], copies.members[leader - 1]
            for member in (copies.members[leader], copies.members[leader - 2], originals.members[leader - 2]):
                member.kill()
            with channel(original.endpoint) as connection:
                rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"later"), timeout=30)
            original.kill()
            assert copy.wait() == EXIT_MISMATCH, "the copy is now judged, and lacks an acknowledged entry"
        finally:
            copies.kill_all()


def challenged() -> tuple[Fixture, int]:
    """Returns links on which a newcomer waits, and the ID of the challenge's link."""
    made = Fixture()
    made.peers.set_members({OTHER: "http://host-2:2380"})
    made.up(OTHER)
    made.host.newcomers.append(NEWCOMER)
    made.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, NEWCOMER.encode(), "address"))
    assert not made.transport.accepted and not made.transport.rejected, "an old connection proves nothing"
    return made, max(made.transport.links)


@pytest.mark.parametrize(
    ("event", "answer", "is_accepted"),
    [
        (_engine.EV_PEER_UP, hello(OTHER).encode(), False),
        (_engine.EV_PEER_UP, replace(NEWCOMER, nonce=9).encode(), False),
        (_engine.EV_PEER_UP, replace(NEWCOMER, generation=9).encode(), False),
        (_engine.EV_PEER_UP, NEWCOMER.encode(), True),
        (_engine.EV_PEER_UP, hello(OTHER, cluster=9).encode(), True),
        (_engine.EV_PEER_UP, replace(hello(OTHER), disk_uuid=bytes(16)).encode(), True),
        (_engine.EV_PEER_UP, b"not a hello", True),
        (_engine.EV_PEER_REJECTED, b"this node has no identity yet", True),
    ],
)
def test_m5_only_another_process_of_the_same_member_blocks_a_newcomer(event, answer, is_accepted) -> None:
    made, link = challenged()
    made.peers.handle((event, link, answer))
    assert (bool(made.transport.accepted), bool(made.transport.rejected)) == (is_accepted, not is_accepted)
    assert link not in made.transport.links


def test_m5_an_unanswered_challenge_ends_after_an_election_timeout() -> None:
    made, link = challenged()
    for eighth in range(1, 9):
        assert not made.transport.accepted
        made.peers.tick(eighth / 8)
    assert made.transport.accepted == [INBOUND] and link not in made.transport.links


def test_m5_a_pause_of_the_challenger_does_not_count_as_silence() -> None:
    made, link = challenged()
    made.peers.tick(60.0)
    assert not made.transport.accepted
    made.peers.handle((_engine.EV_PEER_INBOUND_CLOSED, INBOUND))
    assert link not in made.transport.links
