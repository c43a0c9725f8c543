"""The copy of a deleted file keeps everything that is readable."""

import errno
import os
import random
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock, call

import pytest
from raftkv_node.config.loading import parse_arguments
from raftkv_node.server.integrity.deletions import file_saver
from raftkv_node.server.integrity.deletions.file_saver import COPY_BYTES, copy_open_file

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


@pytest.mark.parametrize(
    ("code", "is_last_copy", "retries"),
    [(errno.ENOSPC, True, True), (errno.ENOSPC, False, False), (errno.EIO, True, False)],
)
def test_d32_reserved_space_is_released_only_to_save_the_last_copy_of_a_log_file_on_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, is_last_copy: bool, retries: bool
) -> None:
    volume, log, segment = Mock(ballast_bytes=lambda: 100), Mock(moved_directories=dict), tmp_path / "segment"
    monkeypatch.setattr(file_saver, "volumes_of", lambda _config: [volume])
    log.dispensable_files.return_value = set() if is_last_copy else {segment}
    log.save_missing_files.side_effect = [OSError(code, "injected"), None]
    saver = file_saver.FileSaver(parse_arguments(["--data-dir", str(tmp_path)], {}), log, Mock())
    saver._record([segment])
    with nullcontext() if retries else pytest.raises(OSError, match="injected"):
        saver._save_log(5)
    assert volume.release.mock_calls == ([call(100)] if retries else [])
    assert log.save_missing_files.mock_calls == [call(5)] * (2 if retries else 1)
