"""An archive never mixes two histories, repairs itself, and stays readable if release 0.2.0 wrote it."""

from __future__ import annotations

import random
import threading
from contextlib import nullcontext, suppress
from unittest.mock import Mock

import pytest
from raftkv_node.backup.archive import archiver as archiver_module
from raftkv_node.backup.archive import catalogue, segment_writer
from raftkv_node.backup.archive.anchors import Position
from raftkv_node.backup.archive.cluster_client import ClusterError
from raftkv_node.backup.archive.continuity import LiveLog, OtherHistory
from raftkv_node.backup.archive.replay import MixedHistories
from raftkv_node.backup.archive.segments import ENTRY, Damaged, Entry, encode
from raftkv_node.backup.restore_cli import restore_main, verify_main
from raftkv_node.backup.storage.locations import open_storage
from raftkv_node.backup.storage.storage import StorageError

from tests.support.backup.archive_world import CLUSTER_ID, Endpoints, World, settle
from tests.support.fixed_seeds import choose_seed


@pytest.fixture
def world(tmp_path):
    with World(tmp_path) as made:
        yield made


def store_without_link(world, cluster, first):
    """Stores the log from the index `first` on as release 0.2.0 did, which wrote no link to the preceding entries."""
    entries = [Entry(one.index, one.term, one.type, one.data) for one in cluster.log[first - 1 :]]
    now = Endpoints(cluster).describe()
    segment = catalogue.Segment(first, now.applied_index, 1, 1, now.revision, now.unix_milliseconds)
    world.storage.put_bytes(segment.name, encode(CLUSTER_ID, 1, entries))


def keys(prefix, count):
    return [f"{prefix}{number}" for number in range(count)]


def finish_listing(archiver):
    """Runs a step that starts a periodic listing, and waits for the listing. The next step collects it."""
    archiver.wait_for_threads()
    archiver._listing, archiver._list_at = None, 0
    with suppress(ClusterError):
        archiver.step()
    archiver.wait_for_threads()


def archived(world, count=5):
    """Returns a cluster and its archiver, which has stored a snapshot and then `count` keys, one in each segment."""
    cluster = world.cluster()
    archiver = settle(world.archiver(cluster))
    for key in keys("first", count):
        cluster.put(key)
        archiver.step()
    return cluster, archiver


@pytest.mark.parametrize("written", [2, 5, 25], ids=["behind", "level", "ahead"])
def test_archiver_refuses_a_divergent_history_at_startup(world, written):
    first, _ = archived(world)
    second = world.cluster()
    second.put(*keys("second", written))
    before = dict(world.storage.files)
    with pytest.raises(OtherHistory, match="Archive it to an empty location"):
        world.archiver(second).run(threading.Event())
    assert world.storage.files == before
    assert world.restore() == (6, first.state)


def test_archiver_refuses_to_archive_a_different_cluster_until_the_archive_is_emptied(world):
    endpoints = Endpoints(world.cluster())
    archiver = settle(world.archiver(endpoints))
    endpoints.cluster.put(*keys("first", 5))
    archiver.step()
    second = endpoints.cluster = world.cluster()
    second.put(*keys("second", 25))
    with pytest.raises(OtherHistory):
        archiver.step()
    assert archiver.progress.restorable is None
    world.storage.files.clear()
    assert settle(archiver).progress.restorable.revision == 26
    assert world.restore() == (26, second.state)


def test_archiver_detects_a_divergent_raft_log_even_if_the_last_entry_matches_the_archive(world):
    first, archiver = archived(world)
    second = world.cluster()
    second.put(*keys("second", 5))
    first.elect()
    second.elect()
    archiver.step()
    assert first.log[-1].data == second.log[-1].data and len(first.log) == len(second.log)
    with pytest.raises(OtherHistory):
        world.archiver(second).step()


def test_archiver_starts_from_a_new_snapshot_if_it_cannot_verify_that_the_log_continues_the_archive(world):
    first, _ = archived(world)
    second = world.cluster()
    second.put(*keys("second", 6))
    second.forget_log(keep=1)
    archiver = settle(world.archiver(second))
    second.put("later")
    archiver.step()
    assert [(one.base.revision, one.revision) for one in catalogue.read(world.storage).chains()] == [(1, 6), (7, 8)]
    assert world.restore() == (8, second.state)
    world.storage.delete(world.storage.names(".snapshot")[-1])
    assert world.restore() == (6, first.state)


def test_archiver_detects_a_different_cluster_by_its_data_hash_if_the_raft_log_is_truncated(world):
    first, _ = archived(world)
    second = world.cluster()
    second.put(*keys("second", 5))
    first.forget_log()
    second.forget_log()
    with pytest.raises(OtherHistory, match="hash"):
        world.archiver(second).step()
    assert settle(world.archiver(first)).progress.restorable.revision == 6


def test_log_of_another_cluster_is_not_replayed_onto_a_snapshot_whose_last_log_entry_is_unknown(world):
    first, second = world.cluster(), world.cluster()
    first.put(*keys("first", 5))
    first.forget_log()
    endpoints = Endpoints(first)
    archiver = settle(settle(world.archiver(endpoints)))
    assert len(world.storage.names(".snapshot")) == 1
    second.put(*keys("second", 6))
    endpoints.cluster = second
    settle(archiver)
    assert world.restore() == (7, second.state)
    assert world.restore(6) == (6, first.state)


class AlteredEndpoints(Endpoints):
    """Overrides the fields in `log` of each ReadLog response, and those in `head` of each snapshot."""

    def __init__(self, cluster, **head):
        super().__init__(cluster)
        self.log, self.head = {}, head

    def read_log(self, index, term):
        response = super().read_log(index, term)
        for field in self.log.items():
            setattr(response, *field)
        return response

    def snapshot(self):
        snapshot = super().snapshot()
        for field in self.head.items():
            setattr(snapshot.head, *field)
        return snapshot


@pytest.mark.parametrize(
    ("log", "error", "problem"),
    [
        ({"cluster_id": 8}, ClusterError, "belong to cluster 8"),
        ({"applied_index": 6}, OtherHistory, "ends at entry 7"),
        ({"gone": True, "applied_index": 9, "revision": 5}, OtherHistory, "ends at revision 6"),
        ({"gone": True, "revision": 7}, OtherHistory, "has revision 6 in the archive"),
    ],
)
def test_archiver_stores_nothing_if_one_field_of_a_response_contradicts_the_archive(world, log, error, problem):
    endpoints = AlteredEndpoints(archived(world)[0])
    archiver = settle(world.archiver(endpoints))
    before, endpoints.log = dict(world.storage.files), log
    with pytest.raises(error, match=problem):
        archiver.step()
    assert world.storage.files == before


def test_a_member_that_returns_no_entries_is_not_reported_as_another_history(world):
    cluster, archiver = archived(world)
    cluster.answer_entries = 0
    with pytest.raises(ClusterError, match="not yet written entry 7"):
        archiver.step()


@pytest.mark.parametrize(
    ("log", "later_writes", "head", "error", "is_stored"),
    [
        ("truncated", 0, {}, None, True),
        ("truncated", 1, {"term": 3}, None, True),
        ("truncated", 1, {"index": 7}, None, False),
        ("truncated", 1, {"index": 8}, None, False),
        ("truncated", 1, {"term": 1}, OtherHistory, False),
        ("truncated", 0, {"term": 3}, OtherHistory, False),
        ("complete", 0, {}, None, True),
        ("complete", 0, {"index": 0}, None, False),
        ("complete", 0, {"cluster_id": 8}, ClusterError, False),
    ],
)
def test_a_snapshot_is_stored_only_if_it_cannot_join_two_histories(world, log, later_writes, head, error, is_stored):
    """The archive ends at entry 8 of term 2."""
    cluster, archiver = archived(world)
    cluster.elect()
    archiver.step()
    cluster.put(*keys("later", later_writes))
    if log == "truncated":
        cluster.forget_log()
    archiver = world.archiver(AlteredEndpoints(cluster, **head), base_every_seconds=0)
    with pytest.raises(error) if error else nullcontext():
        archiver.step()
    archiver.wait_for_threads()
    assert len(world.storage.names(".snapshot")) == 1 + is_stored


def test_a_periodic_snapshot_does_not_leave_a_gap_in_the_archived_log(world):
    class BusyEndpoints(Endpoints):
        def snapshot(self):
            self.cluster.put("a", "b")
            return super().snapshot()

    cluster, _ = archived(world)
    archiver = world.archiver(BusyEndpoints(cluster), base_every_seconds=0)
    archiver.step()
    archiver.wait_for_threads()
    assert world.restore(7) == (7, cluster.states[7])


@pytest.mark.parametrize(
    ("restarts", "writes", "time_marks", "is_refused"), [(True, 1, 1, True), (False, 2, 0, True), (False, 1, 2, False)]
)
def test_a_snapshot_without_an_anchor_is_never_extended(world, restarts, writes, time_marks, is_refused):
    first, second = world.cluster(), world.cluster()
    first.put("first")
    first.mark_time()
    first.forget_log()
    endpoints = Endpoints(first)
    archiver = settle(world.archiver(endpoints))
    second.put(*keys("second", writes))
    for _ in range(time_marks):
        second.mark_time()
    endpoints.cluster = second
    with pytest.raises(OtherHistory) if is_refused else nullcontext():
        settle(world.archiver(second) if restarts else archiver)
    assert not world.storage.names(".entries")


def test_an_archive_without_its_snapshot_is_repaired_although_the_log_is_truncated(world):
    cluster, _ = archived(world)
    cluster.forget_log()
    world.storage.delete(*world.storage.names(".snapshot"))
    settle(world.archiver(cluster))
    assert world.restore() == (6, cluster.state)


@pytest.mark.parametrize("writes", [0, 2])
def test_new_entries_come_from_the_response_that_proved_the_history(world, writes):
    """A second request could reach another cluster."""
    cluster = world.cluster()
    archived_end = Position(0, 0, None).after(cluster.log)
    cluster.put(*keys("later", writes))
    endpoints = Mock(wraps=Endpoints(cluster))
    _, entries = LiveLog(endpoints, CLUSTER_ID, "memory").read_after(archived_end)
    assert (len(entries), endpoints.read_log.call_count) == (writes, 1)


def test_a_restarted_archiver_continues_without_a_new_snapshot(world):
    cluster = world.cluster()
    cluster.elect()
    settle(world.archiver(cluster))
    cluster.answer_entries = 1  # As if every entry filled a response.
    for _ in range(2):
        cluster.put("a", "b")
        cluster.elect()
        assert settle(world.archiver(cluster)).progress.restorable.revision == cluster.store.revision
    assert len(world.storage.names(".snapshot")) == 1
    assert world.restore() == (5, cluster.state)


@pytest.mark.parametrize("own", [0, 5], ids=["after the snapshot", "after a segment"])
def test_restore_refuses_a_log_segment_of_another_cluster_even_if_the_revisions_are_contiguous(world, own):
    first, _ = archived(world, own)
    with World(world.folder) as other:
        archived(other, 8)
        world.storage.files |= {name: other.storage.files[name] for name in other.storage.names(".entries")[own:]}
    with pytest.raises(MixedHistories, match=f"belongs to another history.*--to-revision={own + 1} or") as caught:
        world.restore()
    assert caught.value.exit_code == 75
    assert world.restore(own + 1) == (own + 1, first.state)


def test_restore_rejects_a_release_0_2_0_archive_that_mixes_two_clusters_until_the_archiver_repairs_it(world):
    first, second = world.cluster(), world.cluster()
    settle(world.archiver(first))
    for name in (*world.storage.names(".anchor"), *world.storage.names(".entries")):
        world.storage.delete(name)
    in_snapshot = len(first.log)
    first.put(*keys("first", 5))
    for _ in range(3):
        first.mark_time()
    store_without_link(world, first, in_snapshot + 1)
    second.put(*keys("second", 25))
    store_without_link(world, second, len(first.log) + 1)
    for revision in (0, 7, 20):
        with pytest.raises(MixedHistories, match="it ends at revision 26, but replaying it gives 23"):
            world.restore(revision)
    assert world.restore(6) == (6, first.state)
    settle(world.archiver(second))
    assert world.restore() == (26, second.state)


@pytest.mark.parametrize("suffix", ["", "archive.json", ".snapshot", ".entries"])
def test_running_archiver_detects_deleted_files_and_makes_the_archive_restorable_again(world, suffix):
    cluster, archiver = archived(world)
    for name in world.storage.names(suffix):
        world.storage.delete(name)
    archiver.step()
    if suffix in ("", ".snapshot"):
        assert archiver.progress.restorable is None
        assert archiver.progress.document()["age_seconds"] is None
        assert next(archiver.progress.collect()).samples[0].value == float("inf")
    archiver.wait_for_threads()
    assert settle(archiver).progress.restorable.revision == 6
    assert archiver.progress.repairs == (suffix != "archive.json")
    assert world.restore() == (6, cluster.state)


def test_missing_log_segment_is_detected_when_the_archiver_next_lists_its_files(world):
    cluster, archiver = archived(world)
    world.storage.delete(world.storage.names(".entries")[2])
    finish_listing(archiver)
    archiver.step()
    assert archiver.progress.restorable.revision == world.restore(3)[0] == 3
    archiver.wait_for_threads()
    assert settle(archiver).progress.restorable.revision == 6
    assert world.restore() == (6, cluster.state)


def test_an_archive_that_lacks_a_log_segment_is_restored_only_to_a_requested_revision(world, tmp_path, capsys):
    archived(world)
    place = tmp_path / "archive"
    for name, data in world.storage.files.items():
        open_storage(str(place)).put_bytes(name, data)
    assert verify_main([str(place)]) == 0 and not capsys.readouterr().err
    (place / world.storage.names(".entries")[2]).unlink()
    restore = [str(place), f"--data-dir={tmp_path / 'restored'}"]
    for command, arguments in ((verify_main, [str(place)]), (restore_main, restore)):
        assert command(arguments) == 75
        assert "--to-revision=3" in capsys.readouterr().err
    assert not (tmp_path / "restored").exists()
    assert restore_main([*restore, "--to-revision=3"]) == 0


def test_archiver_detects_a_deleted_snapshot_even_while_the_cluster_is_unreachable(world):
    endpoints = Endpoints(world.cluster())
    archiver = settle(world.archiver(endpoints))
    endpoints.cluster = None
    world.storage.delete(world.storage.names(".snapshot")[0])
    with pytest.raises(ClusterError):
        archiver.step()
    assert archiver.progress.restorable is None


def test_restore_fails_instead_of_returning_older_data_if_a_required_snapshot_is_damaged(world):
    cluster, _ = archived(world)
    cluster.put("a", "b")
    cluster.forget_log()
    settle(world.archiver(cluster))
    world.storage.files[world.storage.names(".snapshot")[-1]] = b"damaged"
    with pytest.raises(Damaged):
        world.restore()


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [1, 100, 5000])
def test_total_uploaded_bytes_stay_below_three_times_the_size_of_the_archived_log(world, monkeypatch, value_bytes):
    monkeypatch.setattr(segment_writer, "REPLACED_GRACE_SECONDS", 0)
    cluster, archiver = archived(world, 0)
    before, first = world.storage.written_bytes, len(cluster.log)
    for _ in range(315):
        cluster.put("key", value="v" * value_bytes)
        cluster.mark_time()
        archiver.step()
    log_bytes = sum(ENTRY.size + len(one.data) for one in cluster.log[first:])
    assert world.storage.written_bytes - before < 3 * log_bytes
    if value_bytes > 1:
        assert len(world.storage.names(".entries")) == 3 + 15
    assert world.restore() == (316, cluster.state)


def _act(world, rng, cluster):
    """Changes the cluster or loses files."""
    action = rng.choice(["put"] * 6 + ["time", "elect", "compact", "forget", "lose", "lose", "wipe"])
    if action == "put":
        cluster.put(*rng.sample("abcdef", rng.randint(1, 3)), value=str(rng.random()))
    elif action == "time":
        cluster.mark_time()
    elif action == "elect":
        cluster.elect()
    elif action == "compact":
        cluster.compact(cluster.store.revision)
    elif action == "forget":
        cluster.forget_log(keep=rng.randint(0, 2))
    elif action == "lose" and world.storage.files:
        world.storage.delete(rng.choice(world.storage.names("")))
    elif action == "wipe" and rng.random() < 0.4:
        world.storage.files.clear()


def _check_restorable(world, rng, archiver, cluster):
    """Everything that the listing or the archiver reports must restore to a state that a cluster really had."""
    if catalogue.ARCHIVE not in world.storage.files:
        assert archiver.progress.restorable is None
        return
    for chain in catalogue.read(world.storage).chains():
        wanted = rng.choice([chain.revision, rng.randint(chain.base.revision, chain.revision)])
        revision, state = world.restore(wanted)
        assert revision == wanted
        assert any(one.states.get(revision) == state for one in world.clusters)
    if archiver.progress.restorable is not None:
        revision, state = world.restore()
        assert revision == archiver.progress.restorable.revision == cluster.store.revision
        # Without an anchor, an instant switch to an idle cluster at the same index and revision cannot be noticed.
        candidates = [cluster] if archiver._end.anchor else world.clusters
        assert any(one.states.get(revision) == state for one in candidates)


@pytest.mark.slow
@pytest.mark.parametrize("runs", [5, pytest.param(100, marks=pytest.mark.long)])
def test_revisions_reported_as_restorable_restore_correctly_after_random_rollbacks_and_file_losses(
    tmp_path, monkeypatch, runs
):
    """Clusters are restored again, rolled back and archived to one location, while files are lost."""
    monkeypatch.setattr(archiver_module, "PRUNE_SECONDS", 0)
    monkeypatch.setattr(segment_writer, "MERGE_SEGMENTS", 3)
    monkeypatch.setattr(segment_writer, "REPLACED_GRACE_SECONDS", 0)
    outcomes = set()
    first_seed = choose_seed()
    for seed in range(first_seed, first_seed + runs):
        print(f"seed {seed}")
        rng = random.Random(seed)
        with World(tmp_path) as world:
            endpoints = Endpoints(world.cluster())
            archiver = world.archiver(endpoints)
            for _ in range(20):
                if rng.random() < 0.2:
                    origin = rng.choice(world.clusters)
                    rolled_back = rng.randint(2, len(origin.log))
                    choice = rng.choice([None, (), (origin, rolled_back)])
                    endpoints.cluster = origin if choice is None else world.cluster(*choice)
                for _ in range(rng.randint(0, 5)):
                    _act(world, rng, endpoints.cluster)
                if rng.random() < 0.3:
                    archiver = world.archiver(endpoints, **rng.choice([{}, {"base_every_seconds": 0, "keep_bases": 2}]))
                try:
                    finish_listing(archiver)
                    settle(archiver)
                except OtherHistory:
                    outcomes.add("refused")
                    assert len(world.clusters) > 1 and archiver.progress.restorable is None
                else:
                    outcomes.add("archived")
                    assert archiver.progress.restorable is not None
                _check_restorable(world, rng, archiver, endpoints.cluster)
    assert outcomes == {"refused", "archived"}


@pytest.mark.slow
@pytest.mark.parametrize("runs", [5, pytest.param(100, marks=pytest.mark.long)])
def test_an_old_archiver_that_runs_at_random_times_causes_no_gap(tmp_path, monkeypatch, runs):
    """An archiver on a host that was cut off continues beside its successor, from the position that it remembers."""
    monkeypatch.setattr(archiver_module, "PRUNE_SECONDS", 0)
    monkeypatch.setattr(segment_writer, "MERGE_SEGMENTS", 3)
    monkeypatch.setattr(segment_writer, "REPLACED_GRACE_SECONDS", 0)
    first_seed = choose_seed()
    for seed in range(first_seed, first_seed + runs):
        print(f"seed {seed}")
        rng = random.Random(seed)
        with World(tmp_path) as world:
            cluster = world.cluster()
            plan = rng.choice([{}, {"base_every_seconds": 0, "keep_bases": 2}])
            old, successor = (settle(world.archiver(cluster, **plan)) for _ in range(2))
            for turn in range(20):
                for archiver in [old] * rng.choice([0, 0, 1, 2]) + [successor]:
                    cluster.put(*rng.sample("abcdef", rng.randint(1, 3)), value=str(turn))
                    if rng.random() < 0.2:
                        cluster.elect()
                    if rng.random() < 0.3:
                        finish_listing(archiver)
                    settle(archiver)
                if rng.random() < 0.2:
                    cluster.forget_log(keep=3)  # The old archiver may have missed these entries.
                (chain,) = catalogue.read(world.storage).chains()
                assert chain.revision == successor.progress.restorable.revision == cluster.store.revision
                assert plan or chain.base.revision == 1
                revision = rng.randint(chain.base.revision, chain.revision)
                assert world.restore(revision) == (revision, cluster.states[revision])


@pytest.mark.parametrize("can_delete", [True, False])
def test_failed_snapshot_upload_is_cleaned_up_reported_and_retried_after_a_delay(world, monkeypatch, can_delete):
    cluster, put, now = world.cluster(), world.storage.put, [1000.0]
    monkeypatch.setattr(archiver_module, "monotonic", lambda: now[0])
    archiver = world.archiver(cluster)
    cluster.put("a")

    def reject_snapshots(name, *arguments):
        if name.endswith(".snapshot"):
            raise StorageError("the bucket is full")
        put(name, *arguments)

    def reject_deletion(_name):
        raise StorageError("access denied")

    with monkeypatch.context() as patch:
        patch.setattr(world.storage, "put", reject_snapshots)
        if not can_delete:
            patch.setattr(world.storage, "delete", reject_deletion)
        settle(archiver)
    assert len(world.storage.names(".anchor")) == (0 if can_delete else 1)
    assert archiver.progress.error.message == "the bucket is full" and archiver.progress.failures["storage"] == 1
    assert settle(archiver).progress.restorable is None
    now[0] += archiver_module.RETRY_SECONDS
    assert settle(archiver).progress.error is None and world.restore()[1] == cluster.state


@pytest.mark.parametrize("is_replaced", [False, True], ids=["extended", "replaced"])
def test_a_listing_detects_the_files_of_another_history(world, is_replaced):
    first, archiver = archived(world, 2)
    if is_replaced:
        world.storage.files.clear()
    second = world.cluster(None if is_replaced else first)
    second.put("a", "b")
    settle(world.archiver(second))
    with pytest.raises(OtherHistory):
        finish_listing(archiver)
        settle(archiver)


@pytest.mark.parametrize("lost_segment", [None, 1, 2])
def test_a_listing_keeps_the_restorable_time_only_if_no_segment_is_lost(world, lost_segment):
    endpoints, later = AlteredEndpoints(archived(world, 3)[0]), 1 << 42
    archiver = settle(world.archiver(endpoints))
    endpoints.log = {"unix_milliseconds": later}
    archiver.step()
    if lost_segment:
        world.storage.delete(world.storage.names(".entries")[lost_segment])
    endpoints.cluster = None
    finish_listing(archiver)
    with pytest.raises(ClusterError):
        archiver.step()
    assert (archiver.progress.restorable.time == later) == (lost_segment is None)


@pytest.mark.parametrize(("segment_bytes", "segments"), [(1, 3), (1 << 20, 1)])
def test_a_log_that_ends_before_the_applied_index_is_stored_in_bounded_segments(
    world, monkeypatch, segment_bytes, segments
):
    monkeypatch.setattr(archiver_module, "SEGMENT_BYTES", segment_bytes)
    endpoints = AlteredEndpoints(world.cluster())
    archiver = settle(world.archiver(endpoints))
    endpoints.cluster.put("a", "b", "c")
    endpoints.cluster.answer_entries, endpoints.log = 1, {"applied_index": 99}
    archiver.step()
    found = catalogue.read(world.storage)
    assert (len(found.segments), found.last().index) == (segments, 5)


def test_a_bug_in_the_upload_of_a_snapshot_is_counted_and_the_upload_is_repeated(world, monkeypatch):
    monkeypatch.setattr(archiver_module, "RETRY_SECONDS", 0.0)
    with monkeypatch.context() as patch:
        patch.setattr(archiver_module, "store_base_anchor", lambda *_: 1 / 0)
        cluster, archiver = archived(world, 2)
        archiver.wait_for_threads()
    assert archiver.progress.internal_errors > 0
    assert settle(archiver).progress.error is None and world.restore()[1] == cluster.state
