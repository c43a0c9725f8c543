"""The copy of a deleted file keeps everything that is readable."""

import random
from pathlib import Path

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
