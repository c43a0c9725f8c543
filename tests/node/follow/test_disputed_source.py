"""A replica cluster stops copying from a member whose data may be wrong (D22)."""

from pathlib import Path
from unittest.mock import MagicMock

import pytest
from raftkv_node.backup.etcd_file import SnapshotFile, open_snapshot
from raftkv_node.follow.replicator import Replicator
from raftkv_node.follow.target import FOLLOWING
from raftkv_node.remote.client import RemoteError

from tests.support.salvage.files import MemberFiles, put


def test_d22_replication_refuses_a_snapshot_taken_during_a_data_mismatch_between_source_members(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"))
    files.kill()
    with open_snapshot(files.database.parent, is_disputed=True) as (_, pieces):
        files.output.write_bytes(b"".join(pieces))
    source = MagicMock(snapshot=lambda _path: SnapshotFile(files.output))
    replicator = Replicator(source, MagicMock(), tmp_path, 1 << 20, MagicMock())
    with pytest.raises(RemoteError, match="raftkv dispute status"), replicator._proven_snapshot(1):
        pass


@pytest.mark.parametrize("step", ["run", "follow"])
def test_d22_a_data_mismatch_between_source_members_stops_new_and_open_replication_watches(
    tmp_path: Path, step: str
) -> None:
    source, target = MagicMock(is_disputed=lambda: True, cluster_id_and_revision=lambda: (1, 1)), MagicMock()
    target.is_promoting = False
    target.fetch_state.return_value = MagicMock(phase=FOLLOWING, revision=1)
    replicator = Replicator(source, target, tmp_path, 1 << 20, MagicMock())
    with pytest.raises(RemoteError, match="raftkv dispute status"):
        getattr(replicator, step)(lambda: False)
    assert not (target.step.called or source.watch.called)
