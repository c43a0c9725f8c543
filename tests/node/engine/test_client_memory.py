"""The engine's limits on the memory of client connections and of their send buffers."""

from __future__ import annotations

import socket
import time
from contextlib import ExitStack

import grpc
import h2.settings
import pytest
from raftkv_node import _engine as native

from tests.support.engine.certificates import CertificateAuthority
from tests.support.engine.harness import ECHO, FLOOD, HANG, SIZE, wait_for
from tests.support.engine.raw_http2 import Raw, message
from tests.support.engine.tls_client import client_context, status
from tests.support.server.memory_loads import connect

TLS_BYTES = 48 << 10
TRIALS_PER_ADDRESS = 4
UNLIMITED_BYTES = 1 << 40


def accepted(stack, port, attempts, tls=None):
    return sum(connect(stack, ("127.0.0.1", port), tls, "127.0.0.2") is not None for _ in range(attempts))


def request_flood(raw, response_bytes, end=True):
    """Requests a stream of responses with open HTTP/2 windows, and returns its ID."""
    raw.auto_window = False
    raw.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
    raw.h2.increment_flow_control_window(1 << 30)
    return raw.request(FLOOD, message(b"%d 10000" % (response_bytes // 10_000)), end=end)


def freeze(stack, port, response_bytes):
    """Requests a stream of responses, and never reads them."""
    raw = Raw(port)
    stack.enter_context(raw.sock)
    request_flood(raw, response_bytes, end=False)


def wait_until_output_stops(server, floods):
    """Waits until `floods` streams have started and their sockets accept no more output."""

    def has_stopped():
        before_bytes = server.stat("client_bytes_out")
        time.sleep(0.3)
        return server.stat("client_bytes_out") == before_bytes

    wait_for(lambda: sum(event[0] == native.EV_STREAM_MESSAGE for event in server.events) == floods, "the requests")
    wait_for(has_stopped, "full sockets")


@pytest.mark.parametrize(("port_tls", "client_tls", "weight"), [(True, True, 4), (False, False, 1), (True, False, 1)])
def test_a_plaintext_connection_counts_a_quarter_of_a_tls_connection(launch, tmp_path, port_tls, client_tls, weight):
    pair = CertificateAuthority(tmp_path).pair("member")
    server = launch().start(tls=native.TlsConfig(pair.cert, pair.key).or_plain() if port_tls else None)
    with ExitStack() as stack:
        assert accepted(stack, server.port, 3, client_context() if client_tls else None) == 3
        wait_for(lambda: server.engine.connection_memory_bytes() == 3 * weight * TLS_BYTES // 4, "the total")
    wait_for(lambda: server.engine.connection_memory_bytes() == 0, "closed connections")


def test_above_the_limit_only_probes_peers_and_a_few_trials_are_accepted(server):
    server.engine.limit_client_memory(5 * TLS_BYTES, 0)
    probe_port, peer_port = server.engine.listen_http("127.0.0.1", 0), server.engine.listen_peer("127.0.0.1", 0)
    with ExitStack() as stack:
        assert accepted(stack, server.port, 30) == 20 + TRIALS_PER_ADDRESS
        assert server.stat("connections_rejected_for_memory") == server.stat("connections_rejected") == 6
        assert not server.stat("room_for_clients")
        for _ in range(2 * TRIALS_PER_ADDRESS):
            for port in (probe_port, peer_port):
                stack.enter_context(socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.2", 0)))
        wait_for(lambda: server.stat("peer_connections") == 2 * TRIALS_PER_ADDRESS, "the peers")
        assert status(probe_port, None) == 200
        assert server.stat("connections_rejected") == 6
    wait_for(lambda: server.stat("room_for_clients"), "room")


@pytest.mark.slow
def test_a_trial_is_closed_unless_its_caller_is_kept(server):
    server.engine.limit_client_memory(1, 0)
    with ExitStack() as stack:
        kept = Raw(server.port)
        stack.enter_context(kept.sock)
        kept.request(HANG, message(b""))
        server.engine.keep_callers([wait_for(lambda: server.unary, "the call")[0][1]])
        assert accepted(stack, server.port, 1) == 1
        wait_for(lambda: server.stat("connections") == 1, "the end of the trial")
        assert accepted(stack, server.port, 1) == 0, "the address backs off"
        assert kept.answer(kept.request(ECHO, message(b"still open")))[0] == message(b"still open")


def test_clients_that_stop_reading_are_reset_above_the_budget_and_a_reading_client_is_not(server):
    server.engine.limit_client_memory(UNLIMITED_BYTES, 16 << 20)
    options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
    with ExitStack() as stack:
        call = stack.enter_context(grpc.insecure_channel(server.target, options)).unary_unary(SIZE)
        for _ in range(20):
            freeze(stack, server.port, 5_000_000)
        assert len(call(b"40000000", timeout=60)) == 40_000_000
        assert server.stat("stalled_connections_reset") == 0, "the kernel holds only a small part of each response"
        server.engine.limit_client_memory(UNLIMITED_BYTES, 4 << 20)
        assert len(call(b"40000000", timeout=60)) == 40_000_000
        wait_for(lambda: 0 < server.stat("stalled_connections_reset") == 21 - server.stat("connections"), "the resets")


def test_a_reading_client_may_alone_exceed_the_budget(server):
    server.engine.limit_client_memory(UNLIMITED_BYTES, 64 << 10)
    with ExitStack() as stack:
        paused = Raw(server.port)
        stack.enter_context(paused.sock)
        stream = request_flood(paused, 2_000_000)
        wait_until_output_stops(server, 1)
        assert server.stat("stalled_connections_reset") == 0
        assert len(paused.answer(stream)[0]) == 200 * len(message(bytes(10_000)))


def test_the_client_that_stopped_reading_first_is_reset_first(server):
    server.engine.limit_client_memory(UNLIMITED_BYTES, UNLIMITED_BYTES)
    with ExitStack() as stack:
        paused = Raw(server.port)  # The oldest connection must not be the first choice.
        stack.enter_context(paused.sock)
        paused.answer(paused.request(ECHO, message(b"")))
        for _ in range(20):
            freeze(stack, server.port, 5_000_000)
        wait_until_output_stops(server, 20)
        stream = request_flood(paused, 5_000_000)
        wait_until_output_stops(server, 21)
        server.engine.limit_client_memory(UNLIMITED_BYTES, 4 << 20)
        assert accepted(stack, server.port, 1) == 1  # Any event on a connection starts a measurement.
        wait_for(lambda: server.stat("stalled_connections_reset"), "a reset")
        assert len(paused.answer(stream)[0]) == 500 * len(message(bytes(10_000)))
