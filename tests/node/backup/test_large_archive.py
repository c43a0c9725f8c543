"""The step that stores the log takes no longer as the archive grows. Time is simulated."""

import threading
from concurrent.futures import wait

import pytest
from raftkv_node.backup.archive import archiver as archiving
from raftkv_node.backup.archive import catalogue, segment_writer
from raftkv_node.backup.storage.storage import StorageError

from tests.support.backup.archive_world import Endpoints, MemoryStorage, World, settle

DAY_SECONDS, STEP_SECONDS, REQUEST_SECONDS = 86400, 3600, 0.035
PAGE_FILES = 4
"""A step here stands for 720 real ones, so a listing's pages are smaller too."""


class SlowBucket(MemoryStorage):
    """Advances the clock for each request of the step's thread. Other threads' requests wait for `is_open`."""

    def __init__(self):
        super().__init__()
        self.now = 1_800_000_000.0
        self.is_open = threading.Event()
        self.is_open.set()
        self._step_thread = threading.current_thread()

    def _request(self):
        if threading.current_thread() is self._step_thread:
            self.now += REQUEST_SECONDS
        elif threading.current_thread().name.endswith(("prune", "listing")):
            assert self.is_open.wait(60)

    def put(self, name, source, expected_bytes=0):
        self._request()
        super().put(name, source)

    def get(self, name, target):
        self._request()
        super().get(name, target)

    def find(self, name):
        self._request()
        return super().find(name)

    def list(self, prefix=""):
        for number, file in enumerate(super().list(prefix)):
            if number % PAGE_FILES == 0:
                self._request()
            yield file

    def delete(self, name):
        self._request()
        super().delete(name)


class SimulatedEndpoints(Endpoints):
    def __init__(self, cluster, bucket):
        super().__init__(cluster)
        self._bucket = bucket

    def read_log(self, index, term):
        answer = super().read_log(index, term)
        answer.unix_milliseconds = int(self._bucket.now * 1000)
        return answer


@pytest.fixture
def world(tmp_path, monkeypatch):
    with World(tmp_path) as made:
        bucket = made.storage = SlowBucket()
        for module, name in ((archiving, "time"), (archiving, "monotonic"), (segment_writer, "monotonic")):
            monkeypatch.setattr(module, name, lambda: bucket.now)
        monkeypatch.setattr(segment_writer, "MERGE_BYTES", 0)  # As for a busy cluster, whose segments are large.
        yield made
        bucket.is_open.set()


def run_hour(world, cluster, archiver):
    """Writes once, lets an hour pass, and returns the simulated duration of the next step."""
    cluster.put("key", value=str(world.storage.now))
    world.storage.now += STEP_SECONDS
    began = world.storage.now
    archiver.step()
    return world.storage.now - began


@pytest.mark.slow
def test_no_step_of_a_month_takes_longer_than_those_of_the_first_days(world):
    cluster, longest = world.cluster(), []
    archiver = settle(world.archiver(SimulatedEndpoints(cluster, world.storage)))
    for day in range(30):
        seconds = []
        for hour in range(24):
            if (day, hour) == (20, 5):  # A new chain must not wait for a listing either, or it would be lost again.
                cluster.put("missed", "missed")
                cluster.forget_log()
            seconds.append(run_hour(world, cluster, archiver))
            archiver.wait_for_threads()
        longest.append(round(max(seconds) / REQUEST_SECONDS))
    assert max(longest) == max(longest[:2]) <= 10, "requests per step"
    found = catalogue.read(world.storage)
    assert 7 <= (world.storage.now - found.bases[0].time / 1000) / DAY_SECONDS <= 8.2
    assert len(found.segments) <= 8.2 * 24 and len(found.chains()) == 1
    assert world.restore() == (cluster.store.revision, cluster.state)
    assert (archiver.progress.repairs, archiver.progress.error) == (0, None)


def test_the_log_is_stored_while_a_listing_and_the_deletion_of_expired_files_hang(world):
    cluster = world.cluster()
    archiver = settle(world.archiver(SimulatedEndpoints(cluster, world.storage), keep_bases=1))
    world.storage.is_open.clear()
    for _ in range(30):
        run_hour(world, cluster, archiver)
        wait(filter(None, [archiver._upload]))
        assert archiver.progress.restorable.revision == cluster.store.revision
    assert len(world.storage.names(".snapshot")) == 2
    world.storage.is_open.set()
    archiver.wait_for_threads()
    assert len(world.storage.names(".snapshot")) == 1
    assert world.restore() == (cluster.store.revision, cluster.state)


def test_a_failed_periodic_listing_is_reported_and_does_not_stop_the_log(world, monkeypatch):
    def fail(_prefix):
        raise StorageError("slow down")

    cluster = world.cluster()
    archiver = settle(world.archiver(SimulatedEndpoints(cluster, world.storage)))
    monkeypatch.setattr(archiving, "prune", lambda *_: None)
    run_hour(world, cluster, archiver)
    archiver.wait_for_threads()
    monkeypatch.setattr(world.storage, "list", fail)
    with pytest.raises(StorageError, match="slow down"):
        for _ in range(3):
            run_hour(world, cluster, archiver)
            archiver.wait_for_threads()
    archiver.step()
    assert archiver.progress.restorable.revision == cluster.store.revision


def test_a_second_archiver_that_is_ahead_causes_no_listing_within_a_step(world, monkeypatch):
    cluster = world.cluster()
    first, second = (settle(world.archiver(SimulatedEndpoints(cluster, world.storage))) for _ in range(2))
    monkeypatch.setattr(first, "_list_files", lambda: pytest.fail("the step has listed the archive"))
    world.storage.is_open.clear()
    for _ in range(2):  # The second step has certainly started a listing.
        run_hour(world, cluster, first)
    run_hour(world, cluster, second)
    world.storage.is_open.set()
    for _ in range(2):
        first.wait_for_threads()
        run_hour(world, cluster, first)
    assert world.restore() == (cluster.store.revision, cluster.state)
