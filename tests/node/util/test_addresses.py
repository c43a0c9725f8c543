"""Commands resolve member names with the same hosts file as the members."""

from __future__ import annotations

from pathlib import Path

import pytest
from raftkv_node.backup.save import save_main
from raftkv_node.util.addresses import grpc_target

from tests.support.server.processes import cluster


@pytest.mark.slow
def test_snapshot_save_resolves_endpoints_from_a_hosts_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 demo.default.svc demo # the Service\n")
    monkeypatch.setenv("RAFTKV_RESOLVER", f"hosts-file:{hosts}")
    assert grpc_target("demo:2379") == ("127.0.0.1:2379", [("grpc.ssl_target_name_override", "demo")])
    assert grpc_target("127.0.0.1:2379") == ("127.0.0.1:2379", [])
    with cluster(tmp_path, 1, "adr") as one:
        port = one.members[0].endpoint.rpartition(":")[2]
        assert save_main([str(tmp_path / "backup.db"), f"--endpoints=demo.default.svc:{port}"]) == 0
