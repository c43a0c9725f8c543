"""Loads that fill a member's memory: keys, idle connections, and watchers that have stopped reading."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import grpc
import h2.config
import h2.connection
import h2.events
import h2.settings
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.runtime.descriptors import raise_limit
from raftkv_node.store.errors import NO_SPACE

from tests.support.engine.raw_http2 import EMPTY_SETTINGS, PREFACE, message

PREFIX = b"/fill/"
KEYS_PER_TXN = 125
DELETED_KEYS = 10_000
"""The keys that the runbook deletes at a time."""
TIMEOUT_SECONDS = 120
_MAX_WINDOW_BYTES = (1 << 31) - 1
_FIRST_WINDOW_BYTES = 65_535
Address = tuple[str, int]


def key(number: int, key_bytes: int = 32) -> bytes:
    return (b"%s%09d" % (PREFIX, number)).ljust(key_bytes, b".")


def put_keys(kv: Any, first: int, key_bytes: int = 32, lease: int = 0) -> bool:
    """Writes `KEYS_PER_TXN` keys in one transaction. Returns False if it is rejected with NOSPACE."""
    keys = (key(first + at, key_bytes) for at in range(KEYS_PER_TXN))
    puts = [{"request_put": {"key": one, "value": b"v", "lease": lease}} for one in keys]
    try:
        kv.Txn(rpc_pb2.TxnRequest(success=puts), timeout=TIMEOUT_SECONDS)
    except grpc.RpcError as error:
        if error.details() != NO_SPACE.message:
            raise
        return False
    return True


def fill(
    kv: Any, first: int = 0, key_bytes: int = 32, until: Callable[[int], bool] = lambda _keys: False, lease: int = 0
) -> int:
    """Writes new keys until NOSPACE, or `until` their number. Returns the number of the first key that is missing."""
    while not until(first) and put_keys(kv, first, key_bytes, lease):
        first += KEYS_PER_TXN
    return first


def key_range(first: int, end: int) -> dict[str, bytes]:
    return {"key": key(first, 0), "range_end": key(end, 0)}


def count(kv: Any, first: int, end: int, serializable: bool = False) -> int:
    request = rpc_pb2.RangeRequest(**key_range(first, end), count_only=True, serializable=serializable)
    return int(kv.Range(request, timeout=TIMEOUT_SECONDS).count)


def delete(kv: Any, first: int, end: int, step: int = DELETED_KEYS) -> int:
    """Deletes keys in ranges of `step`, and returns the last revision."""
    for start in range(first, end, step):
        request = rpc_pb2.DeleteRangeRequest(**key_range(start, min(start + step, end)))
        revision = kv.DeleteRange(request, timeout=TIMEOUT_SECONDS).header.revision
    return int(revision)


def connect(stack: ExitStack, address: Address, tls: ssl.SSLContext | None, source: str = "") -> socket.socket | None:
    """Opens an HTTP/2 connection that `stack` closes. Returns None if the member rejects it."""
    raise_limit()
    sock = socket.create_connection(address, TIMEOUT_SECONDS, (source, 0) if source else None)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            sock = tls.wrap_socket(sock)
        sock.sendall(PREFACE + EMPTY_SETTINGS)
        if sock.recv(1):
            return stack.enter_context(sock)
    except (ConnectionError, ssl.SSLError):
        pass
    sock.close()
    return None


def freeze_watcher(
    stack: ExitStack, address: Address, tls: ssl.SSLContext | None, watched: bytes, token: str = ""
) -> None:
    """Opens a watch with the largest HTTP/2 windows, and stops reading once it is created."""
    raise_limit()
    sock = socket.socket()
    sock.settimeout(TIMEOUT_SECONDS)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)  # The test's own side then holds little.
    sock.connect(address)
    sock = stack.enter_context(sock if tls is None else tls.wrap_socket(sock))
    client = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True))
    client.initiate_connection()
    client.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: _MAX_WINDOW_BYTES})
    client.increment_flow_control_window(_MAX_WINDOW_BYTES - _FIRST_WINDOW_BYTES)
    headers = [(":method", "POST"), (":scheme", "http"), (":path", "/etcdserverpb.Watch/Watch"), (":authority", "x")]
    client.send_headers(1, [*headers, ("content-type", "application/grpc"), *([("token", token)] if token else [])])
    client.send_data(1, message(rpc_pb2.WatchRequest(create_request={"key": watched}).SerializeToString()))
    sock.sendall(client.data_to_send())
    while True:
        data = sock.recv(4096)
        assert data, "the member has closed the watcher's connection"
        for event in client.receive_data(data):
            if isinstance(event, h2.events.DataReceived):
                response = rpc_pb2.WatchResponse.FromString(event.data[len(message(b"")) :])
                assert response.created and not response.canceled, response
                return


def write_events(kv: Any, watched: bytes, total_bytes: int = 6_000_000, value_bytes: int = 10_000) -> None:
    for _ in range(total_bytes // value_bytes):
        kv.Put(rpc_pb2.PutRequest(key=watched, value=bytes(value_bytes)), timeout=TIMEOUT_SECONDS)
