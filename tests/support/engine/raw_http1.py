"""An HTTP/1.1 client that preserves the boundaries between chunks."""

from __future__ import annotations

import socket
from collections.abc import Generator


def chunks(connection: socket.socket, path: str, body: str) -> Generator[bytes, None, None]:
    """Sends a POST request immediately, and returns an iterator over the chunks of the response."""
    connection.sendall(f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    return _read_chunks(connection)


def _read_chunks(connection: socket.socket) -> Generator[bytes, None, None]:
    with connection.makefile("rb") as stream:
        head = list(iter(lambda: stream.readline().strip(), b""))
        assert b"Transfer-Encoding: chunked" in head, head
        while size := int(stream.readline(), 16):
            chunk = stream.read(size)
            assert stream.read(2) == b"\r\n"
            yield chunk
