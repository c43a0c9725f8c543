"""Compression of large requests in log entries."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node._engine import lz4_compress
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.compression import MAX_SKIPPED_REQUESTS, MIN_REQUEST_BYTES, Compressor
from raftkv_node.server.consensus.writes import WriteLimits, Writes
from raftkv_node.server.member.proposer import Proposer
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.store import commands
from raftkv_node.store.apply.prefetch import is_plain
from raftkv_node.store.errors import CommandError

TEXT = b"image: registry.example/api\n" * 400
NOISE = random.Random(1).randbytes(len(TEXT))


def put(value: bytes, **flags: bool) -> tuple[int, bytes]:
    return commands.PUT, rpc_pb2.PutRequest(key=b"k", value=value, **flags).SerializeToString()


def compare_and_put(value: bytes) -> tuple[int, bytes]:
    compare = rpc_pb2.Compare(key=b"k", target=rpc_pb2.Compare.MOD, mod_revision=5)
    success = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", value=value))
    failure = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k"))
    return commands.TXN, rpc_pb2.TxnRequest(compare=[compare], success=[success], failure=[failure]).SerializeToString()


def encode(*requests: tuple[int, bytes], compressor: Compressor | None = None) -> bytes:
    kinds, payloads = bytes(kind for kind, _ in requests), [payload for _, payload in requests]
    return (compressor or Compressor()).encode_batch(7, 100, kinds, payloads)


def uncompressed(*requests: tuple[int, bytes]) -> bytes:
    return commands.encode_batch(7, 100, [kind for kind, _ in requests], [payload for _, payload in requests])


REQUESTS = [
    *(make(value) for make in (put, compare_and_put) for value in (b"", TEXT, NOISE)),
    put(TEXT, prev_kv=True),
    (commands.CALLER, b""),
    (commands.LEASE_REVOKE, b"\x08\x01"),
]


@given(st.lists(st.sampled_from(REQUESTS), max_size=6))
def test_a_compressed_entry_decodes_to_its_original_requests_and_metadata(requests: list[tuple[int, bytes]]) -> None:
    data, original = encode(*requests), uncompressed(*requests)
    batch = commands.decode_batch(data)
    assert list(zip(batch.kinds, batch.payloads, strict=True)) == requests
    assert commands.origin_of(data) == (batch.origin, batch.first_seq) == (7, 100)
    kept = zip(commands.decode_batch(data, skip_compressed=True).payloads, requests, strict=True)
    assert all(payload == original for payload, (kind, original) in kept if kind == commands.LEASE_REVOKE)
    assert is_plain(data) == is_plain(original)
    assert commands.contains_kind(data, commands.LEASE_REVOKE) == (commands.LEASE_REVOKE in batch.kinds)


@pytest.mark.parametrize("request_", [put(TEXT), compare_and_put(TEXT)], ids=["put", "compare-and-put"])
def test_a_write_with_a_large_text_value_is_compressed(request_: tuple[int, bytes]) -> None:
    assert len(encode(request_)) < len(TEXT) // 10


@pytest.mark.parametrize(
    "value",
    [TEXT[: MIN_REQUEST_BYTES - 16], NOISE, bytes(commands.MAX_COMPRESSED_REQUEST_BYTES)],
    ids=["small", "encrypted", "huge"],
)
def test_values_that_are_too_small_too_large_or_incompressible_are_stored_uncompressed(value: bytes) -> None:
    assert encode(put(value)) == uncompressed(put(value))


def test_requests_are_compressed_separately_so_that_the_entry_size_does_not_leak_shared_content() -> None:
    secret, guess = TEXT + NOISE[:500], TEXT + NOISE[500:1000]
    alone = len(encode(put(secret))) - len(encode())
    assert len(encode(put(guess), put(secret))) - len(encode(put(guess))) == alone
    assert len(encode(put(secret), put(secret))) - len(encode(put(secret))) == alone


def test_compression_is_skipped_for_a_limited_number_of_requests_after_many_incompressible_values() -> None:
    compressor = Compressor()
    for _ in range(3000):
        encode(put(NOISE), compressor=compressor)
    versions = [encode(put(TEXT), compressor=compressor)[0] for _ in range(2 * MAX_SKIPPED_REQUESTS)]
    skipped = versions.index(commands.COMPRESSED_VERSION)
    assert 0 < skipped <= MAX_SKIPPED_REQUESTS
    assert set(versions[skipped:]) == {commands.COMPRESSED_VERSION}


def test_encrypted_values_alternating_with_text_do_not_suspend_compression() -> None:
    assert len(encode(*[put(NOISE), put(TEXT)] * 10)) < 11 * len(NOISE)


GOOD = lz4_compress(TEXT)


@pytest.mark.parametrize(
    "stored",
    [
        b"",
        GOOD[:-1],
        (len(TEXT) + 1).to_bytes(4, "little") + GOOD[4:],
        (len(TEXT) - 1).to_bytes(4, "little") + GOOD[4:],
        lz4_compress(bytes(commands.MAX_COMPRESSED_REQUEST_BYTES + 1)),
    ],
    ids=["empty", "truncated", "shorter than announced", "longer than announced", "above the limit"],
)
def test_an_invalid_compressed_request_is_an_error(stored: bytes) -> None:
    with pytest.raises(CommandError, match="invalid compressed request"):
        commands.decode_batch(commands.encode_compressed_batch(7, 100, b"\x01", [TEXT], {0: stored}))


def test_the_documented_format_of_a_compressed_entry_is_decoded() -> None:
    block = b"\x1fa\x01\x00\x00" + b"\x50bbbbb"  # One literal, a match of 19 bytes, and five more literals.
    data = b"\x02" + bytes(16) + b"\0\0\0\x01" + b"\x01" + b"\x80\0\0\x0f" + b"\x19\0\0\0" + block
    assert commands.decode_batch(data).payloads == [b"a" * 20 + b"b" * 5]


@pytest.mark.interpreted("replaces the Raft core")
def test_a_forwarded_proposal_is_compressed() -> None:
    forwarded: list[bytes] = []
    raft = SimpleNamespace(leader_id=2, transferee=0, is_leader=False, term=1)
    raft.forward = lambda data, _context: forwarded.append(data)
    replica: Any = SimpleNamespace(raft=raft, full=False, log=SimpleNamespace(pressure=lambda: 0.0))
    unused: Any = None
    writes = Writes(1, WriteLimits(), 5.0)
    writes.accept(commands.PUT, [1], [put(TEXT)[1]], 0.0)
    proposer = Proposer(1, replica, writes, unused, unused, Metrics(), lambda: 0.0)
    proposer.is_held = False
    proposer.propose(0.0)
    assert [data[0] for data in forwarded] == [commands.COMPRESSED_VERSION]
