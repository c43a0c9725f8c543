"""Ring files and manifests with a valid checksum but invalid contents are rejected with a clear error.

Each was found by the fuzz target `ring_file` (tests/faults/fuzz/ring_file.py).
"""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import Any

import pytest
from raftkv_node._engine import RingImage, crc32c
from raftkv_node.adr import commands, ring_file
from raftkv_node.adr.errors import EXIT_CORRUPT, LogError, Refusal, Refused, Unusable
from raftkv_node.adr.manifest import ManifestInvalid, State, read_manifest
from raftkv_node.adr.records import MARK_USER, entry, hard_state, mark
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, HEADER_PAGE_BYTES, decode_header

from tests.support.adr.harness import KIB, SMALL_RING_BYTES, Member, contents, entries

LARGE = 1 << 29


def write_and_crash(member: Member) -> None:
    """Leaves a crashed log whose undrained records wrap around the end of the ring."""
    log, _ = member.open()
    log.append([hard_state(1, 1, 0), *entries(1, 1, 20, b"x" * 500)])
    log.drain()  # type: ignore[attr-defined]
    log.append(entries(1, 21, 10, b"x" * 500))
    log.close(clean=False)


def rewrite_headers(member: Member, **changes: Any) -> None:
    ring = member.rings()[0]
    with ring.path.open("r+b") as file:
        for copy in (0, 1):
            file.seek(copy * HEADER_PAGE_BYTES)
            file.write(dataclasses.replace(ring.header, **{"sequence": copy, **changes}).encode())


@pytest.fixture
def bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Asserts that no loaded ring image is larger than its file."""

    class Bounded:
        @staticmethod
        def load(path: Path, data_bytes: int) -> RingImage:
            assert data_bytes <= path.stat().st_size
            return RingImage.load(path, data_bytes)

    monkeypatch.setattr(ring_file, "RingImage", Bounded)


@pytest.mark.usefixtures("bounded")
@pytest.mark.parametrize("state", [State.DIRTY, State.PREPARED])
@pytest.mark.parametrize("more_bytes", [-64, 64, LARGE])
def test_d7_log_buffer_is_rejected_as_corrupt_if_its_header_and_the_manifest_record_different_sizes(
    member: Member, more_bytes: int, state: State
) -> None:
    """A wrong size shifts the position of every record.

    Regression: acknowledged records were silently dropped, and 512 MiB were read for a file of 24 KiB.
    """
    write_and_crash(member)
    member.rewrite_manifest(state=state)
    rewrite_headers(member, size_bytes=SMALL_RING_BYTES + more_bytes, reclaimed_lsn=0)
    before, output_lines = contents(member.folder), list[str]()
    with pytest.raises(Refused, match="the manifest records 24576") as found:
        member.open()
    assert found.value.kind == Refusal.CORRUPT
    assert commands.inspect(member.data, member.pmem, output_lines.append) == 0
    assert "the manifest records 24576" in "\n".join(output_lines)
    assert contents(member.folder) == before


def test_d7_drain_command_reports_an_oversized_ring_file_as_corrupt(member: Member) -> None:
    write_and_crash(member)
    with member.rings()[0].path.open("ab") as file:
        file.write(bytes(64))
    output_lines: list[str] = []
    assert commands.drain(member.data, member.pmem, output_lines.append, environment=member.machine) == EXIT_CORRUPT
    assert "the file has 24640 of 24576 bytes" in output_lines[0]


@pytest.mark.parametrize(
    "changes",
    [{"sequence": (1 << 64) - 2}, {"generation": 1 << 62}, {"start_lsn": 1 << 63}, {"reclaimed_lsn": (1 << 64) - 64}],
)
def test_d7_header_with_an_out_of_range_field_is_invalid(member: Member, changes: dict[str, int]) -> None:
    """Regression: the next sequence number overflowed, and `adr drain` exited with a traceback."""
    write_and_crash(member)
    header = member.rings()[0].header
    assert decode_header(header.encode()) == header
    assert decode_header(dataclasses.replace(header, **changes).encode()) is None
    rewrite_headers(member, **changes)
    with pytest.raises(LogError):
        member.open()


def test_d5_log_buffer_without_an_initial_raft_hard_state_is_rejected_as_corrupt(member: Member) -> None:
    """Regression: the records were copied to a segment that the next start rejected."""
    log, _ = member.open()
    log.append([hard_state(1, 1, 0), *entries(1, 1, 3)])
    log.close(clean=False)
    path, manifest = member.rings()[0].path, member.manifest()
    at = DATA_OFFSET_BYTES
    first = bytearray(path.read_bytes()[at : at + 64])
    first[9] = 1  # an entry where the hard state was
    first[48:56] = (1).to_bytes(8, "little")
    first[:4] = crc32c(bytes(first[4:]), manifest.seed).to_bytes(4, "little")
    with path.open("r+b") as file:
        file.seek(at)
        file.write(first)
    before = contents(member.folder)
    with pytest.raises(Refused, match="lacks its hard state") as found:
        member.open()
    assert found.value.kind == Refusal.CORRUPT and contents(member.folder) == before


@pytest.mark.parametrize(
    "changes",
    [
        {"drained_lsn": -64},
        {"drained_lsn": 32},
        {"drained_lsn": 1 << 62},
        {"drained_lsn": "0"},
        {"generation": -1},
        {"generation": 1 << 64},
        {"ring_size_bytes": 1 << 40},
        {"number": -1},
        {"cluster_id": "no number"},
        {"disk_uuid": "xy"},
        {"adr_path": 7},
        {"unsafe_shutdowns": "many"},
    ],
)
def test_manifest_with_an_invalid_value_is_corrupt(member: Member, changes: dict[str, Any]) -> None:
    write_and_crash(member)
    assert read_manifest(member.data) is not None
    member.rewrite_manifest(**changes)
    with pytest.raises(ManifestInvalid):
        read_manifest(member.data)
    with pytest.raises(Refused) as found:
        member.open()
    assert (found.value.kind, found.value.row) == (Refusal.CORRUPT, 2)


def test_restart_with_too_small_a_log_buffer_fails_without_changing_any_file(member: Member) -> None:
    """Regression: the buffer was found to be full only after the manifest had marked it as in use."""
    log, _ = member.open()
    log.append([mark(MARK_USER + n, 1, 0, b"m" * 900) for n in range(3)])
    log.append([hard_state(1, 1, 0), entry(1, 1, 0, b"one")])
    log.close(clean=False)
    before = contents(member.folder)
    with pytest.raises(Unusable, match="too small"):
        member.open(adr_size_bytes=DATA_OFFSET_BYTES + 2 * KIB)
    assert contents(member.folder) == before
    log, recovered = member.open(adr_size_bytes=DATA_OFFSET_BYTES + 8 * KIB)
    assert len(recovered.marks) == 3 and recovered.last_index == 1
    log.close()
