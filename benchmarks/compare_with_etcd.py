"""Measures RaftKV against its benchmark targets, alternating with etcd on one machine and with one load generator.

The kinds of clusters run each stage in alternation (A B A B), on a fresh cluster, so that background load affects
all equally. A result is the median over the rounds, with its spread. A verdict uses the ratio of the medians.
Each column has a durability level, which names the worst failure that an acknowledged write survives. Only equal
guarantees are comparable.

    make bench ETCD=/path/to/etcd         the published rows, which require etcd's `benchmark` tool beside that binary
    make bench ROWS=all-puts,low-rate     selected rows, beside Debian's etcd
    make bench ROWS=restarts              failed requests during restarts and crashes
    make bench BASELINE=DIR/bin/raftkv    compares with another build of RaftKV
    make bench BASELINE=... ROWS=...      also prints that build's ratio to etcd below each selected row
    python -m benchmarks.compare_with_etcd --list      lists the rows' names

The results are written to build/bench/, with every sample, the machine and the commit.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import platform
import shutil
import ssl
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass, field, replace
from itertools import product
from pathlib import Path
from typing import Any

from benchmarks.clusters import command_of, interrupt_on_sigterm
from benchmarks.columns import COLUMNS
from benchmarks.etcd_binary import etcd_directory, etcd_version
from benchmarks.restarts.targets import restart_table
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Setup
from benchmarks.targets import GROUPS, ROWS, STAGES, chosen, with_baseline
from tests.support.server.processes import RAFTKV
from tools import PackageUnavailable

_ROOT = Path(__file__).parents[1]
_ROUNDS = 3
_IMAGE_OPENSSL = (3, 5)
_FACTORS = {"ms": 1e3, "MB": 1e-6, "MiB": 1 / (1 << 20)}
"""Factors that convert a stage's measurement to the unit of a row."""


@dataclass
class Results:
    """The samples by stage, column and figure (one per round), each column's durability levels, and the failures."""

    samples: dict[str, dict[str, dict[str, list[float]]]] = field(default_factory=dict)
    levels: dict[str, set[str]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def add(self, stage: str, column: str, figures: dict[str, float]) -> None:
        """Records the measurements of one round."""
        of = self.samples.setdefault(stage, {}).setdefault(column, {})
        for name, value in figures.items():
            of.setdefault(name, []).append(value)

    def take_levels(self, stage: str, column: str, found: set[str]) -> None:
        """Records the durability levels that a column's members detected, and checks them against the declared one."""
        if not found:
            return  # etcd does not detect a level
        self.levels.setdefault(column, set()).update(found)
        expected = COLUMNS[column].durability
        failure = f"{stage}, {column}: detected durability level {_and(found)}, expected {expected}"
        if found != {expected} and failure not in self.failures:  # report once, not in every round
            self.failures.append(failure)

    def of(self, row: Row, column: str) -> list[float]:
        """A row's samples of a column, in the row's unit."""
        factor = _FACTORS.get(row.unit, 1.0)
        found = self.samples.get(row.stage, {}).get(column, {}).get(row.figure, [])
        return [value * factor for value in found]


def _and(levels: set[str]) -> str:
    return " and ".join(sorted(levels))


@dataclass(frozen=True)
class Judged:
    """A row with its results."""

    row: Row
    subject: list[float]
    base: list[float]
    value: float | None
    """The ratio, or the absolute value if the row has no base. None if it was not measured."""
    verdict: str


def judge(row: Row, results: Results) -> Judged:
    """Compares a row's results with its target."""
    subject = results.of(row, row.subject)
    base = results.of(row, row.base or row.beside) if row.base or row.beside else []
    if not subject or ((row.base or row.beside) and not base):
        return Judged(row, subject, base, None, "not measured")
    value = row.summarize(subject) / (statistics.median(base) if row.base else 1.0)
    return Judged(row, subject, base, value, row.verdict(value))


def measure(rows: list[Row], setup: Setup, rounds: int, scale: float, results: Results) -> None:
    """Runs the stages that the rows need. A failed stage is reported, and the other stages still run."""
    for stage_name in dict.fromkeys(row.stage for row in rows):
        stage = STAGES[stage_name]
        of_stage = [row for row in rows if row.stage == stage_name]
        columns = list(dict.fromkeys(column for row in of_stage for column in row.columns))
        wanted = {
            column: Wanted(frozenset(row.figure for row in of_stage if column in row.columns), scale)
            for column in columns
        }
        for number, column in product(range(min(rounds, stage.rounds or rounds)), columns):
            print(f"{stage_name}, round {number + 1}: {column}", file=sys.stderr, flush=True)
            try:
                figures = _round(stage_name, column, setup, wanted[column], results)
                results.add(stage_name, column, figures)
                # The results are saved at the end, so these lines are all that remains of a run that is killed.
                print(f"  {json.dumps(figures)}", file=sys.stderr, flush=True)
            except Exception as error:  # no error should prevent the other stages
                results.failures.append(f"{stage_name}, {column}: {error!r}")
                print(f"  failed: {error!r}", file=sys.stderr, flush=True)
            results.failures += [f"{stage_name}, {column}: {note}" for note in wanted[column].notes]
            wanted[column].notes.clear()


def _round(stage_name: str, column: str, setup: Setup, wanted: Wanted, results: Results) -> Figures:
    """Measures a stage once, on a fresh cluster."""
    stage = STAGES[stage_name]
    if stage.alone is not None:
        return stage.alone(setup, column, wanted)
    assert stage.measure is not None
    with COLUMNS[column].make(setup) as cluster:
        results.take_levels(stage_name, column, cluster.durability_levels())
        return stage.measure(setup)(cluster, wanted)


def baseline_version(baseline: Path | None) -> str:
    """Returns the baseline build's version. Raises `ValueError` unless both builds are compiled, or neither."""
    if baseline is None:
        raise ValueError("the baseline rows require BASELINE, for example ../other/build/compiled/bin/raftkv")
    try:
        theirs, ours = (
            subprocess.check_output([*one, "--version"], text=True, timeout=60).strip()
            for one in (command_of(baseline), [RAFTKV])
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise ValueError(f"BASELINE={baseline} cannot be run: {error}") from error
    if ("compiled" in theirs) != ("compiled" in ours):
        raise ValueError(f"the baseline is {theirs}, but this build is {ours}; run `make compiled` in both checkouts")
    return theirs


def _format_samples(values: list[float], unit: str) -> str:
    if not values:
        return "-"
    median = statistics.median(values)
    digits = 0 if median >= 100 else 1 if median >= 10 else 2
    text = f"{median:,.{digits}f}"
    if len(values) > 1:
        text += f" ({min(values):,.{digits}f}..{max(values):,.{digits}f})"
    return f"{text} {unit}".strip()


def table(judged: list[Judged]) -> str:
    """Formats the rows as Markdown."""
    lines = [
        "| row | figure | baseline | RaftKV | ratio | target | verdict |",
        "| --- | --- | ---: | ---: | ---: | ---: | --- |",
    ]
    for one in judged:
        row = one.row
        ratio = "-" if row.base is None or one.value is None else f"{one.value:.2f}x"
        target = "-" if row.target is None else f"{row.target:g}{'x' if row.base else ' ' + row.unit}".strip()
        samples = (_format_samples(values, row.unit) for values in (one.base, one.subject))
        lines.append(f"| {' | '.join((row.name, row.title, *samples, ratio, target, one.verdict))} |")
    return "\n".join(lines)


def _durability(column: str, results: Results) -> str:
    """Describes a column's durability level. A level that its members detected takes precedence."""
    found, expected = results.levels.get(column), COLUMNS[column].durability
    if not found:
        return expected
    return f"{_and(found)} (detected by its members" + (")" if found == {expected} else f", expected {expected})")


def legend(rows: list[Row], results: Results) -> str:
    """Describes the rows' columns, their durability levels, and the columns that each row compares."""
    used = dict.fromkeys(column for row in rows for column in row.columns)
    lines = [f"- {name}: {COLUMNS[name].title}; durability level: {_durability(name, results)}" for name in used]
    pairs: dict[str, list[str]] = {}
    for row in rows:
        if row.base:
            pairs.setdefault(f"{row.subject} relative to {row.base}", []).append(row.name)
        if row.beside:
            pairs.setdefault(f"{row.subject} with {row.beside} for reference", []).append(row.name)
    lines += [f"- {pair}: {', '.join(names)}" for pair, names in pairs.items()]
    return "\n".join(lines)


def this_machine() -> dict[str, Any]:
    """Describes the measured code, the time of the run and the machine."""

    def run(*command: str) -> str:
        if shutil.which(command[0]) is None:
            return ""
        done = subprocess.run(command, capture_output=True, text=True, cwd=_ROOT, check=False)
        return done.stdout.strip()

    cpu = [
        line.split(":")[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line
    ]
    return {
        "commit": run("git", "rev-parse", "HEAD"),
        "changed_files": len(run("git", "status", "--porcelain").splitlines()),
        "cpus": os.cpu_count(),
        "cpu_model": cpu[0] if cpu else "",
        "kernel": platform.release(),
        "python": platform.python_version(),
        "openssl": ssl.OPENSSL_VERSION,  # The members' engine loads the same shared library.
        "load_average_before": os.getloadavg(),
        "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }


def _save(
    directory: Path, machine: dict[str, Any], judged: list[Judged], results: Results, seconds: float, scale: float
) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    document = {
        "machine": machine,
        "scale": scale,
        "seconds": seconds,
        "rows": [
            {
                "name": one.row.name,
                "title": one.row.title,
                "unit": one.row.unit,
                "base": one.row.base,
                "beside": one.row.beside,
                "subject": one.row.subject,
                "base_samples": one.base,
                "subject_samples": one.subject,
                "ratio": one.value if one.row.base else None,
                "value": one.value,
                "target": one.row.target,
                "verdict": one.verdict,
            }
            for one in judged
        ],
        "samples": results.samples,
        "levels": {column: sorted(found) for column, found in results.levels.items()},
        "failures": results.failures,
    }
    path = directory / f"results-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}.json"
    path.write_text(json.dumps(document, indent=1))
    return path


def main(arguments: list[str]) -> int:
    """Prints the table. Returns 0 if all targets are met, 1 if some are missed, and 2 if some could not be measured."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="", help=f"comma-separated names of rows or groups: {', '.join(GROUPS)}")
    parser.add_argument("--rounds", type=int, default=_ROUNDS, help="maximum number of rounds (default: %(default)s)")
    parser.add_argument("--baseline", type=Path, help="bin/raftkv of the build that the baseline rows compare with")
    parser.add_argument(
        "--scale", type=float, default=1.0, help="factor for call and key counts; below 1 for a trial run"
    )
    parser.add_argument("--disk", type=Path, help="directory on the regular disk (default: the temporary directory)")
    parser.add_argument("--into", type=Path, default=_ROOT / "build" / "bench", help="directory for the results")
    parser.add_argument("--list", action="store_true", help="list the rows and exit")
    options = parser.parse_args(arguments)
    if options.list:
        print("\n".join(f"{row.name:30} {row.title}" for row in ROWS.values()))
        return 0
    try:
        rows = chosen(options.rows or ("baseline" if options.baseline else "published"))
        if options.baseline:
            rows = with_baseline(rows)
        setup = Setup(etcd_directory(), options.disk, baseline=options.baseline)
        machine = this_machine() | {"etcd": etcd_version(setup.etcd)}
        if any(row in GROUPS["go"] for row in rows) and not (setup.etcd / "benchmark").exists():
            raise ValueError(
                "etcd's benchmark tool is missing. Put it next to the binary that ETCD names, or select other rows, "
                "such as ROWS=requests,media"
            )
        if any(column.startswith("baseline") for row in rows for column in row.columns):
            machine["baseline"] = baseline_version(options.baseline)
    except (ValueError, PackageUnavailable) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 2
    print(machine["openssl"], flush=True)
    if ssl.OPENSSL_VERSION_INFO < _IMAGE_OPENSSL:
        print("This OpenSSL is older than the image's, so RaftKV's new connections can cost more.", flush=True)
    interrupt_on_sigterm()
    results, began = Results(), time.monotonic()
    with contextlib.ExitStack() as stack:
        if any(STAGES[row.stage].slow for row in rows):
            try:
                slow = stack.enter_context(SlowDisk(options.disk))
                setup = replace(setup, slow=slow)
            except (NoSlowDisk, AssertionError, subprocess.SubprocessError) as error:
                results.failures.append(f"cannot mount the slow disk: {error}")
        try:
            measure(rows, setup, options.rounds, options.scale, results)
        except KeyboardInterrupt:
            results.failures.append("interrupted")
    judged = [judge(row, results) for row in rows]
    seconds = time.monotonic() - began
    print(f"{table(judged)}\n\n{legend(rows, results)}\n")
    if events := restart_table(results.samples):
        print(f"{events}\n")
    for failure in results.failures:
        print(f"failed: {failure}")
    if options.scale < 1:
        print("This trial run is too short for reliable verdicts, because --scale is below 1.")
    print(f"{seconds:.0f} s; samples in {_save(options.into, machine, judged, results, seconds, options.scale)}")
    verdicts = {one.verdict for one in judged}
    return 2 if "not measured" in verdicts else 0 if verdicts <= {"met", "no target"} else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
