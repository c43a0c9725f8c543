"""The pods that benchmarks write, and the stages for large databases at a tiny scale."""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest
from raftkv_client import Client

from benchmarks import pods, stages
from benchmarks.clusters import Cluster, RaftKVCluster
from benchmarks.large_database_targets import LARGE_ROWS, LARGE_STAGES, bytes_outside_log, operations
from benchmarks.load_generator import PREFIX, run_plan
from benchmarks.stages import Wanted
from benchmarks.target_types import Setup
from tests.support.server.etcd_process import etcd_programs


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with RaftKVCluster(1, tmp_path, extra=("--minimum-durability", "process")) as made:
        yield made


def test_generated_pod_objects_are_reproducible_and_have_a_realistic_size_and_compression_ratio() -> None:
    values = [pods.Pod(number).encode(b"a") for number in range(70)]
    assert values[3] == pods.Pod(3).encode(b"a")
    assert len(set(values)) == len(values)
    assert 11_500 < pods.mean_bytes(64) < 12_500
    assert all(2 < len(value) / len(zlib.compress(value)) < 6 for value in values)


def test_every_stored_pod_is_named_after_its_key(cluster: Cluster) -> None:
    run_plan(cluster.target(), pods.put_pods(4), in_flight=4, requests=40, existing_keys=0, new_per_mille=1000)
    with Client(cluster.endpoints()) as client:
        stored = list(client.get_prefix(PREFIX))
    assert len({pair.value for pair in stored}) == 40
    for pair in stored:
        assert pair.value in [pods.Pod(number).encode(pair.key.removeprefix(PREFIX)) for number in range(4)]


def test_the_measured_size_of_a_data_directory_excludes_log_segments(cluster: Cluster) -> None:
    (member,) = cluster.members
    member.stop()
    data = member.data_dir
    before = bytes_outside_log(data)
    segments = list(data.rglob("*.seg"))
    assert segments
    for segment in segments:
        segment.unlink()
    assert bytes_outside_log(data) == before > 0


@pytest.mark.parametrize("stage", [name for name, stage in LARGE_STAGES.items() if stage.measure])
def test_each_stage_measures_every_value_that_the_report_needs(
    stage: str, cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stages, "_SAMPLE_SECONDS", 0.02)
    figures = frozenset(row.figure for row in LARGE_ROWS if row.stage == stage)
    measure = LARGE_STAGES[stage].measure
    assert measure is not None
    found = measure(Setup(tmp_path, None))(cluster, Wanted(figures, 0.001))
    assert set(found) == figures
    # CPU time is counted in ticks of 10 ms, and some file systems do not count written bytes.
    assert all(
        value > 0 or (value == 0 and name in ("pod-range", "pod-written", "encrypted-bandwidth"))
        for name, value in found.items()
    )


@pytest.mark.long
def test_the_operations_benchmark_can_run_twice_on_one_cluster(tmp_path: Path) -> None:
    figures = frozenset(row.figure for row in LARGE_ROWS if row.stage == "operations")
    with RaftKVCluster(3, tmp_path, extra=("--minimum-durability", "process")) as cluster:
        for found in islice(operations(Setup(etcd_programs(), tmp_path), cluster, Wanted(figures, 0.001)), 2):
            assert all(0 < found[name] < math.inf for name in figures)
