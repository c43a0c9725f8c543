"""L6: a worker saves the feature level durably, and retries until it succeeds."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from raftkv_node.adr import feature_level as levels
from raftkv_node.adr.errors import Refused
from raftkv_node.adr.feature_level import LEVEL_FILE, read_feature_level
from raftkv_node.adr.files import read_document
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.datadir.feature_level import FeatureLevelFile
from raftkv_node.server.runtime.log import Logger

from tests.support.server.workers import Workers


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "manifest.json").touch()
    return tmp_path


def level_file(folder: Path) -> tuple[FeatureLevelFile, Workers, io.StringIO]:
    workers, log = Workers(), io.StringIO()
    return FeatureLevelFile(folder, workers, Logger(stream=log)), workers, log  # type: ignore[arg-type]


def test_l6_the_level_is_saved_by_a_worker_and_read_at_the_next_start(folder: Path) -> None:
    made, workers, _ = level_file(folder)
    assert made.level == 0
    made.raised(0)
    assert not workers.jobs, "0.1.0 has no such file, and needs none"
    made.raised(FEATURE_LEVEL)
    assert made.level == 0 and read_feature_level(folder) == 0
    made.write()
    assert len(workers.jobs) == 1, "one write at a time"
    workers.work()
    assert made.level == FEATURE_LEVEL == read_feature_level(folder) == level_file(folder)[0].level
    made.write()
    assert not workers.jobs
    document = read_document(folder / LEVEL_FILE)
    assert document is not None and document["oldest_release"] == "0.10.0"


def test_l6_a_failed_write_is_logged_once_and_retried(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made, workers, log = level_file(folder)

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr(levels, "write_document", full)
        made.raised(FEATURE_LEVEL)
        for _ in range(3):
            workers.work()
            made.write()
        workers.work()
    assert log.getvalue().count("\n") == 1 and "free space" in log.getvalue()
    assert made.level == 0
    made.write()
    workers.work()
    assert made.level == FEATURE_LEVEL


def test_l6_a_damaged_level_file_is_rejected(folder: Path) -> None:
    (folder / LEVEL_FILE).write_text("{}")
    with pytest.raises(Refused, match="feature-level is damaged"):
        read_feature_level(folder)


def test_l6_the_feature_level_file_cannot_be_written_before_the_raft_log_is_created(tmp_path: Path) -> None:
    """Release 0.1.0 would mistake such a directory for one with a lost log."""
    with pytest.raises(FileNotFoundError):
        levels.write_feature_level(levels.Files(), tmp_path, FEATURE_LEVEL)
