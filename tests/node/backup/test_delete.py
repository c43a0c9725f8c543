"""`raftkv snapshot delete` deletes only snapshots and the leftovers of their saves."""

import shutil

import pytest
from raftkv_node.backup import delete
from raftkv_node.backup.storage.locations import open_storage
from raftkv_node.util.scratch import scratch_directory


def test_no_file_is_deleted_if_any_name_is_not_that_of_a_snapshot(tmp_path):
    paths = [tmp_path / "a.db", tmp_path / "key"]
    for path in paths:
        path.touch()
    assert delete.delete_main([str(path) for path in paths]) == 64
    assert sorted(tmp_path.iterdir()) == paths


@pytest.mark.parametrize("is_remote", [False, True])
def test_an_abandoned_scratch_directory_is_deleted_only_with_a_local_snapshot(tmp_path, monkeypatch, capsys, is_remote):
    monkeypatch.setattr(delete, "open_storage", lambda _: open_storage(str(tmp_path)))
    with scratch_directory("save", tmp_path) as running:
        abandoned = shutil.copytree(running, tmp_path / "raftkv-killed")
    (tmp_path / "a.db").touch()
    place = "s3://bucket/a.db" if is_remote else f"{tmp_path}/a.db"
    assert delete.delete_main([place, place]) == 0
    assert capsys.readouterr().out == f"{place}: deleted\n{place}: does not exist\n"
    assert abandoned.exists() == is_remote
