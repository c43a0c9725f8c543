"""The groups of rows that each measure one feature."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from benchmarks.compare_with_etcd import Results, judge, measure, table
from benchmarks.target_types import Setup
from benchmarks.targets import FEATURE_GROUPS, chosen
from tests.interop.control_plane.stalling_disk import can_stall_disks
from tests.support.server.etcd_process import etcd_programs


@pytest.mark.long
@pytest.mark.parametrize("group", FEATURE_GROUPS)
def test_a_short_run_measures_every_benchmark_of_a_feature_group(group: str, tmp_path: Path) -> None:
    if group == "network" and not can_stall_disks():
        pytest.skip("network volumes require root and loop devices")
    rows, results = chosen(group), Results()
    measure(rows, Setup(etcd_programs(), tmp_path), 1, 0.001, results)
    print(table([judge(row, results) for row in rows]))
    assert not results.failures
    for row in rows:
        for column in row.columns:
            assert [math.isfinite(sample) for sample in results.of(row, column)] == [True], (row.name, column)
