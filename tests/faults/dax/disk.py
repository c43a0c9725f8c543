"""An NBD server that simulates a disk that loses unflushed writes.

QEMU caches writes in the host's page cache, which outlives QEMU. Killing QEMU therefore never loses a write, and a test
on an image file would pass even if the guest omitted a flush.

This server keeps the newest contents in the image. For every 512-byte sector written since the last FLUSH, it also
keeps all earlier versions, back to the durable one. `cut` simulates the power failure: each such sector independently
takes any one of its versions, as with a real disk's volatile cache. A FLUSH makes all earlier writes durable. A write
with FUA makes only itself durable.

A flush takes time, as on a real disk. Otherwise a cut would rarely find an unflushed sector.

The protocol is NBD's fixed newstyle with simple replies, as QEMU uses it (doc/proto.md in the NBD project).
"""

from __future__ import annotations

import contextlib
import errno
import os
import random
import socket
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

SECTOR_BYTES = 512
MAX_REQUEST_BYTES = 32 << 20

_NBD_MAGIC, _OPTION_MAGIC = b"NBDMAGIC", b"IHAVEOPT"
_OPTION_REPLY_MAGIC = 0x3E889045565A9
_REQUEST_MAGIC, _REPLY_MAGIC = 0x25609513, 0x67446698
_OPTION_ABORT, _OPTION_INFO, _OPTION_GO = 2, 6, 7
_REPLY_ACK, _REPLY_INFO, _REPLY_UNSUPPORTED = 1, 3, (1 << 31) + 1
_READ, _WRITE, _DISCONNECT, _FLUSH = 0, 1, 2, 3
_COMMAND_FUA = 1
#: HAS_FLAGS, SEND_FLUSH, SEND_FUA.
_EXPORT_FLAGS = 1 | 4 | 8


class Flushes(StrEnum):
    #: A flush makes all earlier writes durable.
    HONEST = "honest"
    #: An injected bug: a flush is acknowledged but has no effect.
    IGNORED = "ignored"


@dataclass(frozen=True, slots=True)
class Loss:
    """The effect of a power cut: the number of unflushed sectors, and how many of them lost their newest contents."""

    unflushed_sectors: int
    lost_sectors: int


@dataclass
class Disk:
    """The contents of a disk, and which of them are durable. Not thread-safe."""

    image: Path
    flushes: Flushes = Flushes.HONEST
    longest_flush_seconds: float = 0.0
    flush_count: int = 0
    _earlier: dict[int, list[bytes]] = field(default_factory=dict)
    _fd: int = -1

    def __post_init__(self) -> None:
        self._fd = os.open(self.image, os.O_RDWR | os.O_CLOEXEC)
        self.size_bytes = os.fstat(self._fd).st_size

    def close(self) -> None:
        os.close(self._fd)

    def read(self, offset: int, length: int) -> bytes:
        """Returns the newest contents."""
        return os.pread(self._fd, length, offset).ljust(length, b"\0")

    def write(self, offset: int, data: bytes, *, through: bool = False) -> None:
        """Writes whole sectors; `through` (FUA) makes these sectors durable at once.

        Raises:
            ValueError: offset or length is not a multiple of a sector, or out of bounds.
        """
        if offset % SECTOR_BYTES or len(data) % SECTOR_BYTES or offset + len(data) > self.size_bytes:
            raise ValueError(f"a write of {len(data)} bytes at {offset} is not of whole sectors of this disk")
        first = offset // SECTOR_BYTES
        before = self.read(offset, len(data))
        os.pwrite(self._fd, data, offset)
        durable = through and self.flushes == Flushes.HONEST
        for i in range(len(data) // SECTOR_BYTES):
            if durable:
                self._earlier.pop(first + i, None)
            else:
                content = before[i * SECTOR_BYTES : (i + 1) * SECTOR_BYTES]
                self._earlier.setdefault(first + i, []).append(content)

    def flush(self) -> None:
        """Makes all earlier writes durable."""
        self.flush_count += 1
        if self.flushes == Flushes.HONEST:
            self._earlier.clear()

    def cut(self, chance: random.Random) -> Loss:
        """Simulates a power failure: every unflushed sector takes one of its versions since the last flush.

        The probability that a sector keeps its newest version is chosen once per cut, so that the outcomes range from
        losing every write to keeping nearly all.
        """
        keeps = chance.choice((0.0, 0.5, 0.9))
        lost = 0
        for sector in sorted(self._earlier):
            if chance.random() >= keeps:
                os.pwrite(self._fd, chance.choice(self._earlier[sector]), sector * SECTOR_BYTES)
                lost += 1
        loss = Loss(len(self._earlier), lost)
        self._earlier.clear()
        return loss


class DiskServer:
    """Serves a `Disk` on a Unix socket, to one client at a time. `cut` disconnects the current client."""

    def __init__(self, disk: Disk, path: Path) -> None:
        self.disk, self.path = disk, path
        self.failure: BaseException | None = None
        self._lock = threading.Lock()
        self._client: socket.socket | None = None
        path.unlink(missing_ok=True)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen(1)
        self._thread = threading.Thread(target=self._serve, daemon=True, name="disk")
        self._thread.start()

    def cut(self, chance: random.Random, power_off: Callable[[], object] = lambda: None) -> Loss:
        """Cuts the power of the machine (through `power_off`) and of this disk. The next client sees what survived.

        Request processing stops before `power_off` is called. A flush that is in progress or queued in the socket must
        not complete after the machine has lost power.
        """
        with self._lock:
            power_off()
            if self._client is not None:
                # The socket is already shut down if the client has disconnected.
                with contextlib.suppress(OSError):
                    self._client.shutdown(socket.SHUT_RDWR)
                # Requests that the server has not read yet are discarded.
                self._client = None
            return self.disk.cut(chance)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        with self._lock:
            if self._client is not None:
                with contextlib.suppress(OSError):
                    self._client.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self.disk.close()
        self.path.unlink(missing_ok=True)

    def _serve(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            with self._lock:
                self._client = client
            try:
                if self._handshake(client):
                    self._transmit(client)
            except (ConnectionError, EOFError):
                pass
            except BaseException as error:
                self.failure = error
            finally:
                with self._lock:
                    self._client = None
                    client.close()

    def _handshake(self, client: socket.socket) -> bool:
        """Performs the newstyle handshake. Returns False if the client aborts."""
        client.sendall(_NBD_MAGIC + _OPTION_MAGIC + struct.pack(">H", 3))
        _receive(client, 4)
        while True:
            magic, option, length = struct.unpack(">8sII", _receive(client, 16))
            if magic != _OPTION_MAGIC or length > 65536:
                raise ConnectionError("not an NBD option")
            _receive(client, length)
            if option in (_OPTION_INFO, _OPTION_GO):
                export = struct.pack(">HQH", 0, self.disk.size_bytes, _EXPORT_FLAGS)
                _answer_option(client, option, _REPLY_INFO, export)
                _answer_option(client, option, _REPLY_ACK)
                if option == _OPTION_GO:
                    return True
            elif option == _OPTION_ABORT:
                _answer_option(client, option, _REPLY_ACK)
                return False
            else:
                _answer_option(client, option, _REPLY_UNSUPPORTED)

    def _transmit(self, client: socket.socket) -> None:
        while True:
            magic, flags, command, handle, offset, length = struct.unpack(">IHH8sQI", _receive(client, 28))
            if magic != _REQUEST_MAGIC or length > MAX_REQUEST_BYTES:
                raise ConnectionError("not an NBD request")
            if command == _DISCONNECT:
                return
            if command == _FLUSH and self.disk.longest_flush_seconds:
                # Sleep before the flush takes effect, and without the lock, so that the power can fail meanwhile.
                time.sleep(random.uniform(0.0, self.disk.longest_flush_seconds))
            payload = _receive(client, length) if command == _WRITE else b""
            with self._lock:
                if self._client is None:
                    return
                error, data = self._execute(command, flags, offset, length, payload)
            client.sendall(struct.pack(">II8s", _REPLY_MAGIC, error, handle) + data)

    def _execute(self, command: int, flags: int, offset: int, length: int, payload: bytes) -> tuple[int, bytes]:
        if command == _READ:
            return 0, self.disk.read(offset, length)
        if command == _WRITE:
            try:
                self.disk.write(offset, payload, through=bool(flags & _COMMAND_FUA))
            except ValueError:
                return errno.EINVAL, b""
            return 0, b""
        if command == _FLUSH:
            self.disk.flush()
            return 0, b""
        return errno.EINVAL, b""


def _answer_option(client: socket.socket, option: int, kind: int, data: bytes = b"") -> None:
    client.sendall(struct.pack(">QIII", _OPTION_REPLY_MAGIC, option, kind, len(data)) + data)


def _receive(client: socket.socket, length: int) -> bytes:
    parts = bytearray()
    while len(parts) < length:
        part = client.recv(min(length - len(parts), 1 << 20))
        if not part:
            raise EOFError
        parts += part
    return bytes(parts)
