"""Steady puts from plain grpcio. Unlike etcd's Go client, it uses one connection and does not wait or retry."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from queue import SimpleQueue

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import log_in

from benchmarks.security import PASSWORD, USER, Security
from tests.support.steady_client import Report

_PUTS_PER_SECOND = 200
_TIMEOUT_SECONDS = 5
_QUICK_RECONNECTS = (("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 100))
"""gRPC's default backoff would round the gap of a restart up to 1, 2.6 or 5.2 seconds."""
_PUT = rpc_pb2.PutRequest(key=b"steady", value=bytes(256))


@contextmanager
def grpcio_load(endpoints: str, security: Security) -> Iterator[Report]:
    """Sends puts during the block. The report is filled in afterwards."""
    report, stop = Report(), threading.Event()
    credentials = grpc.ssl_channel_credentials(security.ca_file.read_bytes())
    # gRPC would otherwise check the certificate against the whole list.
    options = (*_QUICK_RECONNECTS, ("grpc.default_authority", endpoints.partition(",")[0]))
    with (
        grpc.secure_channel(f"ipv4:{endpoints}", credentials, options) as channel,
        ThreadPoolExecutor(1) as pool,
    ):
        sender = pool.submit(_send, channel, stop, report)
        try:
            yield report
        finally:
            stop.set()
        sender.result()


def _send(channel: grpc.Channel, stop: threading.Event, report: Report) -> None:
    finished: SimpleQueue[tuple[float, float, str]] = SimpleQueue()
    stub, token = rpc_pb2_grpc.KVStub(channel), log_in(channel, USER, PASSWORD)
    rejected_tokens: set[str] = set()

    def record(sent: float, token: str, call: grpc.Future) -> None:
        if call.code() == grpc.StatusCode.UNAUTHENTICATED:
            rejected_tokens.add(token)
        finished.put((sent, time.monotonic(), f"put: {call.details()}" if call.exception() else ""))

    began = time.monotonic()
    calls: list[grpc.Future] = []
    while not stop.wait(began + len(calls) / _PUTS_PER_SECOND - time.monotonic()):
        if token in rejected_tokens:  # Both stores forget their tokens in a restart.
            token = log_in(channel, USER, PASSWORD)
        calls.append(stub.Put.future(_PUT, timeout=_TIMEOUT_SECONDS, metadata=[("token", token)]))
        calls[-1].add_done_callback(partial(record, time.monotonic(), token))
    ended = time.monotonic()
    outcomes = [finished.get() for _ in calls]
    acknowledged = sorted(min(done, ended) for _, done, error in outcomes if not error)
    report.succeeded = {"put": len(acknowledged)}
    report.errors = dict(Counter(error for _, _, error in outcomes if error))
    report.longest_gap_seconds = max(later - earlier for earlier, later in pairwise([began, *acknowledged, ended]))
    report.slowest_seconds = max(done - sent for sent, done, _ in outcomes)
    report.seconds = ended - began
