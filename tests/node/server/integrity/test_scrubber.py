"""The scrubber's schedule and saved progress, and `raftkv verify`, on the files of a real member."""

from __future__ import annotations

import io
import json
import shutil
import signal
import time
from contextlib import closing
from types import SimpleNamespace

import pytest
from raftkv_node import cli
from raftkv_node.adr.commands import _options
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import read_manifest
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.integrity.damage import scrubber
from raftkv_node.server.runtime.conditions import Ability, Conditions
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.backend import scrub
from raftkv_node.store.encoding import record_id
from raftkv_node.store.store import Store

from tests.support.polling import wait_until
from tests.support.server.processes import channel, cluster
from tests.support.store.page_faults import PAGE_BYTES, page_of, replace_bytes, used_pages
from tests.support.store.read_errors import ReadErrors

pytestmark = pytest.mark.slow

DAY = 86_400


def put(member, value):
    with channel(member.endpoint) as opened:
        opened.unary_unary("/etcdserverpb.KV/Put")(rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString())


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("member"), 1, "disk", ("--scrub-interval=1s",)) as members:
        member = members.leader()
        for i in range(2, 10):
            put(member, b"revision %d" % i)
        wait_until("a scrub", lambda: "finished a scrub" in member.log_text())
        assert cli.main(["verify", str(member.data_dir)]) not in (0, 67)  # The directory is in use.
        assert member.stop() == 0
    with closing(Store.open(member.data_dir / "backend", start_thread=False)) as store:
        store.backend.store_checksums()
        store.backend.commit_now()
    (member.data_dir / "backend" / scrubber.FILE_NAME).unlink()
    return member.data_dir


@pytest.fixture
def data_dir(stopped, tmp_path):
    return shutil.copytree(stopped, tmp_path / "data")


def corrupt_files(data_dir, pattern):
    return sum(replace_bytes(path, b"revision 7", b"revision 6") for path in data_dir.rglob(pattern))


class Harness:
    """Runs a scrubber's jobs synchronously, by a manual clock."""

    def __init__(self, data_dir, store, log):
        self.now, self.done, self.log_damage = 1e9, [], []
        self.config = SimpleNamespace(data_dir=data_dir, scrub_interval=DAY)
        self.member = SimpleNamespace(store=store, log=log, conditions=Conditions())

    def restart(self):
        workers = SimpleNamespace(run_dedicated=lambda job, nice: job(), pause=lambda _: None, done=self.done)
        self.scrubber = scrubber.Scrubber(
            self.config, self.member, workers, Logger("info", stream=io.StringIO()), self.log_damage.append
        )

    def run(self, after_seconds=0, ticks=30):
        """Returns the bytes that were verified."""
        self.now += after_seconds
        before = self.scrubber.bytes_total
        for _ in range(ticks):
            self.scrubber.tick(self.now)
            while self.done:
                self.done.pop()()
        return self.scrubber.bytes_total - before


@pytest.fixture
def harness(data_dir, monkeypatch):
    log, _ = Log.open(_options(data_dir, None, None, None, read_manifest(data_dir)))
    with closing(log), closing(Store.open(data_dir / "backend", start_thread=False)) as store:
        made = Harness(data_dir, store, log)
        monkeypatch.setattr(scrubber, "time", SimpleNamespace(time=lambda: made.now, monotonic=lambda: made.now))
        monkeypatch.setattr(scrubber, "JOB_STEPS", 1)
        monkeypatch.setattr(scrub, "STEP_RECORDS", 2)
        made.restart()
        yield made


def test_one_scrub_runs_per_interval_and_resumes_after_a_restart(harness):
    assert harness.run() == 0
    whole = harness.run(scrubber.FIRST_PASS_SECONDS)
    harness.restart()
    assert harness.scrubber.completed_at == harness.now and harness.run(DAY - 1) == 0
    part = harness.run(1, ticks=3)
    harness.restart()
    assert 0 < part < whole == part + harness.run()
    assert harness.run(-2 * DAY) == whole


def test_an_interval_of_zero_disables_the_scrubber(harness):
    harness.config.scrub_interval = 0
    harness.restart()
    assert harness.run(9 * DAY) == 0 and not harness.scrubber.is_overdue


def test_a_scrub_detects_a_damaged_past_revision(harness, data_dir):
    corrupt_files(data_dir, "data.mdb")
    harness.run(DAY)
    assert harness.member.store.backend.damaged_ids() == [record_id(7)]


def test_d24_a_scrub_bypasses_the_page_cache_and_clears_a_log_read_error_after_a_successful_retry(harness, data_dir):
    file = data_dir / "backend" / "data.mdb"
    with ReadErrors().installed() as errors:
        errors.add(file, page_of(file, b"revision 7"), is_cached=True)
        errors.add(min(data_dir.rglob("*.seg")), 0, is_cached=True)
        harness.run(DAY)
    assert record_id(7) in harness.member.store.backend.damaged_ids()
    assert "Input/output error" in harness.member.conditions.obstacle(Ability.RESTART)
    harness.run(scrubber.RETRY_SECONDS)
    assert not harness.member.conditions.obstacle(Ability.RESTART)


def test_an_idle_member_detects_and_repairs_a_damaged_lmdb_free_list(tmp_path):
    with cluster(tmp_path, 1, "disk", ("--scrub-interval=1s",)) as running:
        member = running.leader()
        put(member, b"value")
        wait_until("checksums", lambda: member.metric("raftkv_checksums_stored"))
        # A timestamp follows the put within a second, and its commit would replace the damaged page.
        scrubs = member.log_text().count("finished a scrub")
        wait_until("scrubs", lambda: member.log_text().count("finished a scrub") > scrubs + 2)
        with (member.data_dir / "backend" / "data.mdb").open("r+b") as file:
            pages = used_pages(file.read())
            file.seek(PAGE_BYTES * next(page for page in pages if pages[page][0] == "free list leaf"))
            file.write(bytes(PAGE_BYTES))
        wait_until("repair", lambda: "repaired the database" in member.log_text())
        assert member.stop() == 0
    assert cli.main(["verify", str(member.data_dir)]) == 0


def test_each_scrub_attempt_reports_a_damaged_raft_log_and_does_not_count_as_a_completed_scrub(harness, data_dir):
    corrupt_files(data_dir, "*.seg")
    harness.run(3 * DAY)
    harness.run(scrubber.RETRY_SECONDS)
    assert len(harness.log_damage) == 2 and harness.scrubber.is_overdue


def test_a_damaged_log_stops_a_member_only_if_the_others_have_a_quorum(tmp_path):
    with cluster(tmp_path, 3, "disk", ("--scrub-interval=1s",)) as running:
        first, second, _ = running.members
        put(first, b"revision 7")
        wait_until("damage", lambda: corrupt_files(first.data_dir, "*.seg"))
        assert first.wait() == 67
        wait_until("damage", lambda: corrupt_files(second.data_dir, "*.seg"))
        wait_until("report", lambda: "the log is damaged" in second.log_text())
        wait_until("health", second.healthy)


def test_d30_two_members_with_damaged_logs_do_not_both_exit(tmp_path):
    with cluster(tmp_path, 3, "disk", ("--scrub-interval=1s",)) as running:
        leader = running.leader()
        follower, paused = (member for member in running.members if member is not leader)
        put(leader, b"revision 7")
        paused.signal(signal.SIGSTOP)
        for member in (leader, follower):
            wait_until("damage", lambda member=member: corrupt_files(member.data_dir, "*.seg"))
        time.sleep(3)  # Both scrubs find the damage, and wait for the response of the paused member.
        paused.signal(signal.SIGCONT)
        for member in (leader, follower):
            wait_until("decision", lambda member=member: not member.running or "log is damaged" in member.log_text())
        assert leader.running or follower.running
        wait_until("health", paused.healthy)


def test_d24_the_verify_command_bypasses_the_page_cache_to_read_the_log(data_dir, capsys):
    with ReadErrors().installed() as errors:
        errors.add(next(data_dir.rglob("*.seg")), 0, is_cached=True)
        assert cli.main(["verify", str(data_dir)]) == 67
    assert "cannot be read from the device" in capsys.readouterr().out


def test_the_verify_command_lists_damaged_revisions_and_modifies_no_files(data_dir, capsys):
    assert cli.main(["verify", str(data_dir)]) == 0
    assert capsys.readouterr().out == "log: intact\ndatabase: intact\n"
    corrupt_files(data_dir, "data.mdb")
    before = {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()}
    assert cli.main(["verify", "--json", str(data_dir)]) == 67
    database = json.loads(capsys.readouterr().out)["database"]
    assert (database["damaged_revisions"], database["damaged_keys"]) == ([7], ['revision 7: probably key "k"'])
    assert {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()} == before


def test_d24_the_verify_command_reports_a_damaged_log_and_a_truncated_database(data_dir, capsys):
    corrupt_files(data_dir, "*.seg")
    with (data_dir / "backend" / "data.mdb").open("r+b") as file:
        file.truncate(8192)
    assert cli.main(["verify", str(data_dir)]) == 67
    output = capsys.readouterr().out
    assert "log: damaged" in output and "database: damaged" in output
