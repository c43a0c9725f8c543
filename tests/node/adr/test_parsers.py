"""Given arbitrary bytes, every parser rejects them or stops. No parser crashes or returns a wrong record."""

from __future__ import annotations

import contextlib
import json
import shutil
import tempfile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node._engine import LogCorrupt, LogIndex, RingImage, log_encode, log_extract, log_scan
from raftkv_node.adr import commands
from raftkv_node.adr.errors import LogError
from raftkv_node.adr.files import decode_document, encode_document
from raftkv_node.adr.manifest import ManifestInvalid, read_manifest
from raftkv_node.adr.records import configuration, entry, hard_state, mark
from raftkv_node.adr.ring_file import decode_header as decode_ring_header
from raftkv_node.adr.segments import decode_header as decode_segment_header

from tests.support.adr.crash import laboratory
from tests.support.adr.harness import Machine, Member, append_durably, entries

pytestmark = pytest.mark.slow

words = st.integers(0, 2**64 - 1)


@given(st.binary(max_size=2048), words, words, st.integers(0, 2**32 - 1))
def test_record_scanner_handles_arbitrary_bytes(data: bytes, lsn: int, generation: int, seed: int) -> None:
    end, count, _, _ = log_scan(data, lsn, generation, seed)
    assert end >= lsn
    assert count == 0 or end > lsn
    for call in (
        lambda: LogIndex().absorb(data, lsn, generation, seed),
        lambda: log_extract(data, lsn, generation, seed, [lsn, lsn ^ 64]),
    ):
        try:
            call()
        except LogCorrupt:
            pass
        else:
            assert not data or count


@given(st.binary(max_size=4096), st.integers(0, 2**40).map(lambda n: n * 64), words)
def test_log_buffer_scanner_finds_no_records_in_arbitrary_bytes(data: bytes, lsn: int, generation: int) -> None:
    with tempfile.NamedTemporaryFile() as file:
        file.write(bytes(8192) + data)
        file.flush()
        image = RingImage.load(file.name, 2048)
    end, count, _, _ = image.scan(lsn, generation, 0)
    assert (end, count) == (lsn, 0)
    assert not image.holds_any(generation, 0)


@given(st.binary(max_size=1024))
def test_header_decoders_reject_arbitrary_bytes(data: bytes) -> None:
    for padded in (data, data.ljust(1024, b"\0"), b"RAFTKVRB" + data, b"RAFTKVSG" + data.ljust(512, b"\0")):
        assert decode_ring_header(padded) is None
        assert decode_segment_header(padded) is None


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


@given(st.binary(max_size=512) | st.dictionaries(st.text(), json_values).map(encode_document))
def test_manifest_reader_rejects_arbitrary_content(data: bytes) -> None:
    folder = laboratory()
    try:
        (folder / "manifest.json").write_bytes(data)
        with contextlib.suppress(ManifestInvalid):
            assert read_manifest(folder) is None
    finally:
        shutil.rmtree(folder)


@settings(max_examples=30)
@given(st.dictionaries(st.text(), json_values))
def test_json_document_encoding_round_trips(document: dict[str, object]) -> None:
    assert decode_document(encode_document(document)) == json.loads(json.dumps(document))


payloads = st.binary(max_size=300)
indexes = st.integers(1, 2**63)


@given(st.lists(st.tuples(words, st.integers(0, 255), payloads), max_size=8), words.map(lambda n: n % 2**40 * 64))
def test_record_encoding_round_trips(items: list[tuple[int, int, bytes]], lsn: int) -> None:
    batch = [entry(term, number, kind, payload) for number, (term, kind, payload) in enumerate(items, 1)]
    batch += [configuration(1, 2, b"c"), hard_state(7, 8, 9), mark(20, 1, 2, b"m")]
    index = LogIndex()
    data = log_encode(batch, lsn, lsn, 3, 4, index)
    again = LogIndex()
    again.absorb(data, lsn, 3, 4)
    assert again.hard_state == (7, 8, 9)
    assert again.configuration == (1, 2, b"c")
    places = again.locate(1, len(items) + 1, 1 << 20)
    assert [(t, k, p) for t, _, k, p in log_extract(data, lsn, 3, 4, [at for _, at, _ in places])] == items


@settings(max_examples=60)
@given(st.data())
def test_log_with_a_damaged_file_recovers_valid_entries_or_fails_cleanly(data: st.DataObject) -> None:
    """After a file is changed, truncated or extended, opening raises `LogError` or returns only written entries."""
    folder = laboratory()
    try:
        member = Member(folder, Machine(), ring=data.draw(st.booleans())).make()
        log, _ = member.open(segment_size_bytes=600)
        for first in range(1, 10, 3):
            append_durably(log, entries(1, first, 3))
        log.close(clean=data.draw(st.booleans()))
        files = [path for path in sorted(folder.rglob("*")) if path.is_file()]
        path = data.draw(st.sampled_from(files))
        content = bytearray(path.read_bytes())
        at = data.draw(st.integers(0, len(content) - 1))
        how = data.draw(st.sampled_from(["flip", "cut", "fill", "append"]))
        if how == "flip":
            content[at] ^= 1 << data.draw(st.integers(0, 7))
        elif how == "cut":
            del content[at:]
        elif how == "fill":
            content[at : at + 600] = data.draw(st.binary(min_size=600, max_size=600))
        else:
            content += data.draw(st.binary(max_size=200))
        path.write_bytes(content)
        said: list[str] = []
        commands.inspect(member.data, member.pmem, said.append)
        commands.verify(member.data, member.pmem, said.append, environment=member.machine)
        assert said
        try:
            log, recovered = member.open()
        except LogError as error:
            assert "\n" not in str(error)
            return
        log.close(clean=False)
        assert [item.payload for item in recovered.entries] == [
            b"value-%d" % number for number in range(1, recovered.last_index + 1)
        ]
    finally:
        shutil.rmtree(folder)
