"""The runner of the benchmark targets: its verdicts, and that every stage measures the figures of its rows."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks import compare_with_etcd, stages
from benchmarks.clusters import RaftKVCluster
from benchmarks.compare_with_etcd import Results, judge, legend, measure, table
from benchmarks.kubernetes_targets import NODE_STAGES
from benchmarks.large_database_targets import LARGE_STAGES
from benchmarks.media_targets import MEDIA_STAGES
from benchmarks.request_targets import GO_STAGES, REQUEST_STAGES
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import Wanted
from benchmarks.target_types import Row, Setup, Stage
from benchmarks.targets import COLUMNS, FEATURE_GROUPS, ROWS, STAGES, chosen

_MORE = Row("a", "t", "writes", "puts-1000", "/s", "adr", "etcd", 2.5, True)
_LESS = Row("b", "t", "writes", "one-client", "ms", "adr", "etcd", 0.4, False)
_ALONE = Row("c", "t", "ring-recovery", "ring-recovery", "s", "", None, 2.0, False)


@pytest.mark.parametrize(
    ("row", "value", "verdict"),
    [
        (_MORE, 2.5, "met"),
        (_MORE, 2.0, "two thirds"),
        (_MORE, 1.99, "missed"),
        (_LESS, 0.4, "met"),
        (_LESS, 0.6, "two thirds"),
        (_LESS, 0.61, "missed"),
        (_ALONE, 1.9, "met"),
        (_ALONE, 2.1, "missed"),
        (replace(_MORE, has_target=False), 0.1, "no target"),
    ],
)
def test_a_result_is_graded_by_how_close_it_is_to_its_benchmark_target(row: Row, value: float, verdict: str) -> None:
    assert row.verdict(value) == verdict


def test_ratios_to_etcd_use_medians_and_durations_are_converted_to_the_display_unit() -> None:
    results = Results()
    for etcd, adr in ((10.0, 30.0), (1.0, 1000.0), (20.0, 40.0)):
        results.add("writes", "etcd", {"puts-1000": etcd, "one-client": etcd / 1000})
        results.add("writes", "adr", {"puts-1000": adr, "one-client": adr / 1000})
    judged = judge(_MORE, results)
    assert (judged.value, judged.verdict) == (4.0, "met")
    assert judge(_LESS, results).base == [10.0, 1.0, 20.0]
    assert judge(_ALONE, results).verdict == "not measured"
    beside = replace(_LESS, base=None, target=35.0, beside="etcd")
    assert (judge(beside, results).value, judge(beside, results).base) == (40.0, [10.0, 1.0, 20.0])
    assert judge(beside, results).verdict == "missed", "an absolute target ignores the reference column"
    lines = table([judged, judge(_ALONE, results)]).splitlines()
    assert "| 10.0 (1.0..20.0) /s | 40.0 (30.0..1,000.0) /s | 4.00x | 2.50x | 2.00x | met | - | - |" in lines[2]
    assert "| - | - | - | 2 s | - | not measured | - | - |" in lines[3]


_UNSYNCED_COLUMNS = {
    "puts-1000 puts-100 one-client cpu reads-l reads-s mixed range-10000 range-stream": "etcd-nofsync",
    "watch-p50 watch-p99 watch-events memory-100000 memory-1000000 memory-300000 check-perf-xl": "etcd-nofsync",
    "paced-rate paced-slowest paced-stddev check-perf-l range-stream-memory memory-100000-ring": "etcd-nofsync",
    "stall-p99 stall-slowest stall-elections": "etcd-nofsync",
    "slow-100 slow-one first-reads-100 first-reads-1000 cached-reads-100 cached-reads-1000": "etcd-nofsync",
    "renewals-1000 renewals-100 renewal-follower": "etcd-nofsync",
    "grants-1000 grants-100 keep-alives-1000 keep-alives-100": "etcd-nofsync",
    "tls-1000 tls-100": "etcd-tls-nofsync",
    "one-member restart": "etcd-1-nofsync",
}
"""Maps the rows that compare a tmpfs log buffer with etcd to their reference column of etcd without fsync."""


def test_benchmarks_with_a_tmpfs_log_buffer_also_report_etcd_without_fsync() -> None:
    wanted = {name: column for names, column in _UNSYNCED_COLUMNS.items() for name in names.split()}
    assert {row.name: row.unsynced for row in ROWS if row.unsynced} == wanted
    for row in chosen("all"):
        on_tmpfs = row.subject.startswith("adr") and (row.base or row.beside) not in (None, row.unsynced)
        compared = row.base not in (
            "adr",
            "disk-slow",
            "etcd-nofsync",
        )  # with itself, or with etcd without fsync already
        compared = compared and row.stage not in NODE_STAGES  # they take long enough with one etcd
        assert (row.unsynced is not None) == (on_tmpfs and compared), row.name
        if row.unsynced:
            assert row.unsynced in row.columns
            assert COLUMNS[row.unsynced].durability == "nothing"


@dataclass(frozen=True)
class _FakeCluster:
    """A fake cluster whose members detected the given durability levels."""

    column: str
    levels: set[str]

    def __enter__(self) -> _FakeCluster:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def durability_levels(self) -> set[str]:
        return self.levels


def _stand_in(monkeypatch: pytest.MonkeyPatch, levels: dict[str, set[str]], measured: list[str]) -> None:
    """Gives each column a fake cluster. All values of the first are 1, those of the second are 2, and so on."""

    def makes(cluster: Any) -> Callable[[Setup], Any]:
        return lambda setup: cluster

    for name, found in levels.items():
        monkeypatch.setitem(COLUMNS, name, replace(COLUMNS[name], make=makes(_FakeCluster(name, found))))

    def figures(cluster: Any, wanted: Wanted) -> dict[str, float]:
        measured.append(cluster.column)
        return {figure: 1.0 + list(levels).index(cluster.column) for figure in wanted.figures}

    monkeypatch.setitem(STAGES, "writes", Stage(lambda setup: figures))


def test_results_for_etcd_without_fsync_are_shown_but_do_not_affect_the_verdict(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    measured: list[str] = []
    _stand_in(monkeypatch, {"etcd": set(), "etcd-nofsync": set(), "adr": {"process"}}, measured)
    row = replace(chosen("puts-1000")[0], target=3.0)
    results = Results()
    measure([row], Setup(tmp_path, None), 2, 1.0, results)
    assert sorted(measured) == sorted(["etcd", "etcd-nofsync", "adr"] * 2)
    judged = judge(row, results)
    assert (judged.value, judged.verdict) == (3.0, "met"), "over etcd with fsync"
    assert (judged.unsynced, judged.unsynced_ratio) == ([2.0, 2.0], 1.5)
    assert table([judged]).splitlines()[2].endswith("| met | 2.00 (2.00..2.00) /s | 1.50x |")
    assert "adr relative to etcd-nofsync, for reference: puts-1000" in legend([row], results)
    saved = json.loads(compare_with_etcd._save(tmp_path, {}, [judged], results, 1.0, 1.0).read_text())
    assert saved["rows"][0]["unsynced_samples"] == [2.0, 2.0]
    assert saved["samples"]["writes"]["etcd-nofsync"] == {"puts-1000": [2.0, 2.0]}


def test_benchmark_rounds_alternate_between_etcd_and_raftkv_and_a_failed_workload_is_restarted(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    events: list[str] = []

    def repeat(setup: Setup, cluster: Any, wanted: Wanted) -> Iterator[dict[str, float]]:
        try:
            for number in range(1 if cluster.column == "adr" else 3):
                events.append(f"{cluster.column} {number}")
                yield {"puts-1000": number}
            raise RuntimeError("failed")
        finally:
            events.append(f"{cluster.column} closed")

    _stand_in(monkeypatch, {"etcd": set(), "adr": {"process"}}, [])
    monkeypatch.setitem(STAGES, "writes", Stage(repeat=repeat))
    measure([_MORE], Setup(tmp_path, None), 3, 1.0, results := Results())
    assert events == ["etcd 0", "adr 0", "etcd 1", "adr closed", "etcd 2", "adr 0", "adr closed", "etcd closed"]
    assert results.of(_MORE, "etcd") == [0, 1, 2] and len(results.failures) == 1


@pytest.mark.parametrize(("baseline", "text"), [(None, "require BASELINE"), (Path("missing/raftkv"), "cannot be run")])
def test_an_unusable_baseline_build_is_rejected(baseline: Path | None, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        compare_with_etcd.baseline_version(baseline)


def test_a_result_is_compared_with_its_target_even_without_an_etcd_no_fsync_baseline() -> None:
    row = replace(chosen("puts-1000")[0], target=3.0)
    results = Results()
    results.add("writes", "etcd", {"puts-1000": 1.0})
    results.add("writes", "adr", {"puts-1000": 3.0})
    judged = judge(row, results)
    assert (judged.verdict, judged.unsynced_ratio) == ("met", None)
    assert table([judged]).splitlines()[2].endswith("| met | - | - |")


def test_the_report_legend_shows_the_durability_level_that_members_detected(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    _stand_in(monkeypatch, {"etcd": set(), "disk": {"kernel"}, "etcd-nofsync": set(), "adr": {"process"}}, [])
    rows = chosen("disk-1000,puts-1000")
    results = Results()
    measure(rows, Setup(tmp_path, None), 2, 1.0, results)
    assert results.failures == ["writes, disk: detected durability level kernel, expected power"]
    assert "not measured" not in [judge(row, results).verdict for row in rows], "measured all the same"
    text = legend(rows, results)
    assert "RaftKV, disk mode; durability level: kernel (detected by its members, expected power)\n" in text
    assert "RaftKV, tmpfs log buffer; durability level: process (detected by its members)\n" in text
    assert "- etcd: etcd; durability level: power\n" in text


def test_the_durability_level_is_read_from_the_members(member: RaftKVCluster) -> None:
    assert member.durability_levels() == {COLUMNS["adr"].durability}


class _FakeTime:
    """A fake `time` module whose clock advances only on sleep."""

    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


class _Busy:
    """A fake cluster whose CPU usage follows the fake clock."""

    kind = "busy"
    idle_cpus: float | None = None

    def __init__(self, clock: _FakeTime, idle: float, loads: float, until: float) -> None:
        self._clock, self._idle, self._load, self._until = clock, idle, loads, until

    def target(self, *, leader_only: bool) -> None:
        pass

    def cpu_seconds(self) -> float:
        given = self._clock.now - stages._BASELINE_SAMPLES  # the load starts after the baseline is sampled
        return self._idle * self._clock.now + self._load * max(0.0, min(given, self._until))


@pytest.mark.parametrize("idle", [0.01, 0.2], ids=["fast host", "slow host"])
@pytest.mark.parametrize("loads", [1.0, 0.05], ids=["busy", "one member collapses memory"])
@pytest.mark.parametrize(
    ("until", "scale", "rested_after"),
    [
        (0.0, 1.0, stages._IDLE_SAMPLES),
        (20.0, 1.0, 20 + stages._IDLE_SAMPLES),
        (1e9, 1.0, stages.IDLE_DEADLINE_SECONDS),
        (1e9, 0.1, stages.IDLE_DEADLINE_SECONDS / 10),
    ],
)
def test_a_measurement_waits_until_members_are_idle(
    idle: float,
    loads: float,
    until: float,
    scale: float,
    rested_after: float,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    clock = _FakeTime()
    monkeypatch.setattr(stages, "time", clock)
    cluster: Any = _Busy(clock, idle, loads, until)
    stages.record_idle_cpus(cluster)
    wanted = Wanted(frozenset(), scale)
    session = stages.Session(cluster, wanted)
    assert clock.now == stages._BASELINE_SAMPLES * stages._SAMPLE_SECONDS
    session.settle()
    assert clock.now == (stages._BASELINE_SAMPLES + rested_after) * stages._SAMPLE_SECONDS
    text = "still busy when the measurement started"
    assert capsys.readouterr().err == (f"busy was {text}\n" if until == 1e9 else "")
    assert wanted.notes == ([text] if until == 1e9 else [])


def test_wait_until_idle_fails_if_idle_cpu_usage_was_not_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster: Any = _Busy(_FakeTime(), 0.0, 0.0, 0.0)
    with pytest.raises(RuntimeError, match="call record_idle_cpus first"):
        stages.wait_until_idle(cluster)


class _CallRecorder:
    """A fake slow disk and session that records the calls in order."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.events: list[str] = []
        monkeypatch.setattr(stages.Session, "__post_init__", lambda session: None)
        monkeypatch.setattr(stages, "record_idle_cpus", lambda cluster: None)
        for name in ("fill", "settle", "puts"):
            monkeypatch.setattr(stages.Session, name, self._note(name))

    def _note(self, name: str) -> Callable[..., SimpleNamespace]:
        def note(session: object, *values: int, **_: int) -> SimpleNamespace:
            self.events.append(" ".join([name, *map(str, values)]))
            return SimpleNamespace(per_second=1.0, mean_us=1.0)

        return note

    @contextmanager
    def flushes_take(self, milliseconds: int) -> Iterator[None]:
        self.events.append("slow")
        yield
        self.events.append("fast")


def test_single_client_latency_and_memory_are_measured_on_idle_members(monkeypatch: pytest.MonkeyPatch) -> None:
    noted = _CallRecorder(monkeypatch)
    stages.slow_flushes(noted, 5)(None, Wanted(frozenset()))  # type: ignore[arg-type]
    assert noted.events == ["fill 20000", "slow", "puts 100 20000", "fast", "settle", "slow", "puts 1 400", "fast"]
    noted.events.clear()

    def look(*, shared: bool = True) -> int:
        noted.events.append(f"look {shared}")
        return 1

    for has_log_buffer in (False, True):
        held: Any = SimpleNamespace(has_log_buffer=has_log_buffer, resident_bytes=look)
        stages.memory(1_000)(held, Wanted(frozenset()))
    assert noted.events == [
        *("fill 1000", "settle", "look True", "look True"),
        *("fill 1000", "settle", "look False", "look True"),
    ]


def test_a_failed_benchmark_stage_is_reported_and_the_remaining_stages_run(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fail(*_: object) -> dict[str, float]:
        raise RuntimeError("no such luck")

    monkeypatch.setitem(STAGES, "broken", Stage(alone=fail))
    monkeypatch.setitem(STAGES, "whole", Stage(alone=lambda *_: {"x": 1.0}))
    rows = [Row(name, "t", name, "x", "s", "", None, 2.0, False) for name in ("broken", "whole")]
    results = Results()
    measure(rows, Setup(tmp_path, None), 2, 1.0, results)
    assert [judge(row, results).verdict for row in rows] == ["not measured", "met"]
    assert len(results.failures) == 2
    assert "no such luck" in results.failures[0]


def test_benchmarks_are_selected_by_name_or_group_and_unknown_names_are_rejected() -> None:
    assert [row.name for row in chosen("one-client, puts-1000")] == ["one-client", "puts-1000"]
    assert chosen("all,go,baseline") == ROWS
    assert all(STAGES[row.stage].rounds is None and len(row.columns) == 2 for row in chosen("everyday,baseline"))
    assert {row.stage for row in chosen("large,pod-puts")} == set(LARGE_STAGES)
    assert {row.stage for row in chosen("media")} == {*MEDIA_STAGES}
    assert all(row.by_default for row in chosen(""))
    with pytest.raises(ValueError, match="unknown row 'puts-9'"):
        chosen("puts-9")


def test_every_report_row_refers_to_an_existing_benchmark_stage_and_server_configuration() -> None:
    assert len({row.name for row in ROWS}) == len(ROWS)
    for row in ROWS:
        assert row.stage in STAGES
        assert row.base is None or row.base in COLUMNS
        assert row.beside is None or (row.base is None and row.beside in COLUMNS)
        assert row.unsynced is None or row.unsynced in COLUMNS
        assert row.subject in COLUMNS or (not row.subject and STAGES[row.stage].alone)


@pytest.fixture(scope="module")
def member() -> Iterator[RaftKVCluster]:
    memory = Path("/dev/shm")
    if not memory.is_dir():
        pytest.skip("no tmpfs at /dev/shm")
    with RaftKVCluster(1, None, memory) as made:
        assert isinstance(made, RaftKVCluster)
        yield made


_MEASURED: dict[str, Callable[[Any, Wanted], dict[str, float]]] = {
    "writes": stages.writes,
    "renewals": stages.renewals,
    "leases": stages.leases,
    "large-range": stages.large_range,
    "range-stream": stages.range_stream,
    "watch-latency": stages.watch_latency,
    "watch-events": stages.watch_events,
    "paced": stages.paced,
    "memory-100000": stages.memory(100_000),
    "memory-300000": stages.memory(300_000),
    "memory-1000000": stages.memory(1_000_000),
    "restart": stages.restart,
    "cpu-growth": stages.cpu_growth(10_000, 100_000, 1_000_000),
    "cpu-growth-5m": stages.cpu_growth(10_000, 5_000_000),
}


_MEASURED_ELSEWHERE = {"slow-5ms", "stall", "ring-recovery", "check-perf-l", "check-perf-xl", *NODE_STAGES}
_MEASURED_ELSEWHERE |= {*MEDIA_STAGES, *LARGE_STAGES, *REQUEST_STAGES, *GO_STAGES}
_MEASURED_ELSEWHERE |= {row.stage for rows in FEATURE_GROUPS.values() for row in rows}


def test_every_benchmark_stage_is_covered_by_a_test() -> None:
    assert set(_MEASURED) | _MEASURED_ELSEWHERE == set(STAGES)


@pytest.mark.parametrize("stage", _MEASURED)
def test_each_stage_measures_every_value_that_the_report_needs(
    stage: str, member: RaftKVCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stages, "_SAMPLE_SECONDS", 0.02)  # this test does not need idle members
    wanted = frozenset(row.figure for row in ROWS if row.stage == stage)
    found = _MEASURED[stage](member, Wanted(wanted, 0.002))
    assert wanted <= set(found)
    # These may be zero. A short stream may reuse allocated memory, and thread CPU time has a resolution of 10 ms.
    maybe_none = [found.pop(name, 0.0) for name in ("range-stream-memory", "renewal-leader")]
    assert min(maybe_none) >= 0 and all(value > 0 for value in found.values())


@pytest.mark.long
def test_slow_disk_stages_measure_every_value_that_the_report_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stages, "_SAMPLE_SECONDS", 0.02)
    try:
        slow = SlowDisk(tmp_path)
    except NoSlowDisk as error:
        pytest.skip(str(error))
    with slow, RaftKVCluster(1, slow.directory, extra=("--minimum-durability", "process")) as made:
        assert made.durability_levels() == {COLUMNS["disk-slow"].durability}
        for stage, measured in (("slow-5ms", stages.slow_flushes(slow, 5)), ("stall", stages.stall(slow))):
            wanted = frozenset(row.figure for row in ROWS if row.stage == stage)
            found = measured(made, Wanted(wanted, 0.02))
            assert wanted <= set(found)
        assert found["stall-slowest"] > 1.0, "in disk mode a put waits for the stalled flush"


@pytest.mark.parametrize(
    ("text", "figures"),
    [
        (
            "PASS: Throughput is 7999 writes/s\nPASS: Slowest request took 0.081096s\n"
            "PASS: Stddev is 0.003223s\nPASS\n",
            (1.0, 7999.0, 0.081096, 0.003223),
        ),
        (
            "FAIL: Throughput too low: 4230 writes/s\nSlowest request took too long: 0.600000s\n"
            "Stddev too high: 0.110000s\nFAIL\n",
            (0.0, 4230.0, 0.6, 0.11),
        ),
    ],
)
def test_the_output_of_etcdctl_check_perf_is_parsed(text: str, figures: tuple[float, ...], tmp_path: Path) -> None:
    etcdctl = tmp_path / "etcdctl"
    etcdctl.write_text(f"#!/bin/sh\ncat <<'END'\n{text}END\n")
    etcdctl.chmod(0o755)
    cluster: Any = SimpleNamespace(endpoints=lambda: "", cpu_seconds=lambda: 0.0)
    found = stages.check_perf(etcdctl, "l")(cluster, Wanted(frozenset()))
    assert tuple(found[f"check-perf-l{one}"] for one in ("", "-rate", "-slowest", "-stddev")) == figures


_INTERRUPTED = """
import time
from benchmarks.clusters import RaftKVCluster, interrupt_on_sigterm
interrupt_on_sigterm()
with RaftKVCluster(1) as cluster:
    print(cluster.members[0].process.pid, flush=True)
    time.sleep(60)
"""


def test_a_benchmark_stops_its_members_on_sigterm() -> None:
    command = [sys.executable, "-c", _INTERRUPTED]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as bench:
        assert bench.stdout is not None
        member = int(bench.stdout.readline())
        os.kill(member, 0)  # raises if the process has exited
        bench.terminate()
        assert bench.wait(30) != 0
    with pytest.raises(ProcessLookupError):
        os.kill(member, 0)


def test_the_recovery_time_of_a_full_log_buffer_is_measured() -> None:
    assert stages.log_buffer_recovery(None, Path("/dev/shm"))["ring-recovery"] > 0
