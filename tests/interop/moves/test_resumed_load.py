"""Records of another history never reach a replica cluster, wherever `raftkv follow` is killed."""

import random
from contextlib import closing, suppress

import pytest
from raftkv_node.follow.continuity import Diverged
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.promotion import promote
from raftkv_node.follow.snapshot_loader import SNAPSHOT
from raftkv_node.follow.target import FOLLOWING, LOADING, Target
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import record, record_id

from tests.interop.moves.harness import assert_same, move

pytestmark = pytest.mark.slow


def partly_loaded(sides, value):
    """Writes two keys, and returns the replica cluster after it has loaded the first one with this value."""
    for key in (b"a", b"b"):
        sides.source.put(key, b"source")
    replicator = sides.replicator()
    target = replicator.target
    target.source = replicator.source.cluster_id_and_revision()[0]
    target.step(LOADING)
    target.step(LOADING, [(record_id(2), record(b"a", 2, 2, 1, value=value, lease=0))])
    return target


def test_an_interrupted_snapshot_load_resumes_if_the_source_history_is_unchanged(tmp_path):
    with move(tmp_path) as sides:
        partly_loaded(sides, b"source")
        sides.catch_up()
        assert_same(sides.source, sides.replica)


def test_replication_from_a_diverged_source_fails_without_changing_the_replica_or_its_snapshot(tmp_path):
    with move(tmp_path) as sides:
        target = partly_loaded(sides, b"before the restore")
        (tmp_path / SNAPSHOT).write_bytes(b"the snapshot that a promotion needs")
        with pytest.raises(Diverged):
            sides.catch_up()
        assert (target.fetch_state().phase, target.state.position) == (LOADING, record_id(2))
        assert (tmp_path / SNAPSHOT).read_bytes() == b"the snapshot that a promotion needs"


def test_promoting_a_replica_cluster_fails_if_the_snapshot_diverges_from_the_data_already_loaded(tmp_path):
    with move(tmp_path) as sides:
        target = partly_loaded(sides, b"before the restore")
        sides.replicator().source.snapshot(tmp_path / SNAPSHOT)
        with pytest.raises(Diverged):
            promote(target, Progress(), tmp_path)
        assert target.fetch_state().phase == LOADING


def test_a_partly_replicated_revision_that_diverges_from_the_source_is_detected_after_a_compaction(tmp_path):
    """Loading would drop the key `a`, because the snapshot does not have the staged record."""
    with move(tmp_path) as sides:
        sides.source.put(b"a")
        target = sides.catch_up().target
        target.step(FOLLOWING, [(record_id(3), record(b"a", 2, 3, 2, value=b"", lease=0))])
        sides.source.compact([sides.source.put(b"b") for _ in range(3)][-1])
        with pytest.raises(Diverged):
            sides.catch_up()
        assert (target.fetch_state().phase, target.state.revision) == (FOLLOWING, 2)


def test_interruptions_and_compactions_are_not_mistaken_for_a_diverged_source(tmp_path, monkeypatch):
    rng, step = random.Random(1), Target.step

    def interrupted_step(*arguments, **fields):
        step(*arguments, **fields)
        if rng.random() < 0.1:
            raise InterruptedError

    monkeypatch.setattr("raftkv_node.follow.target.STEP_BYTES", 100)
    monkeypatch.setattr(Target, "step", interrupted_step)
    with move(tmp_path) as sides:
        for _ in range(40):
            for _ in range(3):
                deleted, *written = (b"%d" % number for number in rng.sample(range(15), 4))
                ops = [{"request_put": {"key": key, "value": rng.randbytes(4)}} for key in written]
                txn = rpc_pb2.TxnRequest(success=[*ops, {"request_delete_range": {"key": deleted}}])
                revision = sides.source.kv.Txn(txn, timeout=20).header.revision
            if rng.random() < 0.4:
                sides.source.compact(revision - rng.randrange(3))
            with suppress(InterruptedError), closing(sides.replicator()) as replicator:
                sides.catch_up(replicator)
                assert_same(sides.source, sides.replica)
        monkeypatch.undo()
        sides.catch_up()
        assert_same(sides.source, sides.replica)
