"""An archive keeps working during a dispute, and keeps its undisputed snapshots."""

from pathlib import Path

from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.archiver import Plan, prune
from raftkv_node.backup.archive.replay import Point, restored

from tests.support.backup.archive_world import World, settle


def test_d22_archiver_keeps_the_last_good_snapshot_while_member_data_hashes_differ(
    tmp_path: Path,
) -> None:
    with World(tmp_path) as world:
        cluster, storage = world.cluster(), world.storage

        def marks_after_archiving(**plan: float) -> list[bool]:
            settle(world.archiver(cluster, **plan))
            prune(storage, Plan(keep_bases=1))
            found = catalogue.read(storage)
            assert world.restore()[1] == cluster.state
            return [base in found.disputed for base in found.bases]

        assert marks_after_archiving() == [False]
        cluster.is_disputed = True
        cluster.put("a")
        assert marks_after_archiving(base_every_seconds=0) == [False]

        cluster.put("b", "c", "d")
        cluster.forget_log(keep=1)
        assert marks_after_archiving() == [False, True]
        with restored(storage, Point(), tmp_path) as state:
            assert state.is_disputed

        cluster.is_disputed = False
        assert marks_after_archiving() == [False]
        assert not storage.names(".disputed")
