"""Scratch directories are deleted only when their command no longer runs."""

import os
import shutil
from unittest.mock import patch

from raftkv_node.util.scratch import MARKER, delete_abandoned, scratch_directory


def test_scratch_directories_are_deleted_only_if_their_process_has_exited(tmp_path):
    (tmp_path / "raftkv-mine").mkdir()
    with scratch_directory("test", tmp_path) as running:
        for name in ("killed", "other-host", "last-boot"):
            shutil.copytree(running, tmp_path / f"raftkv-{name}")
        for name in ("other-host", "last-boot"):
            (tmp_path / f"raftkv-{name}" / MARKER).write_text("another boot ID")
        for name in ("raftkv-last-boot", "raftkv-mine", running.name):
            os.utime(tmp_path / name, (0, 0))
        delete_abandoned(tmp_path)
        assert running.stat().st_mode & 0o777 == 0o700
    assert sorted(path.name for path in tmp_path.iterdir()) == ["raftkv-mine", "raftkv-other-host"]


def test_abandoned_scratch_directory_is_deleted_only_by_its_owner(tmp_path):
    with scratch_directory("test", tmp_path) as running:
        abandoned = shutil.copytree(running, tmp_path / "raftkv-killed")
    with patch.object(os, "geteuid", return_value=os.geteuid() + 1):
        delete_abandoned(tmp_path)
    assert abandoned.exists()
    delete_abandoned(tmp_path)
    assert not abandoned.exists()
