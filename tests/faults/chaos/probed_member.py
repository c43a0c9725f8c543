"""Runs `raftkv` with shrunk thresholds, and appends the name of each mechanism that runs to a file.

Usage: python -m tests.faults.chaos.probed_member FILE THRESHOLDS_JSON VALUE_CACHE_KIB REVERTED_FIX node FLAG...
"""

from __future__ import annotations

import json
import sys
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import patch

from raftkv_node import launcher
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET

from tests.support.combined.coverage import probed
from tests.support.combined.thresholds import shrunk

REVERTED_FIXES = {
    "": nullcontext(),
    "calls wait for the start": patch("raftkv_node.server.node.node.Node.is_about_to_serve", lambda _node: False),
}


def main() -> int:
    path, thresholds = Path(sys.argv.pop(1)), json.loads(sys.argv.pop(1))
    value_cache_kib, fix = int(sys.argv.pop(1)), sys.argv.pop(1)
    if value_cache_kib:
        DEFAULT_BUDGET.value_cache_bytes = value_cache_kib << 10
    with (
        path.open("ab", buffering=0) as file,
        shrunk(thresholds),
        REVERTED_FIXES[fix],
        probed(lambda name: file.write(f"{name}\n".encode())),
    ):
        return launcher.main()


if __name__ == "__main__":
    sys.exit(main())
