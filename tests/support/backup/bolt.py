"""Writes Bolt files with arbitrary buckets."""

from pathlib import Path

from raftkv_node._engine import BoltWriter


def encode(writer: BoltWriter, buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> tuple[bytes, int]:
    """Returns all bytes that the writer produces for the buckets, and the file size that it reports."""
    pages = []
    for name, items in buckets.items():
        writer.begin(name)
        pages += [writer.add(items[at : at + 100]) for at in range(0, len(items), 100)]
    first, last, size = writer.finish()
    return b"".join((first, *pages, last)), size


def write_bolt(path: Path, buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> int:
    """Writes the buckets to a file, and returns the size that the writer reports."""
    data, size = encode(BoltWriter(), buckets)
    path.write_bytes(data)
    return size
