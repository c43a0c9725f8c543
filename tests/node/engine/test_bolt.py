"""Bolt files: round trips of items of all sizes, and detection of damage."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from raftkv_node._engine import BoltError, BoltReader, BoltWriter

from tests.support.backup.bolt import encode, write_bolt

Items = list[tuple[bytes, bytes]]
PAGE_BYTES = 4096


def read(reader: BoltReader, bucket: bytes, limit_bytes: int = 10_000) -> Items:
    found: Items = []
    while batch := reader.read(bucket, found[-1][0] + b"\0" if found else b"", limit_bytes):
        found += batch
    return found


def shapes(rng: random.Random) -> dict[bytes, Items]:
    """Returns buckets with many small items, multi-page values, very long keys, one item and no items."""

    def items(count: int, key_bytes: int, value_bytes: int) -> Items:
        keys = {rng.randbytes(rng.randint(1, key_bytes)) for _ in range(count)}
        return [(key, rng.randbytes(rng.randint(0, value_bytes))) for key in sorted(keys)]

    return {
        b"small": items(5000, 20, 30),
        b"large values": items(60, 20, 20_000),
        b"long keys": items(120, 20_000, 10),
        b"one": [(b"k", b"")],
        b"none": [],
    }


@pytest.mark.parametrize("seed", range(4))
def test_buckets_round_trip(tmp_path: Path, seed: int) -> None:
    buckets = shapes(random.Random(seed))
    size = write_bolt(tmp_path / "file", buckets)
    assert size == (tmp_path / "file").stat().st_size
    assert size < 2 * sum(16 + len(key) + len(value) for items in buckets.values() for key, value in items)
    reader = BoltReader(tmp_path / "file")
    assert reader.used_bytes == size
    assert reader.buckets() == sorted(buckets)
    for name, items in buckets.items():
        assert read(reader, name) == items
        for at in range(0, len(items), 37):
            assert reader.read(name, items[at][0], 1) == [items[at]]
            assert reader.read(name, items[at][0] + b"\0", 1) == items[at + 1 : at + 2]
    assert reader.read(b"other", b"", 1) == []


def test_writer_dry_run_returns_the_same_header_pages_and_file_size_as_a_real_write() -> None:
    buckets = shapes(random.Random(5))
    whole, size = encode(BoltWriter(), buckets)
    assert encode(BoltWriter(counts_only=True), buckets) == (whole[: 3 * PAGE_BYTES], size)


def test_writer_rejects_unsorted_duplicate_empty_or_oversized_keys() -> None:
    writer = BoltWriter()
    with pytest.raises(ValueError, match="begin a bucket"):
        writer.add([(b"a", b"")])
    writer.begin(b"one")
    for items in ([(b"b", b""), (b"a", b"")], [(b"b", b"")], [(b"", b"")], [(bytes(32769), b"")]):
        with pytest.raises(ValueError):
            writer.add(items)
    with pytest.raises(ValueError, match="must be unique"):
        writer.begin(b"")
    writer.finish()
    with pytest.raises(RuntimeError):
        writer.finish()


def test_writer_rejects_a_value_that_is_too_large_to_read_back() -> None:
    writer = BoltWriter()
    writer.begin(b"one")
    with pytest.raises(ValueError, match="too long"):
        writer.add([(b"a", bytes(1 << 30))])  # never read, so the zeros take no memory


@pytest.mark.slow
def test_damaged_file_raises_bolt_error_and_never_crashes(tmp_path: Path) -> None:
    path, rng = tmp_path / "file", random.Random(1)
    size = write_bolt(path, {b"a": [(b"%04d" % n, bytes(50)) for n in range(2000)], b"b": [(b"k", bytes(9000))]})
    whole = path.read_bytes()
    kinds = set()
    for _ in range(400):
        data = bytearray(whole)
        for _ in range(rng.randint(1, 3)):
            # Damage the page headers and element tables, because the reader navigates by them.
            data[rng.randrange(size // PAGE_BYTES) * PAGE_BYTES + rng.randrange(100)] = rng.randrange(256)
        path.write_bytes(data)
        try:
            reader = BoltReader(path)
            for name in reader.buckets():
                found = read(reader, name)
                assert found == sorted(found)
        except BoltError as error:
            kinds.add(error.args[0])
    assert "damaged" in kinds


@pytest.mark.parametrize(
    ("change", "kind"),
    [
        (lambda data: data[:-PAGE_BYTES], "truncated"),
        (lambda data: data[:50], "truncated"),
        (lambda data: b"", "truncated"),
        (lambda data: b"something else" * 1000, "foreign"),
        (lambda data: data.replace(b"\x02\0\0\0\0\x10\0\0", b"\x03\0\0\0\0\x10\0\0"), "newer"),
        (lambda data: data.replace(b"\0\x10\0\0\0\0\0\0", b"\0\x20\0\0\0\0\0\0"), "damaged"),
    ],
)
def test_bad_file_is_classified_as_truncated_damaged_a_newer_version_or_not_a_bolt_file(
    tmp_path: Path, change: object, kind: str
) -> None:
    write_bolt(tmp_path / "whole", {b"a": [(b"k", b"v")]})
    assert callable(change)
    (tmp_path / "file").write_bytes(change((tmp_path / "whole").read_bytes()))
    with pytest.raises(BoltError) as found:
        BoltReader(tmp_path / "file")
    assert found.value.args[0] == kind, found.value
