"""A backend built from a backup's records has the same contents as the original."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from raftkv_node.backup import builder as builders
from raftkv_node.backup.builder import BackendBuilder
from raftkv_node.store.encoding import record, record_id
from raftkv_node.store.errors import StoreCorrupt
from raftkv_node.store.store import Store

from tests.support.backup.records import LEASE, Content, content, example


def build(folder: Path, held: Content, step: int = 7, index: int = 1) -> bytes:
    made = BackendBuilder(folder)
    for at in range(0, len(held.stored), step):
        made.add(held.stored[at : at + step])
    made.finish(
        revision=held.revision,
        compact_revision=held.compact_revision,
        leases=held.leases(),
        accounts=held.accounts(),
        index=index,
        term=1,
    )
    return made.digest


def test_built_backend_has_the_contents_of_the_backup(tmp_path: Path) -> None:
    held = example(tmp_path / "source")
    build(tmp_path / "built", held)
    store = Store.open(tmp_path / "built", start_thread=False)
    try:
        assert (store.applied_index, store.applied_term) == (1, 1)
        assert store.accounts.enabled
        assert store.leases.keys(LEASE) == [b"leased"]
        assert content(store) == held
    finally:
        store.close(commit=False)


def test_digest_depends_on_contents_and_not_on_batch_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    held = example(tmp_path / "source")
    digest = build(tmp_path / "built", held)
    monkeypatch.setattr(builders, "BUFFER_BYTES", 500)
    assert build(tmp_path / "again", held, step=1) == digest
    held.known[b"s"] = held.known[b"s"][:-1] + b"\x63"
    assert build(tmp_path / "other", held) != digest


@pytest.mark.parametrize("numbers", [(3, 2), (2, 2)])
def test_records_out_of_order_are_refused(tmp_path: Path, numbers: tuple[int, ...]) -> None:
    made = BackendBuilder(tmp_path / "built")
    made.add((record_id(one), record(b"k", one, one, 1, value=b"", lease=0)) for one in numbers)
    with pytest.raises(StoreCorrupt, match="out of order"):
        made.finish(revision=9, compact_revision=-1, leases=(), accounts={}, index=1, term=1)
    made.close()


def test_record_above_the_revision_of_the_backup_is_refused(tmp_path: Path) -> None:
    made = BackendBuilder(tmp_path / "built")
    made.add([(record_id(5), record(b"k", 5, 5, 1, value=b"", lease=0))])
    with pytest.raises(StoreCorrupt, match="revision 5 is higher than the backup's current revision, 4"):
        made.finish(revision=4, compact_revision=-1, leases=(), accounts={}, index=1, term=1)
    made.close()


FILL = """
import sys
from pathlib import Path
from raftkv_node.backup.builder import BackendBuilder
from raftkv_node.store.encoding import record, record_id
made = BackendBuilder(Path(sys.argv[1]))
made.add((record_id(n), record(b"k%d" % n, n, n, 1, value=bytes(1 << 20), lease=0)) for n in range(2, 260))
made.finish(revision=300, compact_revision=-1, leases=(), accounts={}, index=1, term=1)
print(Path("/proc/self/status").read_text())
"""


@pytest.mark.slow
def test_memory_does_not_grow_with_the_backup(tmp_path: Path) -> None:
    """Building from 256 MiB of values must use less than 200 MiB of memory."""
    command = [sys.executable, "-c", FILL, str(tmp_path / "built")]
    filled = subprocess.run(command, capture_output=True, timeout=60, check=True)
    highest = re.search(rb"VmHWM:\s+(\d+) kB", filled.stdout)
    assert highest is not None, filled.stderr
    assert int(highest[1]) < 200 << 10
