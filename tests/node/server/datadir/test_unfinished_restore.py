"""A start deletes the files of an unfinished restore, and no others."""

import pytest
from raftkv_node.server.datadir.unfinished_restore import abandon


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("backend/data", "backend/data"),
        ("backend/data restoring/data", "backend/data restoring/data"),
        ("backend/data identity restoring/identity", "backend/data identity"),
        ("backend/data manifest.json restoring/data restoring/identity", "identity"),
        (".bashrc member/snap/db restoring/identity", ".bashrc identity member/snap/db"),
    ],
)
def test_only_the_unfinished_restore_of_a_waiting_member_is_deleted(tmp_path, before, after):
    for name in before.split():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    abandon(tmp_path)
    assert sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file()) == after.split()
