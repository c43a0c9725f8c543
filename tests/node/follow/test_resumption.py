"""`raftkv follow` changes a replica cluster only after the source has shown that it has the replica's history."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from raftkv_node.follow import replicator as module
from raftkv_node.follow.continuity import Diverged
from raftkv_node.follow.replicator import Replicator
from raftkv_node.follow.target import FOLLOWING, LOADING, OPENED, TAKING_OVER
from raftkv_node.pb.admin_pb2 import FollowState
from raftkv_node.remote.client import RemoteError
from raftkv_node.store.errors import COMPACTED

SOURCE_ID, OTHER_ID, REVISION = 1, 2, 10


@pytest.fixture
def replicator(tmp_path, monkeypatch):
    """A replicator whose two clusters are at `REVISION`. `test_continuity.py` tests the comparisons that it calls."""

    def download(path):
        path.touch()
        return SimpleNamespace(path=path, revision=REVISION, is_disputed=False)

    for name in ("check_same_state", "check_snapshot_continues", "load_snapshot", "LeaseCopier", "Spool", "time"):
        monkeypatch.setattr(module, name, MagicMock())
    source = MagicMock(is_disputed=lambda: False, cluster_id_and_revision=lambda: (SOURCE_ID, REVISION))
    source.snapshot.side_effect, source.watch.return_value.ended = download, None
    state = FollowState(phase=FOLLOWING, revision=REVISION, source_cluster_id=SOURCE_ID)
    target = MagicMock(state=state, fetch_state=lambda *_: state, is_promoting=False)
    target.remote.login_refused = False
    made = Replicator(source, target, tmp_path, 1 << 20, MagicMock())
    made.follow, made._copy_users = MagicMock(), MagicMock()
    return made


def run(replicator, error=None):
    """Runs until the replicator starts to follow. Requires that `error` stops it before it changes any key."""
    with pytest.raises(error) if error else nullcontext():
        replicator.run(MagicMock(side_effect=[False, False]))
    assert not (error and (replicator.follow.called or module.load_snapshot.called))


@pytest.mark.parametrize("phase", [OPENED, TAKING_OVER])
def test_a_promoted_cluster_is_not_overwritten(replicator, phase):
    replicator.target.state.phase = phase
    run(replicator)
    assert not replicator.follow.called and not module.load_snapshot.called


def test_a_matching_replica_is_compared_once_and_resumes_without_a_snapshot(replicator):
    run(replicator)
    run(replicator)
    assert (module.check_same_state.call_count, replicator.follow.call_count) == (1, 2)
    assert not module.load_snapshot.called and not replicator._copy_users.called


def test_older_users_that_a_second_process_has_sent_are_replaced(replicator):
    replicator.source.auth_status.return_value = 6
    for in_replica, copies in ((6, 0), (5, 1), (6, 1)):
        replicator.replica.auth_status = MagicMock(return_value=in_replica)
        replicator._follow_users()
        assert replicator._copy_users.call_count == copies


def test_a_source_that_is_behind_its_replica_is_rejected(replicator):
    replicator.target.state.revision += 1
    run(replicator, Diverged)


def test_a_source_with_other_keys_is_rejected(replicator):
    module.check_same_state.side_effect = Diverged("other keys")
    run(replicator, Diverged)


@pytest.mark.parametrize("error", [Diverged, None])
def test_the_snapshot_of_a_compacted_source_is_loaded_only_if_it_continues_the_history(replicator, error):
    module.check_same_state.side_effect = RemoteError(COMPACTED.message)
    module.check_snapshot_continues.side_effect = error and error("other history")
    run(replicator, error)
    assert module.load_snapshot.called == (error is None)


def test_a_source_with_another_id_is_left_for_the_replica_cluster_to_reject(replicator):
    replicator.target.state.MergeFrom(FollowState(phase=LOADING, revision=REVISION + 1, source_cluster_id=OTHER_ID))
    run(replicator)
    assert module.load_snapshot.called and not module.check_snapshot_continues.called


@pytest.mark.parametrize("revision", [REVISION, REVISION - 1])
def test_a_snapshot_is_not_loaded_if_the_watch_ended_during_its_download(replicator, revision):
    replicator.target.state.phase = LOADING
    replicator.source.snapshot.side_effect = [MagicMock(revision=revision, is_disputed=False)]
    replicator.source.watch.return_value.ended = RemoteError("the source may have been restored")
    run(replicator, RemoteError)


@pytest.mark.parametrize(("phase", "error"), [(FOLLOWING, RemoteError), (LOADING, None)])
def test_a_rejected_password_stops_replication_once_the_replica_has_the_sources_users(replicator, phase, error):
    replicator.target.state.phase, replicator.target.remote.login_refused = phase, True
    run(replicator, error)
    assert replicator._copy_users.called == (phase == FOLLOWING)
