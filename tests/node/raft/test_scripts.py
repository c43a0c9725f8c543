"""Every script in `scripts/` produces its recorded output. `RAFT_REWRITE=1` updates the recorded output."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.raft.script import run_script

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


@pytest.mark.parametrize("path", SCRIPTS, ids=[path.stem for path in SCRIPTS])
def test_each_scripted_raft_scenario_matches_its_golden_output(path: Path) -> None:
    expected = path.read_text()
    actual = run_script(expected)
    if os.environ.get("RAFT_REWRITE"):
        path.write_text(actual)
        return
    assert actual == expected
