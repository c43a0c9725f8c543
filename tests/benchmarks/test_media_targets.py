"""The clusters and the stage that compare log buffer media, with one member each."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks import media_targets, stages
from benchmarks.media_targets import MEDIA_COLUMNS, stall_of_slow_volumes
from benchmarks.stages import Wanted
from benchmarks.target_types import Setup
from tests.support.server.etcd_process import etcd_programs
from tools.debian import PackageUnavailable


@pytest.fixture
def setup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Setup:
    """Uses an ordinary directory as the slow disk."""
    monkeypatch.setattr(media_targets, "_MEMBERS", 1)
    for name in ("fast", "slow"):
        (tmp_path / name).mkdir()
    slow: Any = SimpleNamespace(folder=tmp_path / "slow")
    try:
        return Setup(etcd_programs(), tmp_path / "fast", slow)
    except PackageUnavailable as error:
        pytest.skip(str(error))


@pytest.mark.parametrize(("column", "pattern"), [("local-slow", "*.ring"), ("etcd-wal-slow", "*.wal")])
def test_only_the_log_is_on_the_fast_disk(column: str, pattern: str, setup: Setup, tmp_path: Path) -> None:
    with MEDIA_COLUMNS[column].make(setup) as cluster:
        assert cluster.members[0].folder.is_relative_to(tmp_path / "slow")
        assert list((tmp_path / "fast").rglob(pattern))
        assert not list((tmp_path / "slow").rglob(pattern))
    assert not list((tmp_path / "fast").iterdir())


@pytest.mark.parametrize(("column", "medium"), [("local-slow", "local-disk"), ("memory-slow", "memory")])
def test_a_member_starts_with_the_medium_of_its_column(column: str, medium: str, setup: Setup) -> None:
    with MEDIA_COLUMNS[column].make(setup) as cluster:
        process = cluster.members[0].process
        assert process is not None
        assert f"--adr-medium={medium}" in process.args


def test_flushes_are_slow_throughout_the_stall_stage(monkeypatch: pytest.MonkeyPatch) -> None:
    delays: list[int] = []

    @contextmanager
    def flushes_take(milliseconds: int) -> Iterator[None]:
        delays.append(milliseconds)
        yield
        delays.pop()

    monkeypatch.setattr(stages, "stall", lambda disk: lambda cluster, wanted: {"delay": sum(delays)})
    disk: Any = SimpleNamespace(flushes_take=flushes_take)
    assert stall_of_slow_volumes(disk)(disk, Wanted(frozenset())) == {"delay": 5}
