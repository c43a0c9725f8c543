"""An archive's storage, which encrypts and compresses files as they are written and detects both when reading.

Only snapshots are compressed. A segment's stored size therefore bounds the memory that a restore needs for it. Names
and the JSON documents are never encrypted, so listing and retention need no key.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from io import BufferedReader, BytesIO
from typing import BinaryIO

from raftkv_node.backup.keys import KeyFile
from raftkv_node.backup.packing import BLOCK_BYTES, BlockReader, Undecodable, decrypt, pack, read_blocks, unpack
from raftkv_node.backup.storage.storage import Storage, Stored
from raftkv_node.util.threads import daemon

from .segments import Damaged


class PackedStorage(Storage):
    """Wraps the storage of an archive. Reading raises `WrongKey`, or `Damaged` if a file cannot be decoded."""

    def __init__(self, inner: Storage, keys: KeyFile | None = None, compress: bool = False) -> None:
        self._inner, self.keys, self.compress = inner, keys, compress
        self.place = inner.place

    def put(self, name: str, source: BinaryIO, expected_bytes: int = 0) -> None:
        keys, compress = None if name.endswith(".json") else self.keys, self.compress and name.endswith(".snapshot")
        if keys is None and not compress:
            self._inner.put(name, source, expected_bytes)
            return
        with _piped(lambda pipe: pack(read_blocks(source), pipe.write, keys, compress)) as blocks:
            self._inner.put(name, BufferedReader(BlockReader(blocks), BLOCK_BYTES), expected_bytes)

    def get(self, name: str, target: BinaryIO) -> None:
        with _as_damage(), _piped(lambda pipe: self._inner.get(name, pipe)) as blocks:
            unpack(f"{self.place}/{name}", blocks, target.write, self.keys)

    def get_bytes(self, name: str) -> bytes:
        target = BytesIO()
        with _as_damage():
            decrypt(f"{self.place}/{name}", [self._inner.get_bytes(name)], target.write, self.keys)
        return target.getvalue()

    def find(self, name: str) -> Stored | None:
        return self._inner.find(name)

    def list(self, prefix: str = "") -> Iterator[Stored]:
        return self._inner.list(prefix)

    def children(self) -> Iterator[Stored]:
        return self._inner.children()

    def delete(self, name: str) -> None:
        self._inner.delete(name)

    def clear(self, older_than_seconds: float) -> None:
        self._inner.clear(older_than_seconds)


@contextmanager
def _as_damage() -> Iterator[None]:
    try:
        yield
    except Undecodable as error:
        raise Damaged(str(error)) from error


@contextmanager
def _piped(produce: Callable[[BinaryIO], None]) -> Iterator[Iterator[bytes]]:
    """Runs `produce` on a thread, and yields the blocks that it writes. Its error takes the place of their end.

    If the consumer stops early, the producer's next write fails.
    """
    read_end, write_end = os.pipe()
    with suppress(OSError):  # The kernel limits each user's pipes. The default size is only slower.
        fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, BLOCK_BYTES)
    outcome = Future[None]()

    def run() -> None:
        try:
            with os.fdopen(write_end, "wb", BLOCK_BYTES) as pipe:
                produce(pipe)
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    def blocks(pipe: BinaryIO) -> Iterator[bytes]:
        while len(block := pipe.read(BLOCK_BYTES)) == BLOCK_BYTES:
            yield block
        outcome.result()
        yield block

    with os.fdopen(read_end, "rb") as pipe:
        daemon("archive-pipe", run).start()
        yield blocks(pipe)
