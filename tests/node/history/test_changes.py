"""The history of an archive with several users in one log entry, a gap, and a file that disappears once."""

import time

from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.storage.storage import NotStored
from raftkv_node.history.changes import History
from raftkv_node.history.selection import Selection
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.util.progress import Progress

from tests.support.backup.archive_world import World, settle


def test_history_reports_the_user_of_each_change_and_gaps_in_the_archive(tmp_path):
    put = rpc_pb2.PutRequest(key=b"key").SerializeToString()
    with World(tmp_path) as world:
        cluster = world.cluster()
        archiver = settle(world.archiver(cluster))
        cluster.put("key")
        settle(archiver)
        cluster.put("key", "key", "key")
        cluster.compact(4)
        cluster.forget_log(keep=1)
        settle(archiver)
        payloads = [bytes(8) + b"ann", put, bytes(8) + b"bob", put, b"", put]
        cluster.append(commands.encode_batch(1, 1, [commands.CALLER, commands.PUT] * 3, payloads))
        cluster.compact(8)
        cluster.mark_time()
        settle(archiver)
        get, missing = world.storage.get, world.storage.names(".entries")[-1:]

        def get_during_a_merge(name, target):
            if name in missing:
                raise NotStored(missing.pop())
            get(name, target)

        world.storage.get = get_during_a_merge
        expected = [(2, "", False), (5, "", False), (6, "ann", True), (7, "bob", True), (8, "", True)]
        for first, covered in ((1, [(1, 2), (5, 8)]), (7, [(7, 8)])):
            history = History(Selection([b""]), first, Progress())
            changes = history.of_archive(world.storage)
            found = [(change.record.mod_revision, change.user, change.time > 0) for change in changes]
            assert found == [row for row in expected if row[0] >= first]
            assert history.covered == covered
        assert not missing


def test_history_from_a_time_reads_only_the_last_snapshot_before_that_time(tmp_path):
    with World(tmp_path) as world:
        cluster = world.cluster()
        archiver = settle(world.archiver(cluster))
        cluster.put("key", "key", "key")
        cluster.put("key")
        cluster.forget_log(keep=1)
        settle(archiver)
        time.sleep(0.01)
        cluster.put("key")
        cluster.mark_time()
        settle(archiver)
        old, new = catalogue.read(world.storage).bases
        world.storage.put_bytes(old.name, b"unreadable")
        progress = Progress()
        history = History(Selection([b"key"]), 1, progress, new.time + 1)
        assert [change.record.mod_revision for change in history.of_archive(world.storage)] == [new.revision + 1]
        assert progress.count == progress.total > 0
