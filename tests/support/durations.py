"""The recorded cost of the tests, from which `levels.py` fills the budget of `make test`.

`tests/durations.json` has the rough seconds per case of each test function, by file. `make durations` updates it.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from statistics import mean
from xml.etree import ElementTree

FILE = "tests/durations.json"
MIN_RECORDED_SECONDS = 0.05
"""A function with faster cases has no record, so that the budget does not limit it."""
CPU_PROPERTY = "cpu_seconds"
"""A property of a test's report that replaces its elapsed time."""


def function_of(test_id: str) -> str:
    """Returns a test's ID without its parameters."""
    return test_id.partition("[")[0]


def load(root: Path) -> dict[str, float]:
    files = json.loads((root / FILE).read_text())
    return {f"{path}::{name}": seconds for path, functions in files.items() for name, seconds in functions.items()}


def save(root: Path, functions: Mapping[str, float]) -> None:
    files = defaultdict(dict)
    for function, seconds in functions.items():
        if seconds >= MIN_RECORDED_SECONDS:
            path, _, name = function.partition("::")
            files[path][name] = float(f"{seconds:.2g}")
    (root / FILE).write_text(json.dumps(files, indent=1, sort_keys=True) + "\n")


def read_reports(reports: Iterable[Path], functions: Iterable[str]) -> dict[str, float]:
    """Returns the mean seconds per passed case in JUnit reports. A case that ran twice counts with its longer time."""
    by_report_name = {name.replace(".py::", ".").replace("::", ".").replace("/", "."): name for name in functions}
    cases = defaultdict(lambda: defaultdict(float))
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            name = f"{case.get('classname')}.{case.get('name')}"
            function = by_report_name.get(function_of(name))
            if function and not any(child.tag in ("skipped", "failure", "error") for child in case):
                cpu = case.find(f"properties/property[@name='{CPU_PROPERTY}']")
                seconds = float(case.get("time") if cpu is None else cpu.get("value"))
                cases[function][name] = max(cases[function][name], seconds)
    return {function: mean(seconds.values()) for function, seconds in cases.items()}
