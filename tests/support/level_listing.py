"""Lists every test with the markers that `levels.py` gives it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support import levels
from tools import ROOT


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
