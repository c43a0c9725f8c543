"""Tests that cannot run on compiled modules say so; `make test-compiled` leaves them out.

The compiled classes cannot be patched or subclassed, and take no stand-ins for each other.
"""

from __future__ import annotations

import os

import pytest
from hypothesis import HealthCheck, settings
from raftkv_node import compiled

CORE = compiled("raftkv_node.raft.core")
TESTED_COMPILED = tuple(os.environ.get("TESTED_COMPILED", "").split())
"""Folders whose tests also run on the compiled modules, by another command: here only those that cannot run there."""
LONGEST = (
    "tests/image/",
    "tests/chaos/",
    "tests/benchmarks/test_instructions.py",
    "tests/e2e/test_disk_retention.py",
    "tests/node/server/membership/test_large_cluster.py",
    "tests/simulation/test_member_simulation.py",
    "tests/simulation/test_lease_simulation.py",
)
"""Files that take minutes: begun first, they leave no worker alone at the end (with `--no-loadscope-reorder`)."""

# The same cases in every run, so that what landed stays green; FRESH=1 looks for new ones.
settings.register_profile(
    "house",
    derandomize=not os.environ.get("FRESH"),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    print_blob=True,
)
settings.load_profile("house")


def pytest_configure() -> None:
    """What is asked for is what is tested: without compiled modules the sources would be, and nobody would notice."""
    wanted = os.environ.get("TEST_COMPILED", "")
    found = "all" if compiled() else "core" if CORE else ""
    if wanted != found:
        raise pytest.UsageError(f"TEST_COMPILED is {wanted!r}, but what would be tested is {found!r}")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out what cannot run or runs elsewhere, and begin with what takes longest."""
    elsewhere = [one for one in items if one.nodeid.startswith(TESTED_COMPILED) and not needs_sources(one)]
    if elsewhere:
        config.hook.pytest_deselected(items=elsewhere)
        left_out = set(elsewhere)
        items[:] = [one for one in items if one not in left_out]
    items.sort(key=place)
    for item in items if CORE else ():
        if mark := needs_sources(item):
            item.add_marker(pytest.mark.skip(reason=f"needs interpreted modules: {mark.args[0]}"))


def place(item: pytest.Item) -> int:
    """Among the longest, or behind them."""
    return next((at for at, name in enumerate(LONGEST) if item.nodeid.startswith(name)), len(LONGEST))


def needs_sources(item: pytest.Item) -> pytest.Mark | None:
    return item.get_closest_marker("interpreted")
