"""The lines of the slow-request log, their rate limit, and the engine's reports behind them."""

from __future__ import annotations

import io
import json
import random
import time
from typing import Any

import grpc
import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.metrics import counters
from raftkv_node.server.metrics.counters import READ_STAGES, StageTimes
from raftkv_node.server.request_logs.slow_requests import BURST_LINES, SlowRequestLog, first_key_range
from raftkv_node.server.runtime.log import Logger

from tests.support.engine.harness import CHAT, ECHO, FAIL, HANG, SIZE, Harness, wait_for
from tests.support.server.processes import channel

METHOD_IDS = {ECHO: 0, FAIL: 1, HANG: 2, SIZE: 3, CHAT: 4}
LIST = rpc_pb2.RangeRequest(key=b"/pods/", range_end=b"/pods0")
PUT = rpc_pb2.PutRequest(key=b"/k", value=b"SECRET" * 200)


class Lines:
    """A slow-request log that writes to memory."""

    def __init__(self, log_format: str = "json") -> None:
        self.stream = io.StringIO()
        self.stage_times = StageTimes()
        self._log = SlowRequestLog(
            Logger("info", log_format, self.stream, lambda: 0), self.stage_times, lambda _: "ann"
        )
        self._slow_calls = 0

    def report(self, method: Method, request: Any, ended_at: float = 101.0) -> None:
        self._slow_calls += 1
        message = request.SerializeToString()
        slow = (b"10.0.0.7:5123 api server", None, message[:512], len(message), 100.0, ended_at, self._slow_calls)
        self._log.write(7, method, 0, 5000, slow)

    def parsed(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.stream.getvalue().splitlines()]


def test_a_slow_request_is_logged_with_its_caller_keys_sizes_and_stage_durations() -> None:
    lines = Lines("text")
    lines.stage_times.note([6, 7], READ_STAGES, [100.1, 100.3])
    lines.report(Method.RANGE, LIST)
    assert lines.stream.getvalue() == (
        '1970-01-01T00:00:00.000Z WARN  slow request method=Range user=ann address=10.0.0.7:5123 certificate="api '
        'server" key=/pods/ range_end=/pods0 code=OK request_bytes=16 response_bytes=5000 total_ms=1000.0 '
        "queue_ms=100.0 read_index_ms=200.0 read_ms=700.0\n"
    )


def test_a_newline_in_a_logged_key_is_escaped() -> None:
    lines = Lines("text")
    lines.report(Method.PUT, rpc_pb2.PutRequest(key=b"a\n user=root\xff"))
    (line,) = lines.stream.getvalue().splitlines()
    assert r'key="a\\x0a user=root\\xff"' in line


def test_slow_request_logging_is_rate_limited_per_method_and_reports_the_number_of_omitted_lines() -> None:
    lines = Lines()
    for _ in range(100):
        lines.report(Method.PUT, PUT)
    lines.report(Method.RANGE, LIST)
    lines.report(Method.PUT, PUT, ended_at=102.0)
    lines.report(Method.PUT, PUT, ended_at=102.0)
    written = [(line["method"], line.get("omitted", 0)) for line in lines.parsed()]
    assert written == [*[("Put", 0)] * BURST_LINES, ("Range", 100 - BURST_LINES), ("Put", 0)]


@pytest.mark.parametrize(
    ("method", "message", "expected"),
    [
        (Method.PUT, PUT, (b"/k", b"")),
        (Method.RANGE_STREAM, LIST, (b"/pods/", b"/pods0")),
        (Method.TXN, rpc_pb2.TxnRequest(compare=[{"key": b"a", "value": b"SECRET", "range_end": b"b"}]), (b"a", b"b")),
        (Method.TXN, rpc_pb2.TxnRequest(success=[{"request_put": PUT}]), (b"/k", b"")),
        (Method.TXN, rpc_pb2.TxnRequest(failure=[{"request_txn": {"success": [{"request_put": PUT}]}}]), (b"/k", b"")),
        (Method.AUTHENTICATE, rpc_pb2.AuthenticateRequest(name="ann", password="SECRET"), (b"", b"")),
    ],
)
def test_the_logged_key_range_of_a_truncated_request_never_includes_other_fields(
    method: Method, message: Any, expected: tuple[bytes, bytes]
) -> None:
    encoded = message.SerializeToString()
    assert first_key_range(method, encoded[:512]) == expected
    for length in range(min(len(encoded), 100)):
        key, range_end = first_key_range(method, encoded[:length])
        assert expected[0].startswith(key) and expected[1].startswith(range_end)


def test_malformed_requests_raise_no_exception() -> None:
    generator = random.Random(1)
    for message in (b"\x12\x7f\x22\x7f" * 128, b"\xff" * 512, *(generator.randbytes(12) for _ in range(2000))):
        assert all(part in message for part in first_key_range(Method.TXN, message))


def test_latency_breakdowns_are_kept_for_a_bounded_number_of_running_calls() -> None:
    times = StageTimes()
    times.note([1], READ_STAGES, [1.0, 2.0])
    times.note([2], READ_STAGES, [3.0, 4.0])
    times.keep(2)
    for call_id in range(10, 10 + counters.MAX_RECENT_BATCHES):
        times.note([call_id], READ_STAGES, [0.0, 0.0])
    assert (times.find(1), times.find(2)) == (((), ()), (READ_STAGES, [3.0, 4.0]))
    for call_id in range(10, 10 + counters.MAX_RUNNING_CALLS):
        times.running(call_id, READ_STAGES, [0.0, 0.0])
    assert times.find(2) == ((), ())


def test_slow_request_logging_is_on_by_default_with_the_300_ms_threshold_of_etcd() -> None:
    for arguments in ([], ["--experimental-warning-unary-request-duration=0"]):
        assert parse_arguments(arguments, {}).slow_request_seconds == 0.3


def test_the_grpc_server_emits_one_completion_event_per_call_with_its_status_code() -> None:
    server = Harness(capture_metadata=["token", ":client"])
    for path in (ECHO, FAIL, HANG, CHAT):
        server.engine.report_calls(METHOD_IDS[path], every_end=True, with_client=path == ECHO)
    server.engine.report_calls(METHOD_IDS[SIZE], slow_seconds=3600)
    with server.start(), channel(server.target) as client:
        client.unary_unary(SIZE)(b"1")
        client.unary_unary(ECHO)(b"x" * 100)
        with pytest.raises(grpc.RpcError):
            client.unary_unary(FAIL)(b"no")
        assert list(client.stream_stream(CHAT)(iter([b"ab", b"cde"]))) == [b"ab", b"cde"]
        hanging = client.unary_unary(HANG).future(b"")
        wait_for(lambda: len(server.unary) == 4, "the last call")
        hanging.cancel()
        server.event(_engine.EV_CALL_ENDED, 4)
        assert [event[2:] for event in server.of(_engine.EV_CALL_ENDED)] == [
            (METHOD_IDS[ECHO], 0, "", 100, b"x" * 64, None),
            (METHOD_IDS[FAIL], 7, "no", 0, b"", None),
            (METHOD_IDS[CHAT], 0, "", 5, b"", None),
            (METHOD_IDS[HANG], 1, "context canceled", 0, b"", None),
        ]
        assert server.unary[0][3] is None and server.unary[1][3][1].startswith(b"127.0.0.1:")
        with pytest.raises(RuntimeError, match="before start"):
            server.engine.report_calls(0)


def test_the_grpc_server_counts_every_slow_call_but_rate_limits_slow_call_events() -> None:
    server = Harness(capture_metadata=["token"])
    server.engine.report_calls(METHOD_IDS[HANG], slow_seconds=0.05)
    with server.start(), channel(server.target) as client:
        before = time.monotonic()
        calls = [client.unary_unary(HANG).future(b"r" * 1000, metadata=[("token", "t")]) for _ in range(20)]
        wait_for(lambda: len(server.unary) == 20, "all calls")
        time.sleep(0.05)
        server.engine.reply([call_id for _, call_id, _, _ in server.unary], [b"ok"] * 20)
        assert [call.result() for call in calls] == [b"ok"] * 20
        client.unary_unary(ECHO)(b"")  # all earlier events are polled with this call or before it
        address, metadata, head, size, began_at, ended_at, slow_calls = server.event(_engine.EV_CALL_ENDED)[-1]
        assert address.startswith(b"127.0.0.1:")
        assert (metadata, head, size, slow_calls) == ((b"t",), b"r" * 512, 1000, 1)
        assert ended_at - began_at >= 0.05 and ended_at <= time.monotonic()
        assert abs(began_at - before) < 60, "the times are on Python's clock"
        assert (server.stat("slow_calls"), len(server.of(_engine.EV_CALL_ENDED))) == (20, 1)
