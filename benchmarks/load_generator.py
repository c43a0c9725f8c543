"""Runs the load generator of ``raftkv bench`` within the benchmarks' own process."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_node.bench.runner import Outcome, Size, run
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan
from raftkv_node.remote.flags import parse_endpoints

PREFIX = b"/bench/"
KEY_BYTES = 23
VALUE_BYTES = 256
_CALLS_PER_CONNECTION = 20


@dataclass(frozen=True)
class Result:
    """The measurements of one run of the load generator. Latencies are in microseconds."""

    ok: int
    seconds: float
    per_second: float
    mean_us: float
    p50_us: float
    p99_us: float
    outcome: Outcome


def target_of(endpoints: str) -> Target:
    """Returns a target without TLS for ``HOST:PORT[,...]``."""
    return Target(parse_endpoints(endpoints)[0])


def run_plan(
    target: Target,
    plan: LoadPlan,
    *,
    in_flight: int,
    requests: int,
    existing_keys: int,
    new_per_mille: int = 0,
    value_bytes: int = VALUE_BYTES,
    rate: float | None = None,
    seed: int = 7,
    interval_seconds: float = 1.0,
    connections: int | None = None,
    key_bytes: int = KEY_BYTES,
) -> Result:
    """Runs a plan with up to ``in_flight`` concurrent calls. Raises if a call fails.

    Unless the number of connections is given, up to 20 calls share one, as in a multiplexing client library.
    """
    size = Size(
        clients=in_flight,
        connections=connections or max(1, in_flight // _CALLS_PER_CONNECTION),
        total=requests,
        key_space=max(1, existing_keys),
        new_keys=new_per_mille / 1000,
        rate=rate,
        call_timeout_seconds=60.0,
        seed=seed,
    )
    outcome = run(target, plan, size, Shape(PREFIX, key_bytes, value_bytes), interval_seconds=interval_seconds)
    if outcome.interrupted:
        raise KeyboardInterrupt
    if outcome.errors or outcome.snapshot.failure:
        first = outcome.snapshot.failure or outcome.snapshot.errors[0][2]
        raise RuntimeError(f"{outcome.errors} calls of a load failed: {first}")
    latencies, seconds = outcome.all_latencies(), outcome.snapshot.elapsed_seconds
    return Result(
        ok=latencies.count,
        seconds=seconds,
        per_second=latencies.count / seconds,
        mean_us=latencies.sum_ns / latencies.count / 1000,
        p50_us=latencies.percentile(50) / 1000,
        p99_us=latencies.percentile(99) / 1000,
        outcome=outcome,
    )
