"""Runs the suites of one test level and prints a summary table: `make check`, `make test` or `make test-all`.

Each suite is a call of make. Only a failed build stops the run, so one run reports every failed suite. The failed
tests are listed just before the table, because CI systems often keep only the end of the output.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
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
        "build",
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


def _result(command: list[str]) -> tuple[str, list[str]]:
    """Runs a suite. Returns its result and one line for each failed test.

    make cannot pass on a script's exit code, so a rule that lacks a prerequisite writes to the file `SKIP_NOTE`.
    `tests/support/run_policy.py` writes the failed tests to the file `FAILURE_LIST`.
    """
    with tempfile.NamedTemporaryFile("r") as note, tempfile.NamedTemporaryFile("r") as failures:
        environment = os.environ | {"SKIP_NOTE": note.name, "FAILURE_LIST": failures.name}
        if subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode:
            return "FAILED", failures.read().splitlines()
        return "skipped" if note.read() else "passed", []


def _print_failures(failures: dict[str, list[str]]) -> None:
    for name, lines in failures.items():
        share = max(1, MAX_FAILURE_LINES // len(failures))
        for line in lines[:share]:
            print(f"{name}: FAILED {line[:MAX_FAILURE_CHARACTERS]}")
        if len(lines) > share:
            print(f"{name}: and {len(lines) - share} more")


def run(commands: dict[str, list[str]]) -> int:
    """Runs each command, prints the failed tests and the table, and returns 1 if any command failed."""
    started, rows, failed = time.monotonic(), [], False
    failures: dict[str, list[str]] = {}
    for name, command in commands.items():
        before = time.monotonic()
        print(f"\n[{_clock(before - started)}] {name}: {shlex.join(command)}", flush=True)
        result, lines = ("not run", []) if ("build", "FAILED") in (row[:2] for row in rows) else _result(command)
        if lines:
            failures[name] = lines
        failed |= result == "FAILED"
        rows.append((name, result, _clock(time.monotonic() - before)))
    rows.append(("total", "FAILED" if failed else "passed", _clock(time.monotonic() - started)))
    print()
    _print_failures(failures)
    for name, result, duration in [("suite", "result", "time"), *rows]:
        print(f"{name:<14}{result:<8}{duration:>7}")
    return int(failed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("level", choices=("check", "test", "test-all"))
    parser.add_argument("--only", metavar="NAME,...", help="run only these suites")
    options = parser.parse_args()
    arguments = {suite.name: getattr(suite, options.level.replace("-", "_")) for suite in SUITES}
    available = [name for name, words in arguments.items() if words]
    names = options.only.split(",") if options.only else available
    if unknown := [name for name in names if name not in available]:
        parser.error(f"make {options.level} has no suite {unknown[0]}; choose from {', '.join(available)}")
    make = [os.environ.get("MAKE", "make"), "--no-print-directory"]
    return run({name: [*make, *arguments[name].split()] for name in names})


if __name__ == "__main__":
    sys.exit(main())
