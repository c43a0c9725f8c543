"""The copy of a deleted file keeps everything that is readable."""

import errno
import os
import random
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.server.integrity.file_saver import COPY_BYTES, copy_open_file

from tests.support.store.page_faults import PAGE_BYTES
from tests.support.store.read_errors import ReadErrors


def test_d32_copying_a_file_with_a_read_error_loses_only_the_unreadable_page(tmp_path: Path) -> None:
    path, data = tmp_path / "file", random.Random(0).randbytes(COPY_BYTES + 100)
    path.write_bytes(data)
    with ReadErrors().installed() as errors, path.open("rb") as file:
        errors.add(path, 1)
        path.unlink()
        copy_open_file(file.fileno(), path)
    assert path.read_bytes() == data[:PAGE_BYTES] + bytes(PAGE_BYTES) + data[2 * PAGE_BYTES :]


def test_d32_a_transient_read_error_fails_the_copy_instead_of_writing_zeros(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (path := tmp_path / "file").write_bytes(b"data")
    monkeypatch.setattr(os, "pread", Mock(side_effect=OSError(errno.ENOMEM, "injected")))
    with path.open("rb") as file, pytest.raises(OSError, match="injected"):
        copy_open_file(file.fileno(), tmp_path / "copy")
    assert not (tmp_path / "copy").exists()
