"""Recovery reads the log buffer and the segments in chunks, so its memory does not depend on their sizes."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from raftkv_node._engine import RingImage
from raftkv_node.adr import records, recovery, segments
from raftkv_node.adr.errors import Unusable

from tests.support.adr.harness import LOCAL_DISK, Machine, Member, append_durably

pytestmark = pytest.mark.slow

MIB = 1 << 20
RECOVER_TWICE = """
import re, sys
from pathlib import Path
from tests.support.adr.harness import LOCAL_DISK, Machine, Member

def peak_bytes():
    return int(re.search(r"VmHWM:\\s+(\\d+)", Path("/proc/self/status").read_text())[1]) << 10

has_ring, before = sys.argv[2] == "True", peak_bytes()
member = Member(Path(sys.argv[1]), Machine(), has_ring, LOCAL_DISK if has_ring else {})
for _ in range(2):  # The second start reads the segment that the first one wrote.
    log, recovered = member.open(recovered_entries_bytes=0)
    log.close(clean=False)
print(recovered.last_index, peak_bytes() - before)
"""
both_modes = pytest.mark.parametrize("has_ring", [True, False], ids=["local disk", "disk mode"])


def crashed(directory: Path, has_ring: bool, payloads: list[bytes], size_bytes: int) -> Member:
    member = Member(directory, Machine(), has_ring, LOCAL_DISK if has_ring else {}).make()
    log, _ = member.open(adr_size_bytes=size_bytes)
    for index, payload in enumerate(payloads, 1):
        append_durably(log, [records.entry(1, index, 0, payload)])
    log.close(clean=False)
    return member


@both_modes
def test_recovery_needs_much_less_memory_than_the_log_holds(tmp_path: Path, has_ring: bool) -> None:
    crashed(tmp_path, has_ring, [bytes(MIB)] * 48, 64 * MIB)
    command = [sys.executable, "-c", RECOVER_TWICE, str(tmp_path), str(has_ring)]
    last_index, used_bytes = map(int, subprocess.check_output(command, cwd=Path(__file__).parents[3]).split())
    assert last_index == 48
    assert used_bytes < 24 * MIB


@both_modes
def test_records_that_span_read_chunk_boundaries_are_recovered_intact(tmp_path: Path, has_ring: bool) -> None:
    rng, chunk_bytes = random.Random(1), segments.READ_CHUNK_BYTES
    sizes = [0, chunk_bytes - 64, 1, chunk_bytes - 63, 2 * chunk_bytes + 1, *rng.choices(range(300_000), k=20)]
    payloads = [rng.randbytes(size) for size in sizes]
    member = crashed(tmp_path, has_ring, payloads, 16 * MIB)
    for _ in range(2):
        log, recovered = member.open()
        log.close(clean=False)
        assert [entry.payload for entry in recovered.entries] == payloads


def flip_a_bit(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize(("owner", "name"), [(RingImage, "scan"), (recovery, "_replay"), (segments, "_absorb")])
def test_transient_bit_flip_fails_log_recovery_and_a_retry_recovers_every_record(
    tmp_path: Path, owner: Any, name: str
) -> None:
    payloads = [b"first" * 50_000, b"<marker>" + b"last" * 50_000]  # Python buffers smaller reads.
    has_ring = owner is not segments
    member = crashed(tmp_path, has_ring, payloads, 16 * MIB)
    (path,) = (path for path in tmp_path.rglob("*") if path.is_file() and b"<marker>" in path.read_bytes())
    offset = path.read_bytes().index(b"<marker>")
    read = getattr(owner, name)

    def misread(*arguments: Any) -> Any:
        flip_a_bit(path, offset)
        try:
            return read(*arguments)
        finally:
            flip_a_bit(path, offset)

    with patch.object(owner, name, misread), pytest.raises(Unusable, match="changed during recovery"):
        member.open()
    log, recovered = member.open()
    log.close(clean=False)
    assert [entry.payload for entry in recovered.entries] == payloads
