"""Archive files: the segment format, chains of segments, and pruning."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.adr.files import read_document
from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.archiver import Plan, prune
from raftkv_node.backup.archive.catalogue import Base, Catalogue, Segment
from raftkv_node.backup.archive.packed_storage import PackedStorage
from raftkv_node.backup.archive.segments import Damaged, Entry, Newer, decode, encode
from raftkv_node.backup.keys import KeyFile, WrongKey
from raftkv_node.backup.storage.locations import open_storage
from raftkv_node.backup.storage.storage import StorageError

_ENTRIES = st.lists(
    st.tuples(st.integers(1, 1 << 63), st.integers(0, 255), st.binary(max_size=50)), min_size=1, max_size=9
)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(_ENTRIES, st.integers(1, 1 << 40), st.integers(0, 1 << 40), st.data())
def test_segment_round_trips_and_any_damage_is_detected(
    items: list[tuple[int, int, bytes]], first: int, before: int, data: st.DataObject
) -> None:
    entries = [Entry(first + number, *one) for number, one in enumerate(items)]
    encoded = encode(7, before, entries)
    assert decode("x", encoded, 7) == (before, entries)
    at = data.draw(st.integers(0, len(encoded) - 1))
    changed = encoded[:at] + bytes((encoded[at] ^ 1 << data.draw(st.integers(0, 7)),)) + encoded[at + 1 :]
    for broken in (changed, encoded[:at], encoded + b"\0"):
        with pytest.raises(Damaged):
            decode("x", broken, 7)
    with pytest.raises(Damaged, match="belongs to cluster 7, not to 8"):
        decode("x", encoded, 8)


def test_newer_segment_format_is_reported_as_written_by_a_newer_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv_node.backup.archive.segments.VERSION", 2)
    encoded = encode(7, 0, [Entry(1, 1, 0, b"")])
    monkeypatch.undo()
    with pytest.raises(Newer, match="written by a newer release") as caught:
        decode("x", encoded, 7)
    assert caught.value.exit_code == 73


def _segment(first: int, last: int, before: int = 1, term: int = 1) -> Segment:
    return Segment(first, last, before, term, last, last * 10)


def test_restorable_range_extends_across_overlapping_log_segments_and_stops_at_a_gap() -> None:
    base, later = Base(1, 10, 10, 100), Base(1, 50, 50, 500)
    segments = [_segment(5, 12), _segment(11, 20), _segment(15, 25), _segment(26, 30), _segment(40, 60)]
    found = Catalogue(7, [later, base], segments, (30, 1, 777))
    chain = found.chain(base)
    assert (chain.segments, chain.index, chain.time) == (segments[1:4], 30, 777)
    assert [(one.base, one.index) for one in found.chains()] == [(base, 30), (later, 60)]


def test_log_segments_with_the_higher_raft_term_are_chosen_when_segments_conflict() -> None:
    base = Base(1, 10, 10, 100)
    old, new = [_segment(11, 20), _segment(21, 30)], [_segment(11, 15, 1, 3), _segment(16, 18, 3, 3)]
    assert Catalogue(7, [base], [*old, *new], (0, 0, 0)).chain(base).segments == new


def test_pruning_deletes_expired_files_but_keeps_the_last_snapshot(tmp_path: Path) -> None:
    storage = open_storage(str(tmp_path))
    catalogue.claim(storage, 7)
    with pytest.raises(StorageError, match="use a separate location for each cluster"):
        catalogue.claim(storage, 8)
    now = int(time.time() * 1000)
    bases = [Base(1, index, index, now - age * 1000) for index, age in ((10, 90), (20, 60), (30, 30))]
    segments = [_segment(1, 10), _segment(11, 20), _segment(21, 30), _segment(31, 40)]
    for one in (*bases, *segments):
        storage.put_bytes(one.name, b"")
    prune(storage, Plan(keep_seconds=40))  # the state of 40 s ago requires the preceding snapshot
    left = catalogue.read(storage)
    assert (left.bases, left.segments) == (bases[1:], segments[2:])
    prune(storage, Plan(keep_seconds=0.001, keep_bases=1))
    prune(storage, Plan(keep_seconds=0.001, keep_bases=1))
    left = catalogue.read(storage)
    assert (left.bases, left.segments) == (bases[2:], segments[3:])


def test_pruning_deletes_a_disputed_marker_only_with_its_snapshot(tmp_path: Path) -> None:
    storage = open_storage(str(tmp_path))
    catalogue.claim(storage, 7)
    bases = [Base(1, index, index, index) for index in (10, 20, 30, 40)]
    for name in (*(base.name for base in bases), bases[1].disputed_name, bases[3].disputed_name):
        storage.put_bytes(name, b"")
    prune(storage, Plan(keep_bases=1))
    left = catalogue.read(storage)
    assert (left.bases, list(left.disputed)) == (bases[2:], bases[3:])


@pytest.mark.parametrize("are_disputed", [False, True])
def test_pruning_by_count_keeps_the_anchors_and_segments_that_may_be_needed(tmp_path: Path, are_disputed: bool) -> None:
    storage = open_storage(str(tmp_path))
    catalogue.claim(storage, 7)
    bases = [Base(1, index, index, int(time.time() * 1000)) for index in (10, 20, 30)]
    segments = [_segment(1, 10), _segment(11, 15, term=2)]
    names = [file.name for file in (*bases, *segments)] + [base.anchor_name for base in bases]
    for name in names + [base.disputed_name for base in bases if are_disputed]:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    for keep_bases, first in ((3, 0), (2, 1)):
        prune(storage, Plan(keep_bases=keep_bases))
        left = catalogue.read(storage)
        assert (left.bases, sorted(left.anchored), left.segments) == (bases[first:], bases[first:], segments[first:])


def test_a_claim_only_raises_the_format_of_an_archive_and_never_removes_its_encryption(tmp_path: Path) -> None:
    storage, path = open_storage(str(tmp_path)), tmp_path / catalogue.ARCHIVE
    plain, compressed = PackedStorage(storage), PackedStorage(storage, compress=True)
    encrypted = PackedStorage(storage, KeyFile("unused"))
    for writer, expected in ((plain, (1, None)), (compressed, (2, None)), (plain, (2, None)), (encrypted, (2, "age"))):
        catalogue.claim(writer, 7)
        document = read_document(path)
        assert (document["format"], document.get("encryption")) == expected
    inode = path.stat().st_ino
    catalogue.claim(encrypted, 7)
    with pytest.raises(WrongKey):
        catalogue.claim(compressed, 7)
    assert path.stat().st_ino == inode, "a locked bucket forbids overwrites"
