"""Outdated copies of a data directory, and an assertion for the decision table's refusals."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_ABSENT, EXIT_CORRUPT, EXIT_MISMATCH, EXIT_PROVEN_LOST, Refusal, Refused
from raftkv_node.adr.files import Files
from raftkv_node.adr.manifest import State, read_manifest
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.ring_log import RingLog

from tests.support.adr.harness import Member, contents

EXITS = {
    Refusal.ABSENT: EXIT_ABSENT,
    Refusal.PROVEN_LOST: EXIT_PROVEN_LOST,
    Refusal.CORRUPT: EXIT_CORRUPT,
    Refusal.MISMATCH: EXIT_MISMATCH,
}


def assert_refused(member: Member, row: int, kind: Refusal, says: str = "", options: LogOptions | None = None) -> str:
    """Asserts that the given row rejects the start with a one-line error and changes no file."""
    before = contents(member.folder)
    with pytest.raises(Refused) as caught:
        member.open() if options is None else RingLog.open(options)
    error = caught.value
    assert (error.row, error.kind) == (row, kind), str(error)
    assert error.exit_code == EXITS[kind]
    assert says in str(error)
    assert "\n" not in str(error)
    assert contents(member.folder) == before, "a refusal changes nothing"
    return str(error)


@contextmanager
def old_disk(member: Member) -> Iterator[None]:
    """Rolls the data directory back on exit, like a restored volume. The log buffer keeps the changes."""
    copy = member.folder / "copy"
    shutil.copytree(member.data, copy)
    yield
    shutil.rmtree(member.data)
    copy.rename(member.data)


class CopyAtPrepared(Files):
    """Copies the data directory when the manifest becomes `prepared`."""

    def __init__(self, data: Path, copy: Path) -> None:
        self.data, self.copy = data, copy

    def sync_folder(self, path: Path) -> None:
        super().sync_folder(path)
        manifest = read_manifest(self.data)
        if manifest is not None and manifest.state == State.PREPARED and not self.copy.exists():
            shutil.copytree(self.data, self.copy)
