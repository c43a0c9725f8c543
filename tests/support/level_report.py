"""Prints the size of each suite and its most expensive functions: `make durations`.

Given a directory of JUnit reports, it first records their durations.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from tests.support import durations, levels
from tools import ROOT

LISTED_FUNCTIONS = 15


def collect(*options: str) -> dict[str, list[str]]:
    """Returns the markers of every test, by its ID. A new pytest process collects them with this module as a plugin."""
    with tempfile.NamedTemporaryFile("r") as listing:
        command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-p", __spec__.name, *options]
        environment = os.environ | {"LONG": "1", "MARKER_LIST": listing.name}
        done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.load(listing)


def pytest_collection_finish(session: pytest.Session) -> None:
    markers = {item.nodeid: sorted(levels.markers_of(item)) for item in session.items}
    Path(os.environ["MARKER_LIST"]).write_text(json.dumps(markers))


def _record(reports: list[Path]) -> None:
    functions = set(map(durations.function_of, collect()))
    kept = {function: seconds for function, seconds in durations.load(ROOT).items() if function in functions}
    durations.save(ROOT, kept | durations.read_reports(reports, functions))


def _print_suites() -> None:
    tests, recorded = collect(), durations.load(ROOT)
    for name, suite in (levels.SUITES | {"only test-all": levels.Selection(levels.GROUPS, (levels.ALL,))}).items():
        cases = Counter(durations.function_of(test) for test, markers in tests.items() if suite.includes(markers))
        seconds = Counter({function: count * recorded.get(function, 0) for function, count in cases.items()})
        print(f"{name}: {cases.total()} tests, {seconds.total():.0f} recorded seconds")
        for function, total in seconds.most_common(LISTED_FUNCTIONS):
            print(f"{total:8.1f} s {cases[function]:4} x {function}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", nargs="?", type=Path, help="the REPORTS directory of an earlier run")
    if directory := parser.parse_args().directory:
        if not (reports := list(directory.glob("*.xml"))):
            parser.error(f"{directory} contains no reports. Run: make test test-ci REPORTS={directory}")
        _record(reports)
    _print_suites()


if __name__ == "__main__":
    main()
