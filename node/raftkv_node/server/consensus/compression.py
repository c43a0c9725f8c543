"""Compresses the large writes of a proposal, so that the log and the peer links carry fewer bytes.

The member that receives a write compresses it once. Each request is compressed separately. If requests shared a
dictionary, the size of an entry, which the metrics reveal, would show whether one user had guessed another's value.
docs/decisions/0013-compression.md has the measurements.
"""

from __future__ import annotations

from typing import Final

from raftkv_node._engine import lz4_compress
from raftkv_node.store import commands
from raftkv_node.store.apply.prefetch import is_plain_request

MIN_REQUEST_BYTES: Final = 4 << 10
"""Smaller requests are not compressed. They have too few repetitions to repay the CPU time."""
MAX_SKIPPED_REQUESTS: Final = 64
"""The maximum number of large requests that are skipped after one that did not compress."""


class Compressor:
    """Encodes batches with compression, and backs off while values do not compress, as encrypted ones never do."""

    def __init__(self) -> None:
        self._failures = 0
        """The number of consecutive attempts that saved too little."""
        self._to_skip = 0

    def encode_batch(self, origin: int, first_seq: int, kinds: bytes, payloads: list[bytes]) -> bytes:
        """Encodes a batch like `commands.encode_batch`."""
        compressed: dict[int, bytes] | None = None
        for at, payload in enumerate(payloads):
            if len(payload) >= MIN_REQUEST_BYTES and (smaller := self._compress(kinds[at], payload)) is not None:
                if compressed is None:
                    compressed = {}
                compressed[at] = smaller
        if compressed is None:
            return commands.encode_batch(origin, first_seq, kinds, payloads)
        return commands.encode_compressed_batch(origin, first_seq, kinds, payloads, compressed)

    def _compress(self, kind: int, payload: bytes) -> bytes | None:
        """Returns the compressed request if that saves at least a quarter of its size."""
        # `is_plain` relies on this check, so that members need not decompress an entry to plan its prefetch.
        if len(payload) > commands.MAX_COMPRESSED_REQUEST_BYTES or not is_plain_request(kind, payload):
            return None
        if self._to_skip:
            self._to_skip -= 1
            return None
        smaller = lz4_compress(payload)
        if 4 * len(smaller) <= 3 * len(payload):
            self._failures = 0
            return smaller
        self._to_skip = min(self._failures, MAX_SKIPPED_REQUESTS)
        self._failures += 1
        return None
