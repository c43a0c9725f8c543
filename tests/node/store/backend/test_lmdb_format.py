"""New backend files have the format of LMDB 0.9, and existing files open in either format."""

from __future__ import annotations

import os
import subprocess
import sys

import lmdb
import pytest

CREATE_FILES = """
import sys
from pathlib import Path
from raftkv_node.backup.builder import BackendBuilder
from raftkv_node.store.backend.environment import Database
from raftkv_node.store.backend.snapshot import SnapshotSink

root = Path(sys.argv[1])
(root / "backend").mkdir()
Database(root / "backend", 1 << 20)
Database(root / "defrag.mdb", 1 << 20, subdir=False)
SnapshotSink(root / "snapshot", 1, 1 << 20)
BackendBuilder(root / "restore")
(root / "empty.mdb").touch()
Database(root / "empty.mdb", 1 << 20, subdir=False)
"""


@pytest.mark.slow
def test_new_files_use_the_lmdb_0_9_format_even_if_an_environment_variable_selects_lmdb_1(tmp_path):
    environment = {**os.environ, "LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run([sys.executable, "-c", CREATE_FILES, tmp_path], env=environment, check=True)
    for name in ("backend", "defrag.mdb", "snapshot", "restore", "empty.mdb"):
        with lmdb.open(str(tmp_path / name), subdir=(tmp_path / name).is_dir()) as env:
            assert env.lib_version()[:2] == (0, 9), name


def test_a_backend_in_the_format_of_lmdb_1_opens(tmp_path, make_driver):
    lmdb.open(str(tmp_path / "store"), lib_version=1).close()
    driver = make_driver()
    driver.put(b"k", b"v")
    driver.commit()
    driver.close()
    assert make_driver().range(b"k").kvs[0].value == b"v"
