"""The key exchanges of a member on OpenSSL 3.5, the first version that has post-quantum ones."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.server.processes import cluster, free_ports
from tools.conda import installed

pytestmark = pytest.mark.long


def test_elliptic_curve_and_hybrid_groups_are_accepted_but_finite_field_groups_are_not(tmp_path, monkeypatch):
    binaries = installed("openssl=3.5")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(binaries.with_name("lib")))
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def connects(group: str) -> bool:
        command = [binaries / "openssl", "s_client", "-connect", address, "-tls1_3", "-groups", group]
        return subprocess.run(command, input=b"", capture_output=True, timeout=60, check=False).returncode == 0

    expected = {"X25519MLKEM768": True, "X25519": True, "P-256": True, "P-521": True, "ffdhe2048": False}
    with cluster(tmp_path, 1, "disk", ("--auto-tls", f"--listen-metrics-urls=https://{address}")):
        assert {group: connects(group) for group in expected} == expected
