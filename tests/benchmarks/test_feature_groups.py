"""The groups of rows that each measure one feature, and the released commands that are their aliases."""

from __future__ import annotations

import math
import runpy
import sys
from pathlib import Path

import pytest

from benchmarks import compare_with_etcd
from benchmarks.compare_with_etcd import Results, judge, measure, table
from benchmarks.target_types import Row, Setup
from benchmarks.targets import FEATURE_GROUPS, chosen
from tests.support.server.etcd_process import etcd_programs


@pytest.mark.long
@pytest.mark.parametrize("group", FEATURE_GROUPS)
def test_a_short_run_measures_every_benchmark_of_a_feature_group(group: str, tmp_path: Path) -> None:
    rows, results = chosen(group), Results()
    measure(rows, Setup(etcd_programs(), tmp_path), 1, 0.001, results)
    print(table([judge(row, results) for row in rows]))
    assert not results.failures
    for row in rows:
        for column in row.columns:
            assert [math.isfinite(sample) for sample in results.of(row, column)] == [True], (row.name, column)


@pytest.mark.parametrize(
    ("command", "group", "kept_percent"),
    [
        ("defragment --kept-percent 80", "defragment", 80),
        ("defragment", "defragment", 5),
        ("large_delete", "large-delete", None),
        ("fairness", "fairness", None),
        ("tenants", "tenants", None),
        ("checksum_cost", "checksums", None),
    ],
)
@pytest.mark.parametrize("measured", [True, False])
def test_a_benchmark_alias_command_fails_on_a_missing_result_but_not_on_a_missed_target(
    command: str, group: str, kept_percent: int | None, measured: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def miss_targets(rows: list[Row], setup: Setup, rounds: int, scale: float, results: Results) -> None:
        assert rows == FEATURE_GROUPS[group] and kept_percent in (None, setup.kept_percent)
        for row in rows:
            for column in row.columns if measured else row.columns[1:]:
                results.add(row.stage, column, {row.figure: 1000.0})

    module, *flags = command.split()
    monkeypatch.setattr(sys, "argv", [module, *flags, f"--into={tmp_path}"])
    monkeypatch.setattr(compare_with_etcd, "measure", miss_targets)
    for name in ("measure_baseline", "this_machine", "etcd_directory", "etcd_version", "interrupt_on_sigterm"):
        monkeypatch.setattr(compare_with_etcd, name, lambda *_: {})
    with pytest.raises(SystemExit) as exited:
        runpy.run_module(f"benchmarks.{module}", run_name="__main__")
    assert exited.value.code == (0 if measured else 2)
