"""A client that sends raw HTTP/2 frames."""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Callable

import h2.config
import h2.connection
import h2.events
import h2.settings

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
EMPTY_SETTINGS = b"\0\0\0\x04\0\0\0\0\0"


def message(payload: bytes, flags: int = 0) -> bytes:
    return struct.pack(">BI", flags, len(payload)) + payload


class Raw:
    """A client connection; `pump` reads until a condition on the collected events holds."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None, **options: bool) -> None:
        self.sock = socket.create_connection(("127.0.0.1", port), timeout=20)
        if tls is not None:
            self.sock = tls.wrap_socket(self.sock, server_hostname="127.0.0.1")
        config = h2.config.H2Configuration(client_side=True, validate_outbound_headers=False, **options)
        self.h2 = h2.connection.H2Connection(config)
        self.h2.initiate_connection()
        self.events: list[h2.events.Event] = []
        self.closed = False
        self.auto_window = True
        self.flush()

    def flush(self) -> None:
        self.sock.sendall(self.h2.data_to_send())

    def request(self, path: str, *chunks: bytes, end: bool = True, headers: tuple[tuple[str, str], ...] = ()) -> int:
        stream = self.h2.get_next_available_stream_id()
        base = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "x")]
        self.h2.send_headers(stream, [*base, ("content-type", "application/grpc"), ("te", "trailers"), *headers])
        for chunk in chunks:
            self.h2.send_data(stream, chunk)
        if end:
            self.h2.end_stream(stream)
        self.flush()
        return stream

    def send(self, stream: int, data: bytes) -> None:
        """Sends `data` as flow control allows, without ending the request. Stops if the server ends the stream."""
        sent = 0
        while sent < len(data):
            self.pump(lambda: self.ended(stream) or self.h2.local_flow_control_window(stream))
            if self.ended(stream):
                return
            size = min(self.h2.local_flow_control_window(stream), 16_384)
            self.h2.send_data(stream, data[sent : sent + size])
            self.flush()
            sent += size

    def stall_puts(self, count: int) -> None:
        """Sends all but the last byte of `count` puts of 1.4 MB."""
        for _ in range(count):
            self.send(self.request("/etcdserverpb.KV/Put", end=False), message(bytes(1_400_000))[:-1])

    def pump(self, until: Callable[[], object], seconds: float = 20) -> None:
        deadline = time.monotonic() + seconds
        while not until():
            assert time.monotonic() < deadline, self.events
            if self.closed:
                raise ConnectionError(f"the server has closed the connection after {self.events}")
            data = self.sock.recv(1 << 20)
            if not data:
                self.closed = True
                continue
            for event in self.h2.receive_data(data):
                self.events.append(event)
                if isinstance(event, h2.events.DataReceived) and self.auto_window and event.flow_controlled_length:
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            self.flush()

    def of(self, kind: type, stream: int | None = None) -> list[h2.events.Event]:
        found = [event for event in self.events if isinstance(event, kind)]
        return [event for event in found if stream is None or getattr(event, "stream_id", None) == stream]

    def ended(self, stream: int) -> bool:
        return bool(self.of(h2.events.StreamEnded, stream) or self.of(h2.events.StreamReset, stream))

    def answer(self, stream: int) -> tuple[bytes, dict[str, str]]:
        """Waits for a complete response, and returns its body and all header and trailer fields."""
        self.pump(lambda: self.ended(stream))
        body = b"".join(event.data for event in self.of(h2.events.DataReceived, stream))  # type: ignore[attr-defined]
        fields: dict[str, str] = {}
        for kind in (h2.events.ResponseReceived, h2.events.TrailersReceived):
            for event in self.of(kind, stream):
                fields.update({k.decode(): v.decode() for k, v in event.headers})  # type: ignore[attr-defined]
        return body, fields
