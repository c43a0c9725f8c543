"""Tests a client on an HTTP/2 stack other than Go's and C++'s: tonic on hyper and h2 (``../tonic``)."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.server.processes import cluster

_CRATE = Path(__file__).parents[1] / "tonic"
_BUILD_SECONDS = 900

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("cargo") is None, reason="cargo is not installed"),
]


def test_a_rust_tonic_client_can_use_the_etcd_api(tmp_path: Path) -> None:
    command = ["cargo", "build", "--quiet", "--locked"]
    subprocess.run(command, cwd=_CRATE, check=True, timeout=_BUILD_SECONDS)
    with cluster(tmp_path, 1, "adr", ()) as made:
        client = _CRATE / "target" / "debug" / "raftkv-tonic-conformance"
        address = f"http://{made.members[0].endpoint}"
        done = subprocess.run([client, address], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("ok: ") == 11
