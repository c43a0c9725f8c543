"""A member deletes no file in a directory that has replaced its data directory (D32)."""

from contextlib import closing

import pytest
from raftkv_node.adr.directory_guard import DirectoryGone, DirectoryGuard
from raftkv_node.adr.files import Files


def test_d32_only_the_paths_of_a_replaced_data_directory_are_protected(tmp_path):
    data, moved = tmp_path / "data", tmp_path / "moved"
    data.mkdir()
    for name in ("identity", "first", "second"):
        (data / name).touch()
    with closing(DirectoryGuard(data, data / "wal")) as guard:
        Files().unlink(data / "first")
        guard.hold([data / "identity"])
        Files().unlink(data / "second")
        data.rename(moved)
        data.mkdir()
        (data / "identity").touch()
        with pytest.raises(DirectoryGone):
            Files().unlink(data / "identity")
        Files().unlink(moved / "identity")
    assert list(tmp_path.glob("*/*")) == [data / "identity"]
