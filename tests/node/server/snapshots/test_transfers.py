"""Chunked snapshot transfers between a sender and a receiver: limits, message loss, link failures, cancellation.

The network is a list of messages, and worker jobs run synchronously. A fake Raft core passes the messages on.
"""

from __future__ import annotations

import errno
import io
import random
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from raftkv_node.adr.files import Files
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.messages import Flag, Message, MessageType
from raftkv_node.raft.ready import Snapshot
from raftkv_node.server.member.storage import MemberStorage
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.snapshots import receiver as receiving_module
from raftkv_node.server.snapshots import sender as sending_module
from raftkv_node.server.snapshots.receiver import Prepared, SnapshotReceiver
from raftkv_node.server.snapshots.sender import SnapshotSender
from raftkv_node.store import commands
from raftkv_node.store.backend import install
from raftkv_node.store.backend import snapshot as snapshot_module
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.commands import Batch
from raftkv_node.store.errors import StoreNewer
from raftkv_node.store.store import Store

from tests.support.adr.faults import FaultyDisk
from tests.support.server.single_member import SingleMember
from tests.support.server.workers import Workers

SENDER, RECEIVER, TERM = 1, 2, 5
CHUNK = 500


class Core:
    """The part of the Raft core that the sender and the receiver use."""

    def __init__(self, own_id: int, network: list[Message]) -> None:
        self.own_id, self.network = own_id, network
        self.wanted: set[int] = set()
        self.failed: list[int] = []
        self.is_leader = own_id == SENDER
        self.restored: list[Snapshot] = []
        self.takes = True
        self.commit_index = 0

    def snapshot_started(self, peer: int, index: int) -> bool:
        return peer in self.wanted

    def snapshot_failed(self, peer: int) -> None:
        self.failed.append(peer)

    def awaits_snapshot(self, peer: int) -> bool:
        return peer in self.wanted

    def send_snapshot(self, peer: int, index: int, term: int, transfer: int, context: bytes, data: bytes) -> None:
        kind = MessageType.SNAPSHOT
        self.network.append(
            Message(kind, SENDER, peer, TERM, index, term, sequence=transfer, context=context, data=data)
        )

    def answer_snapshot(self, message: Message, context: bytes, reject: bool = False) -> None:
        flags = Flag.REJECT if reject else 0
        kind = MessageType.SNAPSHOT_RESPONSE
        self.network.append(
            Message(kind, self.own_id, message.sender, TERM, sequence=message.sequence, context=context, flags=flags)
        )

    def restore(self, snapshot: Snapshot) -> bool:
        self.restored.append(snapshot)
        return self.takes


class Scene:
    """A sender, a receiver, and the network between them."""

    def __init__(self, folder: Path, election_seconds: float = 1.0) -> None:
        self.folder = folder
        self.now = 0.0
        self.network: list[Message] = []
        self.sent: list[Message] = []
        self.workers = Workers()
        self.metrics = Metrics()
        self.store = Store.open(folder / "sender", start_thread=False)
        for index in range(1, 101):
            request = rpc_pb2.PutRequest(key=b"k%d" % index, value=b"%d" % index * 50)
            self.store.apply(index, 3, Batch(1, index, bytes([commands.PUT]), [request.SerializeToString()]))
        self.store.set_durable_index(100)
        while self.store.backend.commit_now():
            pass
        self.sources: list[SnapshotSource] = []
        self.core = Core(SENDER, self.network)
        self.core.wanted.add(RECEIVER)
        logger = Logger("error", stream=io.StringIO())
        core: Any = self.core
        workers: Any = self.workers
        self.sending = SnapshotSender(core, workers, self.metrics, logger, self.open_source, election_seconds)
        self.places = SnapshotStorage(folder / "receiver")
        self.start_receiver()

    def start_receiver(self) -> None:
        self.receiver = Core(RECEIVER, self.network)
        core: Any = self.receiver
        workers: Any = self.workers
        self.receiving = SnapshotReceiver(
            core, workers, self.metrics, Logger("error", stream=io.StringIO()), self.places
        )

    def open_source(self) -> SnapshotSource:
        self.sources.append(SnapshotSource(self.store.backend, 7, Configuration().encode()))
        return self.sources[-1]

    def deliver(self, keep: Callable[[Message], bool] = lambda message: True) -> bool:
        """Delivers the messages in flight, and drops those that `keep` rejects."""
        messages, self.network[:] = list(self.network), []
        for message in messages:
            self.sent.append(message)
            if not keep(message):
                continue
            if message.type == MessageType.SNAPSHOT:
                self.receiving.receive(message, self.now)
            else:
                self.sending.handle_response(message, self.now)
        return bool(messages)

    def run(self, keep: Callable[[Message], bool] = lambda message: True) -> None:
        while self.workers.work() or self.deliver(keep):
            pass

    def tick(self, seconds: float) -> None:
        self.now += seconds
        self.sending.tick(self.now)
        self.receiving.tick(self.now)

    @property
    def arrived(self) -> bool:
        return self.receiving.prepared is not None


class SnapshotStorage:
    """The receiver's disk."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.discarded = 0
        folder.mkdir()

    def open_sink(self) -> SnapshotSink:
        return SnapshotSink(self.folder / install.PARTIAL, 7, 1 << 26)

    def complete(self, sink: SnapshotSink) -> Prepared:
        snapshot = sink.finish()
        files: Any = SimpleNamespace(sync_folder=lambda path: None, rename=lambda source, target: source.rename(target))
        folder = install.complete(files, self.folder)
        return Prepared(snapshot, Store.open(folder, start_thread=False))

    def discard(self, store: Store) -> None:
        self.discarded += 1
        store.close(commit=False)


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scene:
    monkeypatch.setattr(sending_module, "CHUNK_BYTES", CHUNK)
    monkeypatch.setattr(receiving_module, "CHUNK_BYTES", CHUNK)
    monkeypatch.setattr(sending_module, "WINDOW_BYTES", 4 * CHUNK)
    made = Scene(tmp_path)
    made.sending.start(RECEIVER, 0.0)
    return made


def test_a_round_trip_that_fits_the_election_timeout_causes_no_resends(scene: Scene, tmp_path: Path) -> None:
    distant = Scene(tmp_path / "distant", election_seconds=8.0)
    distant.sending.start(RECEIVER, 0.0)
    while not distant.arrived:
        distant.tick(0.4)
        distant.deliver()
        while distant.workers.work():
            pass
    scene.run()
    assert distant.metrics.snapshots.sent_bytes == scene.metrics.snapshots.sent_bytes


def test_a_transfer_completes_only_when_raft_acknowledges_the_snapshot(scene: Scene) -> None:
    scene.run()
    assert scene.arrived
    assert scene.receiver.restored[0].index == 100
    assert scene.sending.running == 1, "the transfer completes with the acknowledgement, not the last chunk"
    scene.core.wanted.clear()
    scene.tick(0.1)
    assert scene.sending.running == 0
    assert scene.metrics.snapshots.sent == {RECEIVER: 1}


def test_chunk_size_and_bytes_in_flight_are_bounded(scene: Scene) -> None:
    answered, most = 0, 0

    def keep(message: Message) -> bool:
        nonlocal answered, most
        if message.type == MessageType.SNAPSHOT:
            assert len(message.data) <= CHUNK
            offset = int.from_bytes(message.context[:8], "little")
            most = max(most, offset + len(message.data) - answered)
        else:
            answered = int.from_bytes(message.context, "little")
        return True

    scene.run(keep)
    assert scene.arrived
    assert CHUNK < most <= 4 * CHUNK
    assert scene.metrics.snapshots.sent_bytes == scene.metrics.snapshots.received_bytes, "nothing was sent twice"


def test_one_response_acknowledges_several_chunks(scene: Scene) -> None:
    scene.run()
    responses = sum(message.type == MessageType.SNAPSHOT_RESPONSE for message in scene.sent)
    assert scene.arrived and responses < (len(scene.sent) - responses) / 1.5


def test_a_transfer_resumes_after_a_link_failure(scene: Scene) -> None:
    taken = 0

    def breaks(message: Message) -> bool:
        nonlocal taken
        taken += message.type == MessageType.SNAPSHOT
        return taken < 20

    scene.run(breaks)
    before = scene.metrics.snapshots.received_bytes
    assert not scene.arrived and before > 10 * CHUNK
    scene.tick(1.0)
    first = next(message for message in scene.network if message.type == MessageType.SNAPSHOT)
    assert int.from_bytes(first.context[:8], "little") >= before - 4 * CHUNK, "the transfer must resume"
    for _ in range(100):
        scene.run()
        if scene.arrived:
            break
        scene.tick(0.5)
    assert scene.arrived
    assert len(scene.sources) == 1, "the backend was read once"


@pytest.mark.parametrize("seed", range(8))
def test_a_transfer_survives_lost_duplicated_and_reordered_messages(scene: Scene, seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(3000):
        if scene.arrived:
            break
        scene.network[:] = [one for one in scene.network for _ in range(rng.choice((0, 1, 1, 1, 2)))]
        rng.shuffle(scene.network)
        scene.deliver()
        scene.workers.work()
        scene.tick(0.1)
    assert scene.arrived
    assert scene.receiver.restored[0].index == 100 and len(scene.sources) == 1


def test_a_transfer_fails_and_is_retried_if_the_receiver_restarts(scene: Scene) -> None:
    count = 0

    def some(message: Message) -> bool:
        nonlocal count
        count += 1
        return count < 20

    scene.run(some)
    scene.start_receiver()
    scene.tick(1.0)
    scene.run()
    assert scene.core.failed == [RECEIVER]
    scene.sending.start(RECEIVER, scene.now)
    scene.run()
    assert scene.core.failed == [RECEIVER, RECEIVER], "the retry is delayed"
    scene.now += 2.0
    scene.sending.start(RECEIVER, scene.now)
    scene.run()
    assert scene.arrived and len(scene.sources) == 2


def test_only_a_newer_transfer_supersedes_the_current_one(scene: Scene) -> None:
    scene.workers.work()
    scene.workers.work()
    first = list(scene.network)
    scene.deliver()
    scene.workers.work()
    scene.network.clear()
    scene.sending.start(RECEIVER, scene.now)
    scene.run(lambda message: not (message.type == MessageType.SNAPSHOT and message.sequence == 1))
    assert scene.arrived
    assert scene.sources[0].done, "the old snapshot source was released"
    scene.receiving.prepared = None
    scene.network[:] = first
    scene.run()
    assert not scene.arrived


def test_the_receiver_cancels_a_transfer_once_its_commit_index_reaches_the_snapshot_index(scene: Scene) -> None:
    scene.workers.work()
    scene.workers.work()
    scene.deliver()
    scene.workers.work()
    for commit_index, is_needed in ((99, True), (100, False)):
        scene.receiver.commit_index = commit_index
        scene.receiving.tick(scene.now)
        scene.workers.work()
        assert scene.receiving.in_progress == bool(scene.metrics.snapshots.receiving) == is_needed
        assert any((scene.folder / "receiver").rglob("data.mdb")) == is_needed


def test_chunks_of_an_older_transfer_do_not_cancel_the_newer_one(scene: Scene) -> None:
    scene.workers.work()
    scene.workers.work()
    old = [message for message in scene.network if message.type == MessageType.SNAPSHOT]
    assert old
    scene.network.clear()
    scene.sending.start(RECEIVER, scene.now)
    rounds = 0
    while not scene.arrived:
        rounds += 1
        assert rounds < 1000
        scene.network += old
        scene.deliver()
        scene.workers.work()
        scene.tick(0.01)


def damaged(message: Message) -> Message:
    """Returns the chunk with a corrupted first byte."""
    *front, data, entries = message.fields()
    return Message(*front, b"!" + data[1:], entries)


def test_a_damaged_chunk_is_dropped_and_resent(scene: Scene) -> None:
    hit = False

    def damage() -> None:
        nonlocal hit
        for at, message in enumerate(scene.network):
            if not hit and message.type == MessageType.SNAPSHOT and scene.metrics.snapshots.received_bytes:
                scene.network[at] = damaged(message)
                hit = True

    for _ in range(1000):
        if scene.arrived:
            break
        damage()
        scene.deliver()
        scene.workers.work()
        scene.tick(0.1)
    assert hit and scene.arrived


def test_a_transfer_that_stalls_or_times_out_fails_and_the_sender_closes_the_snapshot(scene: Scene) -> None:
    scene.run(lambda message: False)
    scene.tick(sending_module.STALL_SECONDS)
    assert scene.core.failed == [RECEIVER] and scene.sending.running == 0
    assert scene.sources[0].done
    scene.now += sending_module.RETRY_MAXIMUM_SECONDS
    scene.sending.start(RECEIVER, scene.now)
    scene.workers.work()
    scene.workers.work()
    for _ in range(int(sending_module.BASE_TIMEOUT_SECONDS / 10) + 2):
        # Occasional chunks count as progress, but the total time is limited.
        scene.deliver(lambda message: message.type != MessageType.SNAPSHOT or scene.now % 20 < 10)
        scene.tick(10.0)
        if len(scene.core.failed) > 1:
            break
    assert len(scene.core.failed) == 2 and scene.sending.running == 0


def test_the_transfer_timeout_grows_with_the_database_size(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: on a slow link, a transfer was restarted every ten minutes although it was making progress."""
    monkeypatch.setattr(sending_module, "BASE_TIMEOUT_SECONDS", 100.0)
    while not scene.sources:
        scene.workers.work()
    scene.sources[0].size_bytes = 4000 * sending_module.SLOWEST_BYTES_PER_SECOND
    while not scene.arrived and scene.now < 4000:
        scene.deliver(lambda message: message.type != MessageType.SNAPSHOT or scene.now % 20 < 5)
        scene.workers.work()
        scene.tick(sending_module.RESEND_MAXIMUM_SECONDS)
    assert scene.arrived and scene.now > sending_module.BASE_TIMEOUT_SECONDS, (
        f"at {scene.now} s, failed: {scene.core.failed}"
    )
    assert not scene.core.failed and len(scene.sources) == 1


@pytest.mark.parametrize("responds", [True, False])
def test_the_sender_waits_for_a_responsive_receiver_that_takes_minutes_to_load_the_snapshot(
    scene: Scene, responds: bool
) -> None:
    """A cancelled transfer releases the log behind the snapshot, so the receiver would need another snapshot."""
    while not scene.receiving.preparing:
        assert scene.deliver() or scene.workers.work()
    for _ in range(60):  # The job that opens the snapshot does not run yet.
        while scene.deliver(lambda _: responds):
            pass
        scene.tick(sending_module.RESEND_MAXIMUM_SECONDS)
    assert not scene.arrived
    assert scene.core.failed == ([] if responds else [RECEIVER])
    assert scene.sending.snapshot_indexes() == ({RECEIVER: 100} if responds else {})
    scene.run()
    assert scene.arrived


def test_the_number_of_concurrent_transfers_is_limited(scene: Scene) -> None:
    peers = range(10, 10 + sending_module.MAX_TRANSFERS + 3)
    scene.core.wanted |= set(peers)
    for peer in peers:
        scene.sending.start(peer, 0.0)
    assert scene.sending.running == sending_module.MAX_TRANSFERS
    assert len(scene.core.failed) == 4


def test_losing_leadership_cancels_all_transfers(scene: Scene) -> None:
    scene.workers.work()
    scene.core.wanted.clear()
    scene.core.is_leader = False
    scene.tick(0.1)
    assert scene.sending.running == 0 and not scene.metrics.snapshots.sent
    scene.workers.work()
    assert scene.sources[0].done


def test_a_full_disk_fails_the_transfer_and_a_retry_succeeds(scene: Scene) -> None:
    def full() -> SnapshotSink:
        raise OSError(28, "No space left on device")

    scene.places.open_sink = full  # type: ignore[method-assign]
    scene.run()
    assert scene.core.failed == [RECEIVER] and not scene.receiving.in_progress
    del scene.places.open_sink  # type: ignore[misc]
    scene.now += 2.0
    scene.sending.start(RECEIVER, scene.now)
    scene.run()
    assert scene.arrived


def test_a_snapshot_in_a_newer_format_is_a_fatal_error(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """A retry cannot succeed, so the error is reported immediately."""
    with monkeypatch.context() as newer:
        newer.setattr(snapshot_module, "FORMAT_VERSION", 2)
        scene.workers.work()
        assert scene.sources
    with pytest.raises(StoreNewer, match="version 2"):
        scene.run()


def test_the_receiver_discards_a_snapshot_that_raft_does_not_accept(scene: Scene) -> None:
    scene.receiver.takes = False
    scene.run()
    assert scene.places.discarded == 1 and not scene.receiving.in_progress


@pytest.mark.parametrize("failing", ["open", "read"])
def test_the_retry_delay_after_a_snapshot_read_error_starts_at_the_time_of_the_error(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError("Input/output error")

    if failing == "open":
        monkeypatch.setattr(scene.sending, "_open_source", fail)
    else:
        monkeypatch.setattr(SnapshotSource, "read", fail)
        scene.workers.work()  # opens the view and queues the first read
    scene.tick(10 * sending_module.RETRY_SECONDS)
    scene.workers.work()
    assert scene.core.failed == [RECEIVER]

    scene.sending.start(RECEIVER, scene.now + sending_module.RETRY_SECONDS / 2)
    assert scene.sending.running == 0
    scene.sending.start(RECEIVER, scene.now + sending_module.RETRY_SECONDS)
    assert scene.sending.running == 1


def test_a_snapshot_that_cannot_be_synced_is_deleted_and_a_retry_succeeds(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(scene.places, "complete", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        scene.run()
    assert scene.core.failed == [RECEIVER] and not scene.receiver.restored
    assert not scene.receiving.in_progress and not any(scene.places.folder.iterdir())
    scene.tick(2.0)
    scene.sending.start(RECEIVER, scene.now)
    scene.run()
    assert scene.arrived


def test_a_truncated_snapshot_is_deleted_instead_of_installed(scene: Scene) -> None:
    while not scene.network:
        assert scene.workers.work()
    first = scene.network[0]
    scene.network.clear()
    offset, checksum, _ = receiving_module.CHUNK_CONTEXT.unpack(first.context)
    marked_as_last = receiving_module.CHUNK_CONTEXT.pack(offset, checksum, True)
    scene.core.send_snapshot(RECEIVER, first.index, first.log_term, first.sequence, marked_as_last, first.data)
    scene.run()
    assert scene.core.failed == [RECEIVER] and not scene.metrics.snapshots.received
    assert not scene.receiver.restored and not any(scene.places.folder.iterdir())


@pytest.mark.parametrize(("side", "check"), [("sending", "_may_send_to"), ("receiving", "_may_receive_from")])
def test_d22_a_data_dispute_cancels_a_running_transfer(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, side: str, check: str
) -> None:
    while not scene.receiving.in_progress:
        assert scene.workers.work() or scene.deliver()
    monkeypatch.setattr(getattr(scene, side), check, lambda _peer: False)
    scene.tick(0.01)
    scene.run()
    assert scene.core.failed == [RECEIVER] and scene.sources[0].done
    assert not scene.receiver.restored


def chunk(transfer: int, offset: int = 0, is_last: bool = False) -> Message:
    data = bytes(CHUNK)
    context = receiving_module.CHUNK_CONTEXT.pack(offset, receiving_module.crc32c(data), is_last)
    return Message(MessageType.SNAPSHOT, SENDER, RECEIVER, TERM, 100, 3, sequence=transfer, context=context, data=data)


@pytest.mark.parametrize(("stage", "transfer"), [("preparing", 2), ("prepared", 1), ("prepared", 2), ("renaming", 2)])
def test_d15_no_transfer_can_overwrite_a_snapshot_that_is_being_installed(
    scene: Scene, stage: str, transfer: int
) -> None:
    while not getattr(scene.receiving, stage):
        if scene.arrived:
            scene.receiving.installed(scene.now, lambda: None)
        else:
            assert scene.deliver() or scene.workers.work()
    scene.network.clear()
    received_bytes = scene.metrics.snapshots.received_bytes
    scene.receiving.receive(chunk(transfer), scene.now)
    assert (scene.metrics.snapshots.received_bytes, scene.network) == (received_bytes, [])


@pytest.mark.parametrize(
    ("chunks", "accepted"),
    [
        pytest.param([chunk(2), chunk(1, CHUNK)], 1, id="other transfer"),
        pytest.param([chunk(1, is_last=True), chunk(1, CHUNK)], 1, id="after the last chunk"),
        pytest.param([chunk(1, number * CHUNK) for number in range(3)], 2, id="full queue"),
    ],
)
def test_a_chunk_at_the_expected_offset_must_also_belong_to_the_snapshot_and_fit_the_queue(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, chunks: list[Message], accepted: int
) -> None:
    monkeypatch.setattr(receiving_module, "QUEUE_BYTES", 2 * CHUNK)
    for message in chunks:
        scene.receiving.receive(message, scene.now)
    assert scene.metrics.snapshots.received_bytes == accepted * CHUNK


def test_d22_a_snapshot_is_discarded_if_a_dispute_begins_after_its_last_chunk(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    complete = scene.places.folder / install.COMPLETE
    monkeypatch.setattr(scene.receiving, "_may_receive_from", lambda _peer: not complete.exists())
    scene.run()
    assert scene.places.discarded == 1 and not scene.receiver.restored


@pytest.fixture
def received(tmp_path: Path, scene: Scene) -> Iterator[tuple[MemberStorage, SnapshotSink]]:
    """The storage of a real member, and a sink that has received a whole snapshot."""
    with closing(SingleMember(tmp_path, FaultyDisk(), io.StringIO())) as node:
        source = SnapshotSource(scene.store.backend, node.identity.cluster_id, Configuration().encode())
        with closing(source), closing(node.member.storage.open_sink()) as sink:
            sink.feed(source.read(1 << 20))
            yield node.member.storage, sink


def databases(data_dir: Path) -> set[str]:
    return {path.parent.name for path in data_dir.glob("*/data.mdb")}


def test_discarding_a_complete_snapshot_deletes_only_the_snapshot(received: tuple[MemberStorage, SnapshotSink]) -> None:
    storage, sink = received
    prepared = storage.complete(sink)
    assert databases(sink.directory.parent) == {install.BACKEND, install.COMPLETE}
    storage.discard(prepared.store)
    assert databases(sink.directory.parent) == {install.BACKEND}


@pytest.mark.parametrize("failing", ["sync", "open"])
def test_a_received_snapshot_is_deleted_if_syncing_or_opening_fails_after_the_rename(
    received: tuple[MemberStorage, SnapshotSink], monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    def sync_folder(_files: Files, path: Path) -> None:
        if (path / install.COMPLETE).exists():
            raise error

    (storage, sink), error = received, OSError(errno.EIO, "injected")
    if failing == "sync":
        monkeypatch.setattr(Files, "sync_folder", sync_folder)
    else:
        monkeypatch.setattr("raftkv_node.server.member.environment.Store", Mock(open=Mock(side_effect=error)))
    with pytest.raises(OSError, match="injected"):
        storage.complete(sink)
    assert databases(sink.directory.parent) == {install.BACKEND}


@pytest.mark.parametrize(("context_bytes", "data_bytes"), [(1, 0), (receiving_module.CHUNK_CONTEXT.size, CHUNK + 1)])
def test_a_malformed_or_oversized_chunk_starts_no_transfer(scene: Scene, context_bytes: int, data_bytes: int) -> None:
    scene.core.send_snapshot(RECEIVER, 100, 3, 1, bytes(context_bytes), bytes(data_bytes))
    scene.deliver()
    assert not scene.receiving.in_progress and not scene.network
