"""The short form of `make fuzz` for a running engine: each kind of bad input at least once."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.faults.fuzz.live_engine import ATTACKS
from tests.support.fixed_seeds import choose_seed

SECONDS = 4.0


@pytest.mark.slow
def test_the_grpc_server_keeps_serving_after_clients_misbehave() -> None:
    # Use a separate process, so that earlier tests do not count towards the peak memory.
    command = [
        sys.executable,
        *("-m", "tests.faults.fuzz.live_engine"),
        str(SECONDS),
        str(choose_seed()),
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    found = re.search(r"connections (\d+) calls (\d+)", done.stdout)
    assert found and int(found[1]) >= len(ATTACKS) and int(found[2]) > 3, done.stdout
