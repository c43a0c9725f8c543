"""The garbage collector's work stays small while objects are continually replaced."""

from __future__ import annotations

import subprocess
import sys

import pytest

# Runs in a separate process because it changes the collector's settings permanently.
_RENEWALS = """
import gc
from raftkv_node.server.runtime.garbage_collection import FREEZE_SECONDS, GarbageCollection

table, keys = {}, [b"%d" % number for number in range(100_000)]
collecting, most = GarbageCollection(0.0), 0
for turn in range(3):
    for number, key in enumerate(keys):
        revision = turn * len(keys) + number + 1
        table[key] = (revision, turn)
        if not number % 100:
            collecting.tick(revision / 20_000)
    if not turn:
        gc.freeze()
    most = max(most, len(gc.get_objects(0)) + len(gc.get_objects(1)))
assert revision / 20_000 < FREEZE_SECONDS
print(most)
"""


@pytest.mark.slow
def test_continuous_object_churn_does_not_grow_the_young_gc_generations() -> None:
    done = subprocess.run([sys.executable, "-c", _RENEWALS], capture_output=True, text=True, timeout=120, check=True)
    assert int(done.stdout) < 2_000
