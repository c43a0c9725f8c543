"""The structure check reports no damage in an intact file that changes meanwhile."""

import random
import shutil
from contextlib import closing

import pytest
from raftkv_node.store.backend import scrub, structure
from raftkv_node.store.backend.database import Backend


@pytest.fixture
def backend(tmp_path, monkeypatch):
    monkeypatch.setattr(structure, "STEP_READS", 1)
    with closing(Backend(tmp_path)) as opened:
        yield opened
        assert opened.damage is None


@pytest.mark.slow
def test_concurrent_writes_and_deletes_are_not_reported_as_damage(backend, tmp_path):
    rng = random.Random(0)

    def commit_sometimes():
        if rng.random() < 0.1:
            with backend.env.begin(write=True, db=backend.database.revisions) as txn:
                for _ in range(rng.randrange(20)):
                    txn.put(b"%d" % rng.randrange(30), bytes(rng.choice((10, 1000, 5000, 50_000))))
                    txn.delete(b"%d" % rng.randrange(60))

    for _ in range(40):
        scrub.check_structure(backend, tmp_path / "data.mdb", commit_sometimes)
    assert backend.env.info()["last_txnid"] > 40


def test_replacing_the_database_file_cancels_the_integrity_check(backend, tmp_path):
    path = tmp_path / "data.mdb"
    with pytest.raises(scrub.CheckCancelled, match="replaced"):
        scrub.check_structure(backend, path, lambda: shutil.copy(path, tmp_path / "copy").rename(path))


def test_excessive_database_growth_cancels_the_integrity_check(backend, tmp_path):
    def grow():
        backend.size_bytes += 2 * scrub.MAX_SPARE_BYTES

    with pytest.raises(scrub.CheckCancelled, match="grow"):
        scrub.check_structure(backend, tmp_path / "data.mdb", grow)
