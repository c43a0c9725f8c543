"""The engine's Python API: polling, waking, lifecycle and misuse."""

from __future__ import annotations

import gc
import socket
import threading
import time
from typing import Any

import grpc
import pytest
from raftkv_node import _engine as native

from tests.support.engine.harness import ECHO, HANG, Harness, wait_for


def test_an_idle_poll_returns_an_empty_batch_after_its_timeout() -> None:
    engine = native.Engine()
    began = time.monotonic()
    batch = engine.poll(0.05)
    assert time.monotonic() - began >= 0.05
    assert not batch
    assert (batch.unary, batch.events, batch.peer) == ([], [], [])
    engine.poll(0)
    with pytest.raises(ValueError, match="timeout_seconds"):
        engine.poll(-1)
    with pytest.raises(ValueError, match="timeout_seconds"):
        engine.poll(float("nan"))


def test_wake_interrupts_the_current_or_the_next_poll() -> None:
    engine = native.Engine()
    engine.wake()
    assert not engine.poll(60)
    waker = threading.Timer(0.05, engine.wake)
    waker.start()
    assert not engine.poll(60)
    waker.join()


def test_other_threads_run_while_a_poll_waits() -> None:
    engine = native.Engine()
    poller = threading.Thread(target=engine.poll, args=(60,))
    poller.start()
    assert sum(range(1000)) == 499500  # would block if the poll held the GIL
    engine.wake()
    poller.join(10)
    assert not poller.is_alive()


def test_poll_returns_pending_unary_calls_grouped_by_method(server: Harness) -> None:
    server.pause()
    with grpc.insecure_channel(server.target) as channel:
        calls = [channel.unary_unary(ECHO).future(b"%d" % i, timeout=60) for i in range(50)]
        calls += [channel.unary_unary(HANG).future(b"h", timeout=60) for _ in range(5)]
        wait_for(lambda: server.stat("unary_calls") == 55, "all calls")
        time.sleep(0.05)
        batch = server.engine.poll(1)
        assert batch
        groups = {method: (ids, messages, metadata) for method, ids, messages, metadata in batch.unary}
        assert [len(ids) for ids, _, _ in groups.values()] == [50, 5]
        assert sorted(map(int, groups[0][1])) == list(range(50))
        assert all(metadata is None for _, _, metadata in groups.values())
        assert len({call_id for ids, _, _ in groups.values() for call_id in ids}) == 55
        for ids, messages, _ in groups.values():
            server.engine.reply(tuple(ids), tuple(messages))  # any sequence will do
        assert [call.result() for call in calls] == [b"%d" % i for i in range(50)] + [b"h"] * 5
        server.resume()


def test_the_engine_reports_which_connection_each_call_arrived_on(server: Harness) -> None:
    options = [("grpc.use_local_subchannel_pool", 1)]
    with grpc.insecure_channel(server.target, options) as one, grpc.insecure_channel(server.target, options) as other:
        sent = [(one, b"a"), (one, b"b"), (other, b"c"), (one, b"d")]
        calls = [channel.unary_unary(HANG).future(message, timeout=60) for channel, message in sent]
        wait_for(lambda: len(server.unary) == len(calls), "all calls")
        call_ids = [call_id for _, call_id, _, _ in sorted(server.unary, key=lambda call: call[2])]
        runs = server.engine.connection_runs([*call_ids, -1])
    first, second = runs[0][0], runs[1][0]
    assert runs == [(first, 2), (second, 1), (first, 1), (0, 1)] and len({first, second, 0}) == 3


def test_engine_rejects_starting_twice_registering_methods_after_startup_and_invalid_options() -> None:
    engine = native.Engine()
    engine.start()
    with pytest.raises(RuntimeError, match="already been started"):
        engine.start()
    with pytest.raises(RuntimeError, match="before start"):
        engine.register_methods([("/a/b", 1, False)])
    engine.shutdown(0)
    engine.shutdown(0)
    with pytest.raises(ValueError, match="method id 4096"):
        native.Engine().register_methods([("/a/b", 4096, False)])
    with pytest.raises(ValueError, match="handshake_timeout_seconds"):
        native.Engine(handshake_timeout_seconds=-1)


def test_engine_methods_have_no_effect_after_shutdown(server: Harness) -> None:
    server.close()
    engine = server.engine
    engine.reply([1], [b"x"])
    engine.reply_errors([(1, 2, "x")])
    engine.stream_close(1, 0, "")
    engine.http_reply(1, 200, "", b"")
    engine.peer_connect(1, "127.0.0.1", 1, b"")
    assert engine.peer_send([(1, b"x")]) == [-1]
    assert engine.stream_send([(1, b"x")]) == [-1]
    assert not engine.poll(0.01)
    with socket.socket() as sock:
        assert sock.connect_ex(("127.0.0.1", server.port)) != 0


def test_an_engine_that_never_starts_frees_its_port() -> None:
    engine = native.Engine()
    port = engine.listen_grpc("127.0.0.1", 0)
    engine.shutdown(0)
    other = native.Engine()
    assert other.listen_grpc("127.0.0.1", port) == port


def test_garbage_collected_engine_closes_its_listener() -> None:
    engine = native.Engine()
    port = engine.listen_grpc("127.0.0.1", 0)
    engine.start()
    socket.create_connection(("127.0.0.1", port), timeout=10).close()
    del engine
    gc.collect()

    def refused() -> bool:
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", port)) != 0

    wait_for(refused, "the listener is closed")


def test_arguments_with_a_wrong_type_or_size_raise(server: Harness) -> None:
    engine: Any = server.engine
    with pytest.raises(ValueError, match="1 call ids, but 2 messages"):
        engine.reply([1], [b"", b""])
    for bad in ([("x", b"")], [(1, "text")], [(-1, b"")], 7):
        with pytest.raises((TypeError, OverflowError)):
            engine.stream_send(bad)
        with pytest.raises((TypeError, OverflowError)):
            engine.peer_send(bad)
    with pytest.raises(TypeError):
        engine.reply([1], ["text"])
    with pytest.raises(OverflowError):
        engine.listen_grpc("127.0.0.1", 70_000)
    for call in (engine.peer_reject, engine.peer_accept):
        with pytest.raises(ValueError, match="a hello of 70000 bytes"):
            call(2**40, bytes(70_000))
    with pytest.raises(ValueError, match="a hello of 70000 bytes"):
        engine.peer_connect(1, "127.0.0.1", 1, bytes(70_000))
