"""A standalone member saves the disk UUID of a new peer before it accepts the peer, without blocking (M6)."""

from __future__ import annotations

import errno
import io
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node import __version__, _engine
from raftkv_node.adr import Refused
from raftkv_node.raft.configuration import Configuration
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.peers.generations import GenerationReport
from raftkv_node.server.peers.hello import BOOTSTRAPPED, OLDER_DISK, REMOVED, RUNS_TWICE, Hello, HelloKind
from raftkv_node.server.repair_mode.handshake import RepairHandshake

from tests.support.adr.faults import FaultyDisk
from tests.support.adr.harness import until
from tests.support.server import peer_links
from tests.support.server.single_member import SingleMember

PEER = 0xB0B
DISK, OTHER_DISK = b"n" * 16, b"m" * 16
FIRST, SECOND = 1 << 40, (1 << 40) + 1
"""IDs of inbound connections."""
ACCEPTED = "accepted"


class Contacted(SingleMember):
    """A member that receives hellos from a peer that it has never seen."""

    def __init__(self, folder: Path) -> None:
        self.lines = io.StringIO()
        super().__init__(folder, FaultyDisk(), self.lines)
        self.decisions: dict[int, str] = {}
        """`ACCEPTED` or the reason for the rejection, by connection."""
        self.engine.peer_accept = lambda connection, _hello: self.decisions.update({connection: ACCEPTED})
        self.engine.peer_reject = lambda connection, reason: self.decisions.update({connection: reason.decode()})

    def connect(self, connection: int, disk_uuid: bytes) -> None:
        url = f"http://b:2380#release={__version__}&level={FEATURE_LEVEL}"
        hello = Hello(HelloKind.MEMBER, self.identity.cluster_id, PEER, self.identity.member_id, disk_uuid, 1, 7, url)
        self.member.peers.handle((_engine.EV_PEER_INBOUND, connection, hello.encode(), "address"))

    def run_callbacks(self) -> None:
        while self.workers.done:
            self.workers.done.popleft()()

    def decision(self, connection: int) -> str:
        until(lambda: self.run_callbacks() or connection in self.decisions)
        return self.decisions[connection]

    def stored(self) -> identities.Identity:
        return identities.load_or_format(self.config.data_dir, 0, "")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Contacted]:
    made = Contacted(tmp_path)
    yield made
    made.close()


@pytest.fixture
def end_of_stall(node: Contacted, monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """Blocks each write of the identity file until the event is set."""
    event, save, event_loop = threading.Event(), identities.save, threading.current_thread()

    def stalled(data_dir: Path, identity: identities.Identity) -> None:
        assert threading.current_thread() is not event_loop, "the event loop waits for the data volume"
        event.wait()
        save(data_dir, identity)

    monkeypatch.setattr(identities, "save", stalled)
    yield event
    event.set()


def test_writes_are_acknowledged_while_saving_the_disk_uuid_of_a_new_peer_is_stalled(
    node: Contacted, end_of_stall: threading.Event
) -> None:
    node.connect(FIRST, DISK)
    assert node.put()[0] in node.engine.answers
    node.run_callbacks()
    assert not node.decisions
    assert PEER not in node.member.admission.generations
    end_of_stall.set()
    assert node.decision(FIRST) == ACCEPTED
    assert node.stored().bindings == {PEER: DISK}


def test_a_peer_cannot_connect_with_a_second_disk_uuid_while_the_first_uuid_is_being_saved(
    node: Contacted, end_of_stall: threading.Event
) -> None:
    node.connect(FIRST, DISK)
    node.connect(SECOND, OTHER_DISK)
    end_of_stall.set()
    assert BOOTSTRAPPED in node.decision(SECOND)
    assert node.decision(FIRST) == ACCEPTED
    assert node.stored().bindings == {PEER: DISK}


def test_a_peer_whose_disk_uuid_cannot_be_saved_is_rejected_and_may_retry(
    node: Contacted, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(identities, "save", full)
        node.connect(FIRST, DISK)
        assert "cannot record the peer's disk UUID (No space left on device)" in node.decision(FIRST)
    assert "failed to record a peer's disk UUID" in node.lines.getvalue()
    node.connect(SECOND, OTHER_DISK)
    assert node.decision(SECOND) == ACCEPTED, "nothing of the rejected hello was kept"


def test_a_member_stays_marked_as_having_a_stale_disk_after_it_saves_the_disk_uuid_of_a_peer(node: Contacted) -> None:
    busy = threading.Event()
    node.workers.submit(busy.wait)  # type: ignore[arg-type]  # the result is ignored
    node.connect(FIRST, DISK)
    try:
        with pytest.raises(Refused):
            node.member.admission.rejected(PEER, OLDER_DISK)
    finally:
        busy.set()
    node.decision(FIRST)
    assert node.stored().disowned


@pytest.mark.parametrize(("newer_by", "problem"), [(1, OLDER_DISK), (0, RUNS_TWICE)])
def test_m5_a_member_marks_its_disk_as_stale_if_a_peer_reports_a_newer_or_conflicting_log_generation(
    node: Contacted, newer_by: int, problem: str
) -> None:
    report = GenerationReport(generations={node.identity.member_id: (node.member.log.generation + newer_by, 7)})
    with pytest.raises(Refused, match=problem):
        node.member.admission.handle_generations(PEER, report.encode())
    assert node.stored().disowned


@pytest.mark.parametrize("problem", [OLDER_DISK, RUNS_TWICE])
def test_m5_a_member_in_repair_mode_marks_its_disk_as_stale_only_if_a_peer_rejects_the_disk(
    node: Contacted, problem: str
) -> None:
    handshake = RepairHandshake(node.config.data_dir, node.identity, Mock(), Configuration(), {})
    for reason in ("the worker queue is full", REMOVED):
        handshake.rejected(PEER, reason)
        assert (handshake.is_removed, node.stored().disowned) == (reason == REMOVED, False)
    with pytest.raises(Refused, match=problem):
        handshake.rejected(PEER, problem)
    assert node.stored().disowned


def test_m4_a_member_in_repair_mode_accepts_only_current_peers_on_their_own_disks(tmp_path: Path) -> None:
    identity = identities.Identity(DISK, cluster_id=0xC1, member_id=1, bindings={3: OTHER_DISK})
    handshake = RepairHandshake(tmp_path, identity, Mock(), Configuration(removed=frozenset({4})), {})
    assert handshake.refusal(peer_links.hello(2)) is None
    assert BOOTSTRAPPED in str(handshake.refusal(peer_links.hello(3)))
    assert "not in the configuration" in str(handshake.refusal(peer_links.hello(4)))
    assert "cluster ID mismatch" in str(handshake.refusal(peer_links.hello(4, cluster=0xC2)))
    assert "stop all members" in str(handshake.refusal(replace(peer_links.hello(2), url="#release=0.7.0&level=4")))
