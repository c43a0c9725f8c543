"""Runs the suites of one test level and prints a summary table (docs/internals/testing.md).

Each suite is a call of make. Only a failed build stops the run, so one run reports every failed suite. The failed
tests are listed just before the table, because CI systems often keep only the end of the output.

With `--parallel`, several suites run at once after the build, and each writes its output to a file.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

from tools import ROOT
from tools.suite_record import SuiteRecord, make_settings, source_version

LOG_DIRECTORY = ROOT / "build" / "suites"
BUILD = "build"
ARTIFACTS = "artifacts"
BACKGROUND = "simulation"
"""The suite that runs beside the later ones. It has no deadlines, and takes only idle CPU time."""
IN_CONTAINERS = ("cluster", "overlap", "fresh-machine")
"""Suites that wait for `BACKGROUND` to finish, because its idle priority does not yield to other cgroups."""
START_FIRST = ("cluster", "sources", "compiled", "kubernetes")
"""The longest suites. A parallel run starts them first, so that none of them is left running alone at the end."""
MAX_FAILURE_LINES = 18
"""Maximum number of failed tests that are listed. The failed suites share it equally."""
MAX_FAILURE_CHARACTERS = 600


@dataclass(frozen=True)
class Suite:
    """A suite, with its arguments for make at each level. Empty arguments mean that the level does not run it."""

    name: str
    check: str = ""
    test: str = ""
    test_ci: str = ""
    """The part that CI runs after `make test`."""
    test_all: str = ""
    note: str = ""
    """Where CI covers the suite if it has no arguments of its own there."""


SUITES = (
    Suite("quick", check="test-quick", test="test-quick"),
    # Builds finish before any test with a timeout starts, so that they do not compete for the CPUs.
    Suite(BUILD, test_all="compiled", note="part of `artifacts`"),
    Suite("lint", check="lint", test_all="lint", note="part of `artifacts`"),
    Suite(
        ARTIFACTS,
        test_ci="--jobs=2 --output-sync --keep-going SHORT=1 cluster-images compiled lint releases test-rust",
        test_all="--jobs=2 --output-sync --keep-going cluster-images releases test-rust",
    ),
    Suite(BACKGROUND, test_ci="test-compiled-core", test_all="test-compiled-core LONG=1"),
    Suite("sources", test_ci="test-sources", test_all="test-sources LONG=1"),
    Suite("compiled", test_ci="test-compiled-node", test_all="test-compiled-node LONG=1"),
    Suite("demo", test="demo INTERPRETED=1", test_all="demo"),
    Suite("tmpfs", test_all="test-tmpfs"),
    Suite("upgrade", test_ci="test-upgrade SHORT=1", test_all="test-upgrade"),
    Suite("package", test_all="package-test", note="the images' wheel in `artifacts`"),
    Suite("client-wheel", test_all="test-client-wheel", note="the client's sources in `sources`"),
    Suite("dax", test_ci="test-dax CUTS=2 SEED=1", test_all="test-dax"),
    Suite(
        "dax-local-disk",
        test_all="test-dax MEDIUM=local-disk",
        note="simulated power cuts in `tests/faults/simulation`",
    ),
    Suite("cluster", test_ci="e2e-cluster SHORT=1", test_all="e2e-cluster"),
    Suite("overlap", test_all="test-overlap", note="the in-memory model in `simulation`"),
    Suite("fresh-machine", test_all="test-fresh-machine"),
    Suite("etcd-e2e", test_all="etcd-e2e"),
    Suite("soak", test_all="soak SOAK_SECONDS=600", note="fixed seeds in `simulation`"),
    Suite("chaos", test_all="chaos CHAOS_SECONDS=1800", note="short rounds in `compiled`"),
    Suite("ageing", test_all="ageing", note="short form in `sources`"),
    Suite("damage", test_all="damage", note="short form in `sources`"),
    Suite("crash-states", test_all="crash-states", note="short form in `sources`"),
    Suite("fuzz", test_all="fuzz", note="short form in `sources`"),
    Suite("moves", test_all="test-moves", note="short form in `sources`"),
    Suite("conformance", test_all="conformance", note="short form in `sources`"),
    Suite("clients", test_all="clients", note="python-etcd3 in `sources`"),
    Suite("kubernetes", test_all="kubernetes", note="the API server on RaftKV in `sources`"),
    Suite("alerts", test_all="alerts", note="the rules under promtool in `sources`"),
)


@dataclass(frozen=True)
class Outcome:
    """A suite's row in the summary table, and one line for each of its failed, skipped and retried tests."""

    result: str
    seconds: float = 0.0
    failures: tuple[str, ...] = ()
    skip_reasons: tuple[str, ...] = ()
    retries: tuple[str, ...] = ()


def markdown() -> str:
    """The table of suites in docs/internals/testing.md."""
    rows = ["| suite | `make test` | `make test-ci` | `make test-all` |", "| --- | --- | --- | --- |"]
    for suite in SUITES:
        cells = (suite.name, _command(suite.test), _command(suite.test_ci) or suite.note, _command(suite.test_all))
        rows.append(f"| {' | '.join(cells)} |")
    return "\n".join(rows)


def _command(arguments: str) -> str:
    return arguments and f"`make {' '.join(word for word in arguments.split() if not word.startswith('--'))}`"


def _clock(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def _run_suite(command: list[str], log: Path | None) -> Outcome:
    """Runs a suite. Its output goes to `log`, or to this process's output if `log` is None.

    make cannot pass on a script's exit code, so a rule that lacks a prerequisite writes to the file `SKIP_NOTE`.
    `tests/support/run_policy.py` writes the failed tests to `FAILURE_LIST`, the reasons for skips to `SKIP_LIST`,
    and the retried tests to `RETRY_LIST`.
    """
    started = time.monotonic()
    with (
        tempfile.NamedTemporaryFile("r") as note,
        tempfile.NamedTemporaryFile("r") as failures,
        tempfile.NamedTemporaryFile("r") as skips,
        tempfile.NamedTemporaryFile("r") as retries,
        log.open("w") if log else nullcontext() as output,
    ):
        lists = {"FAILURE_LIST": failures, "SKIP_LIST": skips, "RETRY_LIST": retries}
        environment = os.environ | {"SKIP_NOTE": note.name} | {name: file.name for name, file in lists.items()}
        done = subprocess.run(command, cwd=ROOT, env=environment, stdout=output, stderr=output, check=False)
        seconds = time.monotonic() - started
        result = "FAILED" if done.returncode else "skipped" if note.read() else "passed"
        return Outcome(result, seconds, *(tuple(file.read().splitlines()) for file in lists.values()))


def _print_failures(failures: dict[str, tuple[str, ...]]) -> None:
    for name, lines in failures.items():
        share = max(1, MAX_FAILURE_LINES // len(failures))
        for line in lines[:share]:
            print(f"{name}: FAILED {line[:MAX_FAILURE_CHARACTERS]}")
        if len(lines) > share:
            print(f"{name}: and {len(lines) - share} more")


def run(
    commands: dict[str, list[str]],
    parallel: int = 1,
    log_directory: Path = LOG_DIRECTORY,
    record: SuiteRecord | None = None,
) -> int:
    """Runs each command, prints the failed tests and the table, and returns 1 if any command failed.

    The builds and the commands before them run one at a time. Up to `parallel` of the later commands run at once.
    """
    started = time.monotonic()

    def report(text: str) -> None:
        print(f"\n[{_clock(time.monotonic() - started)}] {text}\n", end="", flush=True)

    outcomes: dict[str, Outcome] = {}

    def run_one(name: str, log: Path | None = None) -> None:
        if BUILD in outcomes and outcomes[BUILD].result == "FAILED":
            outcomes[name] = Outcome("not run")
            return
        report(f"{name}: {shlex.join(commands[name])}" + (f" > {log}" if log else ""))
        outcome = outcomes[name] = _run_suite(commands[name], log)
        report(f"{name}: {outcome.result}")
        if record:
            record.add(name, outcome.result, outcome.seconds, len(outcome.skip_reasons))

    names = list(commands)
    builds = max((names.index(name) + 1 for name in (BUILD, ARTIFACTS) if name in names), default=0)
    serial = len(names) if parallel == 1 else builds
    with ThreadPoolExecutor(1) as background:
        pending = []
        for name in names[:serial]:
            # Without an earlier build, two suites would compile into the same directory.
            if name == BACKGROUND and builds:
                log_directory.mkdir(parents=True, exist_ok=True)
                pending.append(background.submit(run_one, name, log_directory / f"{name}.log"))
            else:
                if name in IN_CONTAINERS:
                    wait(pending)
                run_one(name)
        for future in pending:
            future.result()
    if later := names[serial:]:
        log_directory.mkdir(parents=True, exist_ok=True)
        later.sort(key=lambda name: START_FIRST.index(name) if name in START_FIRST else len(START_FIRST))
        with ThreadPoolExecutor(parallel) as pool:
            list(pool.map(lambda name: run_one(name, log_directory / f"{name}.log"), later))
    return _summarize({name: outcomes[name] for name in names}, time.monotonic() - started)


def _summarize(outcomes: dict[str, Outcome], seconds: float) -> int:
    """Prints the reasons for skips, the retried and the failed tests, and the table. Returns 1 if any suite failed."""
    failed = any(outcome.result == "FAILED" for outcome in outcomes.values())
    skips = tuple(reason for outcome in outcomes.values() for reason in outcome.skip_reasons)
    print()
    for reason, count in Counter(skips).most_common():
        print(f"{count:>5} skipped: {reason}")
    for name, outcome in outcomes.items():
        for line in outcome.retries:
            print(f"{name}: RETRIED {line[:MAX_FAILURE_CHARACTERS]}")
    _print_failures({name: outcome.failures for name, outcome in outcomes.items() if outcome.failures})
    print(f"{'suite':<15}{'result':<8}{'time':>7}{'skipped tests':>15}")
    total = Outcome("FAILED" if failed else "passed", seconds, skip_reasons=skips)
    for name, outcome in (outcomes | {"total": total}).items():
        print(f"{name:<15}{outcome.result:<8}{_clock(outcome.seconds):>7}{len(outcome.skip_reasons):>15}")
    return int(failed)


def resume(
    commands: dict[str, list[str]], record: SuiteRecord, only: list[str] | None = None, parallel: int = 1
) -> int:
    """Runs the suites in `only`, or else those that have not passed on these sources. Then prints the record."""
    names = [name for name in commands if not record.is_current(name)] if only is None else only
    try:
        return run({name: commands[name] for name in names}, parallel, record=record) if names else 0
    finally:
        print("\nRecorded results:")
        for name in commands:
            print(f"{name:<15}{record.describe(name)}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("level", choices=("check", "test", "test-ci", "test-all"))
    parser.add_argument("--status", action="store_true", help="print the recorded results of test-all and run nothing")
    parser.add_argument("--only", metavar="NAME,...", help="run only these suites")
    parser.add_argument("--parallel", metavar="N", type=int, default=1, help="run up to N suites at once")
    options = parser.parse_args()
    if options.parallel < 1:
        parser.error("--parallel must be at least 1")
    arguments = {suite.name: getattr(suite, options.level.replace("-", "_")) for suite in SUITES}
    available = [name for name, words in arguments.items() if words]
    names = options.only.split(",") if options.only else available
    if unknown := [name for name in names if name not in available]:
        parser.error(f"make {options.level} has no suite {unknown[0]}; choose from {', '.join(available)}")
    make = [os.environ.get("MAKE", "make"), "--no-print-directory"]
    commands = {name: [*make, *arguments[name].split()] for name in available}
    if options.level != "test-all":
        return run({name: commands[name] for name in names}, options.parallel)
    record = SuiteRecord(
        LOG_DIRECTORY / "results.json", source_version(ROOT), make_settings(os.environ.get("MAKEFLAGS", ""))
    )
    return resume(commands, record, [] if options.status else names if options.only else None, options.parallel)


if __name__ == "__main__":
    sys.exit(main())
