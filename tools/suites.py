"""Runs the suites of one test level and prints a summary table: `make check`, `make test` or `make test-all`.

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
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
LOG_DIRECTORY = ROOT / "build" / "suites"
BUILD = "build"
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
    test_all: str = ""
    note: str = ""
    """Where `make test` covers the suite if it has no arguments of its own there."""


SUITES = (
    Suite("lint", check="lint", test_all="lint", note="part of `build`"),
    Suite("unit", check="test-unit", note="part of `sources` and `compiled`"),
    # Builds finish before any test with a timeout starts, so that they do not compete for the CPUs.
    Suite(
        BUILD,
        test="--jobs=2 --output-sync --keep-going SHORT=1 cluster-images compiled lint releases test-rust",
        test_all="--jobs=2 --output-sync --keep-going cluster-images compiled releases test-rust",
    ),
    Suite("sources", test="test-sources ONCE=1", test_all="test-sources ONCE=1 LONG=1"),
    Suite("compiled", test="--keep-going test-compiled", test_all="--keep-going test-compiled LONG=1"),
    Suite("upgrade", test="test-upgrade SHORT=1", test_all="test-upgrade"),
    Suite("package", test="package-test SHORT=1", test_all="package-test"),
    Suite("demo", test="demo", test_all="demo"),
    Suite("dax", test="test-dax CUTS=2 SEED=1", test_all="test-dax"),
    Suite("dax-local-disk", test_all="test-dax MEDIUM=local-disk", note="simulated power cuts in `tests/simulation`"),
    Suite("cluster", test="e2e-cluster SHORT=1", test_all="e2e-cluster"),
    Suite("etcd-e2e", test_all="etcd-e2e"),
    Suite("soak", test_all="soak SOAK_SECONDS=600", note="fixed seeds in `compiled`"),
    Suite("chaos", test_all="chaos", note="short rounds in `compiled`"),
    Suite("crash-states", test_all="crash-states", note="short form in `sources`"),
    Suite("fuzz", test_all="fuzz", note="short form in `sources`"),
    Suite("moves", test_all="test-moves", note="short form in `sources`"),
    Suite("conformance", test_all="conformance", note="short form in `sources`"),
    Suite("clients", test_all="clients", note="short form in `sources`"),
    Suite("kubernetes", test_all="kubernetes", note="the API server on RaftKV in `sources`"),
    Suite("alerts", test_all="alerts", note="the rules under promtool in `sources`"),
)


@dataclass(frozen=True)
class Outcome:
    """A suite's row in the summary table, and one line for each of its failed tests."""

    result: str
    seconds: float = 0.0
    failures: tuple[str, ...] = ()


def markdown() -> str:
    """The table of suites in docs/internals/testing.md."""
    rows = ["| suite | `make test` and CI | `make test-all` |", "| --- | --- | --- |"]
    for suite in SUITES:
        if suite.test_all:
            short = _command(suite.test) if suite.test else suite.note or "not run"
            rows.append(f"| {suite.name} | {short} | {_command(suite.test_all)} |")
    return "\n".join(rows)


def _command(arguments: str) -> str:
    return f"`make {' '.join(word for word in arguments.split() if not word.startswith('--'))}`"


def _clock(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def _run_suite(command: list[str], log: Path | None) -> Outcome:
    """Runs a suite. Its output goes to `log`, or to this process's output if `log` is None.

    make cannot pass on a script's exit code, so a rule that lacks a prerequisite writes to the file `SKIP_NOTE`.
    `tests/support/run_policy.py` writes the failed tests to the file `FAILURE_LIST`.
    """
    started = time.monotonic()
    with (
        tempfile.NamedTemporaryFile("r") as note,
        tempfile.NamedTemporaryFile("r") as failures,
        log.open("w") if log else nullcontext() as output,
    ):
        environment = os.environ | {"SKIP_NOTE": note.name, "FAILURE_LIST": failures.name}
        done = subprocess.run(command, cwd=ROOT, env=environment, stdout=output, stderr=output, check=False)
        seconds = time.monotonic() - started
        if done.returncode:
            return Outcome("FAILED", seconds, tuple(failures.read().splitlines()))
        return Outcome("skipped" if note.read() else "passed", seconds)


def _print_failures(failures: dict[str, tuple[str, ...]]) -> None:
    for name, lines in failures.items():
        share = max(1, MAX_FAILURE_LINES // len(failures))
        for line in lines[:share]:
            print(f"{name}: FAILED {line[:MAX_FAILURE_CHARACTERS]}")
        if len(lines) > share:
            print(f"{name}: and {len(lines) - share} more")


def run(commands: dict[str, list[str]], parallel: int = 1, log_directory: Path = LOG_DIRECTORY) -> int:
    """Runs each command, prints the failed tests and the table, and returns 1 if any command failed.

    The build and the commands before it run one at a time. Up to `parallel` of the later commands run at once.
    """
    started = time.monotonic()

    def report(text: str) -> None:
        print(f"\n[{_clock(time.monotonic() - started)}] {text}\n", end="", flush=True)

    def run_in_foreground(name: str) -> Outcome:
        report(f"{name}: {shlex.join(commands[name])}")
        return _run_suite(commands[name], None)

    def run_in_background(name: str) -> Outcome:
        log = log_directory / f"{name}.log"
        report(f"{name}: {shlex.join(commands[name])} > {log}")
        outcome = _run_suite(commands[name], log)
        report(f"{name}: {outcome.result}")
        return outcome

    names = list(commands)
    first = names[: names.index(BUILD) + 1] if BUILD in names else []
    later = names[len(first) :]
    outcomes = {name: run_in_foreground(name) for name in first}
    if first and outcomes[BUILD].result == "FAILED":
        outcomes |= dict.fromkeys(later, Outcome("not run"))
    elif parallel == 1:
        outcomes |= {name: run_in_foreground(name) for name in later}
    else:
        log_directory.mkdir(parents=True, exist_ok=True)
        later.sort(key=lambda name: START_FIRST.index(name) if name in START_FIRST else len(START_FIRST))
        with ThreadPoolExecutor(parallel) as pool:
            outcomes |= zip(later, pool.map(run_in_background, later), strict=True)
    return _summarize({name: outcomes[name] for name in names}, time.monotonic() - started)


def _summarize(outcomes: dict[str, Outcome], seconds: float) -> int:
    """Prints the failed tests and the table. Returns 1 if any suite failed."""
    failed = any(outcome.result == "FAILED" for outcome in outcomes.values())
    print()
    _print_failures({name: outcome.failures for name, outcome in outcomes.items() if outcome.failures})
    print(f"{'suite':<15}{'result':<8}{'time':>7}")
    for name, outcome in (outcomes | {"total": Outcome("FAILED" if failed else "passed", seconds)}).items():
        print(f"{name:<15}{outcome.result:<8}{_clock(outcome.seconds):>7}")
    return int(failed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("level", choices=("check", "test", "test-all"))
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
    return run({name: [*make, *arguments[name].split()] for name in names}, options.parallel)


if __name__ == "__main__":
    sys.exit(main())
