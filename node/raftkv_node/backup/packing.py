"""Compresses and encrypts backup files, as `zstd | age` does. A reader detects both formats from a file's first bytes.

pyrage ignores an error in its last write, and converts the other errors of its files into the `OSError` with which it
also reports damage. Its files are therefore `BlockReader` and `_Writer`, which keep the original error.
"""

from __future__ import annotations

import atexit
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from io import BufferedReader, RawIOBase
from itertools import chain, takewhile
from pathlib import Path
from threading import Event, current_thread, main_thread
from typing import Any, BinaryIO, Final

import pyrage

from raftkv_node.backup.errors import Kind, writing_to
from raftkv_node.backup.keys import KeyFile, WrongKey
from raftkv_node.backup.parsers import FLAG
from raftkv_node.backup.storage.storage import StorageError
from raftkv_node.util.scratch import scratch_directory

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

AGE_MAGIC: Final = b"age-encryption.org/"
ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
BLOCK_BYTES: Final = 1 << 20
_WRITEBACK_BLOCKS: Final = 16
_ZSTD_LEVEL: Final = 1
_EXIT_WAIT_SECONDS: Final = 5.0
_active: Final[set[_Writer]] = set()
"""The writers of the pyrage calls that are running."""
Write = Callable[[bytes], object]


class Undecodable(StorageError):
    """An encrypted or compressed file is damaged or truncated."""

    exit_code = Kind.CHANGED.value

    def __init__(self, name: str, reason: object) -> None:
        super().__init__(f"{name} is damaged or truncated ({reason})")


def read_blocks(source: BinaryIO) -> Iterator[bytes]:
    """Yields the rest of a file."""
    return iter(lambda: source.read(BLOCK_BYTES), b"")


def pack(blocks: Iterable[bytes], write: Write, keys: KeyFile | None, compress: bool) -> None:
    """Writes `blocks`, compressed if requested and then encrypted if there are keys."""
    if compress:
        blocks = _compressed(blocks)
    if keys is not None:
        # A damaged stanza looks like another key's. With a second stanza, the header's MAC reveals the damage.
        recipients = keys.recipients() * 2
        _run_age(pyrage.encrypt_io, blocks, write, recipients, lambda error: StorageError(f"cannot encrypt: {error}"))
        return
    for block in blocks:
        write(block)


@contextmanager
def packing_meanwhile(
    source: Path, target: Path, keys: KeyFile | None, compress: bool, is_kept: bool
) -> Iterator[None]:
    """Packs a file on another thread while the block checks it. If the block raises, `target` must be discarded.

    If `is_kept` is set, the disk receives `target` meanwhile, which leaves little for the caller's sync.
    """
    canceled = Event()

    def blocks(plain: BinaryIO, packed: BinaryIO) -> Iterator[bytes]:
        for number, block in enumerate(takewhile(lambda _: not canceled.is_set(), read_blocks(plain)), 1):
            yield block
            if is_kept and number % _WRITEBACK_BLOCKS == 0:
                os.posix_fadvise(packed.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # starts the writeback

    def run() -> None:
        target.touch(0o600)
        with source.open("rb") as plain, writing_to(target), target.open("wb", BLOCK_BYTES) as packed:
            pack(blocks(plain, packed), packed.write, keys, compress)

    with ThreadPoolExecutor(1, "pack") as thread:
        try:
            done = thread.submit(run)
            yield
            done.result()
        finally:
            canceled.set()


def unpack(name: str, blocks: Iterable[bytes], write: Write, keys: KeyFile | None) -> None:
    """Writes the original content of the file `name`, packed or not. Raises `WrongKey` or `Undecodable`."""
    output = _Decompressor(name, write)
    decrypt(name, blocks, output.write, keys)
    output.finish()


def decrypt(name: str, blocks: Iterable[bytes], write: Write, keys: KeyFile | None) -> None:
    """Like `unpack`, but never decompresses. The first block must not end within the format's signature."""

    def explained(error: Exception) -> StorageError:
        if keys is not None and "No matching keys" in str(error):
            return WrongKey(f"{name} is encrypted with a key that is not in {keys.path}; add that key to the file")
        return Undecodable(name, error)

    rest = iter(blocks)
    first = next(rest, b"")
    if not first.startswith(AGE_MAGIC):
        for block in chain([first], rest):
            write(block)
    elif keys is None:
        raise missing_key(name)
    else:
        _run_age(pyrage.decrypt_io, chain([first], rest), write, keys.identities(), explained)


def is_encrypted(path: Path) -> bool:
    """Returns whether a file has age's format."""
    with path.open("rb") as file:
        return file.read(len(AGE_MAGIC)) == AGE_MAGIC


def missing_key(name: str) -> WrongKey:
    """Returns the error for an encrypted file or archive for which no key was given."""
    return WrongKey(f"{name} is encrypted; provide its key with {FLAG}, or with encryption.secretName on Kubernetes")


@contextmanager
def unpacked(path: Path, keys: KeyFile | None, scratch: Path | None = None) -> Iterator[Path]:
    """Yields `path` itself, or a temporary copy with the original content if the file is packed."""
    if path.is_file():
        with path.open("rb") as source:
            if source.peek().startswith((AGE_MAGIC, ZSTD_MAGIC)):
                with scratch_directory("unpack", scratch) as directory:
                    with writing_to(directory), (directory / path.name).open("wb", BLOCK_BYTES) as target:
                        unpack(path.name, read_blocks(source), target.write, keys)
                    yield directory / path.name
                return
    yield path


def _compressed(blocks: Iterable[bytes]) -> Iterator[bytes]:
    parameter = zstd.CompressionParameter
    compressor = zstd.ZstdCompressor(options={parameter.compression_level: _ZSTD_LEVEL, parameter.checksum_flag: 1})
    yield from map(compressor.compress, blocks)
    yield compressor.flush()


class _Decompressor:
    """Passes data on, and decompresses it in blocks of bounded size if it starts with a zstd frame."""

    def __init__(self, name: str, write: Write) -> None:
        self._name, self._write = name, write
        self._is_compressed: bool | None = None
        self._frame = zstd.ZstdDecompressor()

    def write(self, data: bytes) -> None:
        if self._is_compressed is None:
            self._is_compressed = data.startswith(ZSTD_MAGIC)
        if not self._is_compressed:
            self._write(data)
            return
        while data or not (self._frame.needs_input or self._frame.eof):
            if self._frame.eof:
                self._frame = zstd.ZstdDecompressor()
            try:
                self._write(self._frame.decompress(data, BLOCK_BYTES))
            except zstd.ZstdError as error:
                raise Undecodable(self._name, error) from error
            data = self._frame.unused_data

    def finish(self) -> None:
        if self._is_compressed and not self._frame.eof:
            raise Undecodable(self._name, "the zstd frame is incomplete")


class BlockReader(RawIOBase):
    """A file that reads from an iterator. Once the iterator has failed, every read fails."""

    def __init__(self, blocks: Iterable[bytes]) -> None:
        self._blocks = filter(None, blocks)
        self._rest = memoryview(b"")
        self.error: BaseException | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if self.error is not None:
            raise self.error
        try:
            rest = self._rest or memoryview(next(self._blocks, b""))
            size = min(len(buffer), len(rest))
            buffer[:size], self._rest = rest[:size], rest[size:]
        except BaseException as error:
            self.error = error
            raise
        return size


class _Writer:
    """A file that keeps its first error, and writes nothing after it."""

    def __init__(self, write: Write) -> None:
        self._write = write
        self.error: BaseException | None = None

    def write(self, data: bytes) -> int:
        if self.error is not None:
            raise self.error
        try:
            self._write(data)
        except BaseException as error:
            self.error = error
            raise
        return len(data)

    def flush(self) -> None:
        """Does nothing, because nothing is buffered."""


def _run_age(
    function: Callable[..., None],
    blocks: Iterable[bytes],
    write: Write,
    keys: list[Any],
    explained: Callable[[Exception], StorageError],
) -> None:
    """Calls `encrypt_io` or `decrypt_io`. `explained` converts the errors that came from neither of the two files."""
    reader, writer = BlockReader(blocks), _Writer(write)

    def run() -> None:
        _active.add(writer)
        try:
            function(BufferedReader(reader, BLOCK_BYTES), writer, keys)
        finally:
            _active.discard(writer)

    # Signal handlers run on the main thread, and pyrage would swallow their exceptions or report them as damage.
    with ThreadPoolExecutor(1, "age") if current_thread() is main_thread() else nullcontext() as thread:
        try:
            thread.submit(run).result() if thread else run()
        except (OSError, pyrage.DecryptError, pyrage.EncryptError) as error:
            raise reader.error or writer.error or explained(error) from None
        except BaseException as error:
            writer.error = error  # stops the thread
            raise
    if failure := reader.error or writer.error:
        raise failure


@atexit.register
def _stop_age() -> None:
    """Stops the calls on daemon threads. The process would abort if Python ended such a thread inside Rust code."""
    deadline = time.monotonic() + _EXIT_WAIT_SECONDS
    while _active and time.monotonic() < deadline:
        for writer in _active.copy():
            writer.error = StorageError("the process is exiting")
        time.sleep(0.01)
