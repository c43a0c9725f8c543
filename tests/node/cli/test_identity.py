"""``raftkv identity``, and the operator's reading of its result."""

from dataclasses import replace

import pytest
from raftkv_node.cli import main
from raftkv_node.server.datadir.identity import Identity
from raftkv_operator.observe.disks import DiskReport

WAITING = Identity(bytes(range(16)), number=2, name="demo-2")
MEMBER = replace(WAITING, cluster_id=1 << 63, member_id=7, forced_from=5)
REPORT = DiskReport(1 << 63, 7, WAITING.disk_uuid.hex(), 2, recovered_from=5, oldest_version="0.1.0")
CASES = {
    "new volume": ({"lost+found": b""}, DiskReport()),
    "never joined": ({"identity": WAITING.encode()}, DiskReport()),
    "member": ({"identity": MEMBER.encode()}, REPORT),
    "damaged manifest": ({"identity": MEMBER.encode(), "manifest.json": b"x"}, REPORT),
    "damaged identity": ({"identity": MEMBER.encode()[:-1]}, None),
    "lost identity": ({"manifest.json": b"x"}, None),
    "partly wiped": ({"identity": replace(MEMBER, retired=True).encode()}, None),
    "other files": ({"identity": WAITING.encode(), "PG_VERSION": b"17"}, None),
}


@pytest.mark.parametrize(("files", "expected"), CASES.values(), ids=CASES)
def test_identity_command_distinguishes_empty_initialized_and_invalid_data_directories(
    files, expected, tmp_path, capsys
):
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    assert main(["identity", str(tmp_path), "--json"]) == (1 if expected is None else 0)
    assert DiskReport.parse(capsys.readouterr().out) == expected
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == files


def test_missing_directory_is_an_error(tmp_path):
    assert main(["identity", str(tmp_path / "missing"), f"--result-file={tmp_path}/result"]) == 1
    assert not list(tmp_path.iterdir())
