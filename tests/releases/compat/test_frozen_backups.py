"""The current code reads each release's encrypted backups and applies its plan. `frozen_backups.py` made the files."""

import json

import pytest
from raftkv_node import cli

from tests.releases.compat.frozen_backups import BACKUPS, PREFIX, values
from tests.releases.compat.recorded_host import unpack
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, free_ports
from tools.releases import RELEASES


@pytest.fixture(params=list(RELEASES)[list(RELEASES).index("0.5.0") :])
def expected(request, tmp_path):
    unpack(BACKUPS / f"{request.param}.tar.xz", tmp_path)
    return json.loads((tmp_path / "expected.json").read_text())


@pytest.mark.parametrize("name", ["snapshot.db", "archive"])
def test_an_encrypted_backup_of_an_earlier_release_restores_only_with_its_key(expected, tmp_path, name):
    verify = ["snapshot", "verify", str(tmp_path / name), f"--result-file={tmp_path}/result"]
    assert cli.main(verify) == 77
    assert cli.main([*verify, f"--encryption-key-file={tmp_path}/keys.txt"]) == 0
    result = json.loads((tmp_path / "result").read_text())
    assert (result["revision"], result["hash"]) == (expected[name]["revision"], expected[name]["hash"])


@pytest.mark.slow
def test_a_revert_plan_of_an_earlier_release_can_be_applied_and_undone(expected, tmp_path):
    node = NodeProcess("m1", tmp_path, *free_ports(2), arguments=["--minimum-durability", "process"])
    revert = ["revert", PREFIX, f"--plan={tmp_path}/revert.plan", f"--endpoints={node.endpoint}", "--apply"]
    try:
        node.start()
        wait_until("healthy member", node.healthy)
        assert cli.main(revert) == 0
        assert values(node.endpoint) == expected["reverted"] != expected["undone"]
        assert cli.main([*revert, "--undo"]) == 0
        assert values(node.endpoint) == expected["undone"]
    finally:
        node.kill()
