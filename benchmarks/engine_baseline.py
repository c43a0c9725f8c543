"""Measures the baseline cost of a put and a renewal when the engine replies immediately.

There is no Raft, store or log, and one process instead of five. The gap between this baseline and a member's cost shows
where to optimize next. ``make bench`` prints the baseline below its table.
"""

from __future__ import annotations

import subprocess
import sys

from raftkv_node._engine import Engine
from raftkv_node.bench import workloads
from raftkv_node.bench.workloads import LoadPlan
from raftkv_node.pb import rpc_pb2

from benchmarks.load_generator import run_plan, target_of
from tests.support.machine import cpu_seconds

_CALLS = 200_000
_PLANS = {"put": workloads.put(), "renewal": LoadPlan([workloads.cas_operation()])}


def serve() -> None:
    """Listens on a free port, prints the port, and serves calls until the process is killed."""
    header = rpc_pb2.ResponseHeader(cluster_id=1 << 60, member_id=1 << 60, revision=1 << 20, raft_term=2)
    put = rpc_pb2.PutResponse(header=header)
    txn = rpc_pb2.TxnResponse(header=header, succeeded=True, responses=[rpc_pb2.ResponseOp(response_put=put)])
    replies = [put.SerializeToString(), txn.SerializeToString()]
    engine = Engine()
    engine.register_methods([(workloads.PUT, 0, False), (workloads.TXN, 1, False)])
    print(engine.listen_grpc("127.0.0.1", 0), flush=True)
    engine.start()
    while True:
        for method, call_ids, messages, _ in engine.poll(3600).unary:
            engine.reply(call_ids, [replies[method]] * len(messages))


def measure_baseline(calls: int = _CALLS) -> dict[str, float]:
    """Returns the CPU time of each kind of call in microseconds, with 1,000 calls in flight."""
    command = [sys.executable, "-c", f"from {__name__} import serve; serve()"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            target = target_of(f"127.0.0.1:{int(process.stdout.readline())}")
            found = {}
            for name, plan in _PLANS.items():
                before = cpu_seconds(process.pid)
                run_plan(target, plan, in_flight=1000, requests=calls, existing_keys=50_000)
                found[name] = (cpu_seconds(process.pid) - before) / calls * 1e6
            return found
        finally:
            process.kill()


def format_baseline(figures: dict[str, float]) -> str:
    """Formats the measurements as one sentence."""
    each = ", ".join(f"{cost:.1f} us per {name}" for name, cost in figures.items())
    return f"Baseline CPU time of the engine without Raft, store or log: {each}."
