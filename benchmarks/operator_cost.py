"""Measures the operator's cost with 1, 50 and 200 clusters: when idle, per edit, and with broken clusters present.

Kubernetes' control plane and the operator's process are real. Nodes and members are fakes
(``fake_fleet.py``): pods are reported ready without a process, and the operator's calls are answered without a member.
The API server's audit log counts requests, so kopf's own are included. Full reads happen every ten minutes,
which is longer than a measurement, so their requests are calculated. Finally, real members are used to measure the time
from ``kubectl apply`` to Available for a cluster of five (``time_to_available.py``).

    make bench-operator                                  CLUSTERS=200, REST=125 (seconds), MEMBERS=3, STARTS=5
    python -m benchmarks.operator_cost --clusters 20 --rest 30 --starts 0

The results are also written to build/bench/operator.json.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from raftkv_operator.loop import REPAIR_POLLS, SECRET_POLL_SECONDS
from raftkv_playground.client import ApiClient, Informer
from raftkv_playground.objects import condition_true

from benchmarks.fake_fleet import Fleet
from benchmarks.time_to_available import CLUSTERS, starts
from benchmarks.time_to_available import report as report_starts
from tests.deployment.e2e.kube import playground
from tests.support.machine import cpu_seconds, memory_bytes

ROOT: Final = Path(__file__).parents[1]
NAMESPACE: Final = "default"
OPERATOR: Final = "system:serviceaccount:raftkv-system:raftkv-operator"
FLEET_NODES: Final = 6
READY_SECONDS: Final = 600.0
EDIT_SECONDS: Final = 60.0
SETTLE_SECONDS: Final = 15.0
"""The wait after the last cluster is ready. kopf releases an object's state 5 s after the object's last event."""
EDITS: Final = 30
AT_ONCE: Final = 16
"""The number of clusters that are created concurrently."""
BROKEN: Final = 5
"""The number of clusters, created last, that never start because their storage class does not exist."""
POLL_SECONDS: Final = 0.25
FLAT: Final = 1.25
"""The maximum ratio of a cluster's cost among many clusters to its cost among few."""
HOUR: Final = 3600.0
FULL_READ_REQUESTS: Final = 20
FULL_READ_SECONDS: Final = SECRET_POLL_SECONDS * sum(REPAIR_POLLS) / 2
"""The mean interval between full reads of an idle cluster.

A measurement is shorter, so these requests are calculated. `tests/operator/test_idle_requests.py`
checks the total.
"""
_AUDIT_POLICY: Final = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["ResponseStarted", "ResponseComplete"],
    "rules": [{"level": "Metadata", "users": [OPERATOR]}],
}
"""Records each request of the operator once, on arrival."""
_AUDIT_LOG_MB: Final = 10_000
"""The size at which the API server rotates the audit log. No run reaches it."""

Requests = Counter[tuple[str, str]]
"""Requests by verb and resource."""


@dataclass
class Size:
    """The measurements for one number of clusters."""

    clusters: int
    edit_seen_seconds: list[float]
    """From an edit to ``status.observedGeneration``."""
    edit_done_seconds: list[float]
    """From an edit to ``Ready`` for its generation."""
    requests_per_edit: float
    requests_per_hour: dict[str, float]
    """Requests while idle, by verb and resource."""
    cpu_seconds_per_hour: float
    memory_bytes: int

    @property
    def all_requests_per_hour(self) -> float:
        """The total of all requests while idle."""
        return sum(self.requests_per_hour.values())


class Operator:
    """The operator's process, observed from outside."""

    def __init__(self, state: Path, audit_log: Path) -> None:
        self.pid = int((state / "pids" / "operator").read_text())
        self._audit_log = audit_log
        self._offset = 0
        self._requests: Requests = Counter()

    def requests(self) -> Requests:
        """Returns the requests that the API server has recorded so far."""
        with self._audit_log.open("rb") as log:
            log.seek(self._offset)
            for line in itertools.takewhile(lambda line: line.endswith(b"\n"), log):
                self._offset += len(line)
                event = json.loads(line)
                target = event.get("objectRef", {"resource": "(discovery)"})
                resource = "/".join(target[part] for part in ("resource", "subresource") if part in target)
                self._requests[event["verb"], resource] += 1
        return self._requests.copy()

    def cpu_seconds(self) -> float:
        """Returns the user and system CPU time so far."""
        return cpu_seconds(self.pid)

    def memory_bytes(self) -> int:
        """Resident memory."""
        return memory_bytes(self.pid, "VmRSS")


class Bench:
    """A playground, its operator, and the clusters created so far. ``bench`` creates it."""

    def __init__(self, client: ApiClient, operator: Operator, members: int) -> None:
        self.client = client
        self.operator = operator
        self.clusters = 0
        self._members = members
        self._changed = asyncio.Event()
        self._informer = Informer(client, CLUSTERS, lambda *_: self._changed.set())
        self._informer.start()

    async def close(self) -> None:
        """Stops watching."""
        await self._informer.stop()

    async def grow(self, count: int) -> None:
        """Creates clusters in batches up to ``count``, and waits until all are ready or raises TimeoutError."""
        async with asyncio.timeout(READY_SECONDS):
            window = asyncio.Semaphore(AT_ONCE)
            await asyncio.gather(*(self._create(number, window) for number in range(self.clusters, count)))
        self.clusters = count

    async def edit(self, number: int, seconds: int) -> tuple[float, float]:
        """Changes a setting of one cluster. Returns the seconds until it is observed and until it is applied."""
        name, began = f"c{number}", time.monotonic()
        patch = {"spec": {"consensus": {"promoteAfter": f"{seconds}s"}}}
        generation = (await self.client.patch(CLUSTERS, name, NAMESPACE, patch))["metadata"]["generation"]
        async with asyncio.timeout(EDIT_SECONDS):
            await self._until(lambda: self._observed(number) >= generation)
            seen = time.monotonic()
            await self._until(lambda: self._observed(number) >= generation and self._ready(number))
        return seen - began, time.monotonic() - began

    def _observed(self, number: int) -> int:
        item = self._informer.get(f"c{number}", NAMESPACE) or {}
        return int((item.get("status") or {}).get("observedGeneration", 0))

    def _ready(self, number: int) -> bool:
        item = self._informer.get(f"c{number}", NAMESPACE)
        return (
            item is not None
            and condition_true(item, "Ready")
            and self._observed(number) == item["metadata"]["generation"]
        )

    async def _create(self, number: int, window: asyncio.Semaphore) -> None:
        spec = {"replicas": self._members, "consensus": {"promoteAfter": "30s"}}
        body = {"metadata": {"name": f"c{number}"}, "spec": spec}
        async with window:
            await self.client.create(CLUSTERS, body, NAMESPACE)
            while not self._ready(number):
                await asyncio.sleep(POLL_SECONDS)

    async def _until(self, true: Any) -> None:
        while not true():
            self._changed.clear()
            await self._changed.wait()


@asynccontextmanager
async def bench(directory: Path, members: int) -> AsyncIterator[Bench]:
    """Runs the playground, the operator and the fakes. Raises RuntimeError on exit if the fakes had failures."""
    policy, audit_log = directory / "audit-policy.json", directory / "audit.log"
    policy.write_text(json.dumps(_AUDIT_POLICY))
    flags = (f"--audit-policy-file={policy}", f"--audit-log-path={audit_log}", f"--audit-log-maxsize={_AUDIT_LOG_MB}")
    with playground(directory, "--no-kubelet", *(f"--apiserver-arg={flag}" for flag in flags)) as kubectl:
        async with ApiClient.from_kubeconfig(kubectl.kubeconfig) as client, Fleet(client, FLEET_NODES) as fleet:
            found = Bench(client, Operator(directory / "state", audit_log), members)
            try:
                yield found
            finally:
                await found.close()
            if fleet.failures:
                raise RuntimeError("; ".join(fleet.failures[:5]))


async def measure_idle(found: Bench, seconds: float) -> tuple[Requests, float]:
    """Returns the operator's requests and CPU time during an idle period."""
    requests, cpu = found.operator.requests(), found.operator.cpu_seconds()
    await asyncio.sleep(seconds)
    return found.operator.requests() - requests, found.operator.cpu_seconds() - cpu


async def edits(found: Bench, count: int) -> tuple[list[tuple[float, float]], Requests, float]:
    """Edits different clusters in sequence. Returns the times of each edit, all requests, and the total seconds."""
    requests, began, taken = found.operator.requests(), time.monotonic(), []
    for i in range(count):
        taken.append(await found.edit(i * max(1, found.clusters // count) % found.clusters, 31 + i))
    return taken, found.operator.requests() - requests, time.monotonic() - began


async def measure(found: Bench, clusters: int, rest_seconds: float) -> Size:
    """Takes the measurements for one number of clusters."""
    began = time.monotonic()
    await found.grow(clusters)
    print(
        f"{clusters} clusters are ready ({time.monotonic() - began:.0f} s); measuring ...", file=sys.stderr, flush=True
    )
    await asyncio.sleep(SETTLE_SECONDS)
    requests, cpu = await measure_idle(found, rest_seconds)
    memory = found.operator.memory_bytes()
    taken, asked, seconds = await edits(found, EDITS)
    meanwhile = requests.total() / rest_seconds * seconds
    return Size(
        clusters=clusters,
        edit_seen_seconds=[seen for seen, _ in taken],
        edit_done_seconds=[done for _, done in taken],
        requests_per_edit=(asked.total() - meanwhile) / EDITS,
        requests_per_hour={" ".join(k): n / rest_seconds * HOUR for k, n in sorted(requests.items())},
        cpu_seconds_per_hour=cpu / rest_seconds * HOUR,
        memory_bytes=memory,
    )


async def with_broken_clusters(found: Bench, rest_seconds: float) -> str:
    """Reports the cost of clusters that cannot start, and the duration of edits to the other clusters meanwhile."""
    _, before = await measure_idle(found, rest_seconds)
    for number in range(BROKEN):
        spec = {"replicas": 3, "storage": {"storageClassName": "no-such-class"}}
        await found.client.create(CLUSTERS, {"metadata": {"name": f"broken{number}"}, "spec": spec}, NAMESPACE)
    await asyncio.sleep(SETTLE_SECONDS)
    requests, cpu = await measure_idle(found, rest_seconds)
    done = [seconds for _, seconds in (await edits(found, EDITS))[0]]
    return (
        f"With {BROKEN} broken clusters, an edit is applied after {percentile(done, 0.5) * 1000:.0f} ms (p50), "
        f"{percentile(done, 0.99) * 1000:.0f} ms (p99). The idle operator uses {cpu / rest_seconds:.3f} CPUs "
        f"({before / rest_seconds:.3f} without them) and sends {requests.total() / rest_seconds:.1f} requests/s."
    )


def percentile(values: Sequence[float], part: float) -> float:
    """A percentile, by the nearest rank."""
    found = sorted(values)
    return found[min(len(found) - 1, int(len(found) * part))]


def marginal(sizes: Sequence[Size], figure: str) -> list[float]:
    """Returns the cost of each additional cluster between consecutive fleet sizes."""
    steps = itertools.pairwise(sizes)
    return [(getattr(b, figure) - getattr(a, figure)) / (b.clusters - a.clusters) for a, b in steps]


def verdict(sizes: Sequence[Size], figure: str, noise: float) -> str:
    """Reports whether a cluster costs the same among many as among few. Costs below ``noise`` count as ``noise``."""
    if len(sizes) < 3:
        return "-"
    few, many = marginal(sizes, figure)[-2:]
    ratio = max(many, noise) / max(few, noise)
    return f"{ratio:.2f}x, {'flat' if ratio <= FLAT else 'GROWS'}"


def table(sizes: Sequence[Size]) -> str:
    """Formats all measurements, with one column for each fleet size."""
    rows: list[tuple[str, list[str], str]] = []
    for name, figure in (("observed", "edit_seen_seconds"), ("applied", "edit_done_seconds")):
        for label, part in (("p50", 0.5), ("p99", 0.99)):
            values = [f"{percentile(getattr(s, figure), part) * 1000:.0f}" for s in sizes]
            rows.append((f"one edit, {name}, {label}, ms", values, "-"))
    rows.append(("requests per edit", [f"{s.requests_per_edit:.1f}" for s in sizes], "-"))
    for kind in sorted({kind for s in sizes for kind in s.requests_per_hour}):
        rows.append((f"per idle hour: {kind}", [f"{s.requests_per_hour.get(kind, 0):.0f}" for s in sizes], "-"))
    full = [f"{s.clusters * FULL_READ_REQUESTS * HOUR / FULL_READ_SECONDS:.0f}" for s in sizes]
    rows.append(("per idle hour: requests of full reads (calculated)", full, "-"))
    for label, figure, scale, noise in (
        ("per idle hour: all measured requests", "all_requests_per_hour", 1, 5.0),
        ("per idle hour: CPU seconds", "cpu_seconds_per_hour", 1, 0.2),
        ("resident memory, MiB", "memory_bytes", 1 << 20, 32 << 10),
    ):
        values = [f"{getattr(s, figure) / scale:.1f}" for s in sizes]
        rows.append((label, values, verdict(sizes, figure, noise)))
        each = [f"{value / scale:.2f}" for value in marginal(sizes, figure)]
        rows.append((f"{label}, per additional cluster", ["-", *each], "-"))
    head = ["figure", *(f"{s.clusters} clusters" for s in sizes), "cost per cluster, large fleet / small fleet"]
    lines = ["| " + " | ".join(head) + " |", "| " + " | ".join("---" for _ in head) + " |"]
    return "\n".join([*lines, *("| " + " | ".join([name, *values, word]) + " |" for name, values, word in rows)])


def sizes_of(most: int) -> list[int]:
    """Returns the fleet sizes to measure: one cluster, a quarter of ``most``, and ``most``."""
    return sorted({1, max(1, most // 4), most})


async def run(options: argparse.Namespace, directory: Path) -> tuple[list[Size], str]:
    """Measures all sizes in ascending order on one operator. Also returns the report on broken clusters."""
    async with bench(directory, options.members) as found:
        sizes = []
        for count in sizes_of(options.clusters):
            sizes.append(await measure(found, count, options.rest))
            print(table(sizes), file=sys.stderr, flush=True)
        return sizes, await with_broken_clusters(found, options.rest)


def main() -> int:
    """Returns 0 if no cost per cluster grows with the fleet."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clusters", type=int, default=200, help="maximum number of clusters; 0 skips this part")
    parser.add_argument("--members", type=int, default=3, help="number of members per cluster")
    parser.add_argument("--rest", type=float, default=125.0, help="duration of each idle measurement, in seconds")
    parser.add_argument("--starts", type=int, default=5, help="number of cluster starts to time with real members")
    options = parser.parse_args()
    result: dict[str, Any] = {"options": vars(options), "load": os.getloadavg()}
    text = []
    if options.clusters:
        with tempfile.TemporaryDirectory() as directory:
            sizes, broken = asyncio.run(run(options, Path(directory)))
        result["sizes"] = [asdict(size) for size in sizes]
        text += [table(sizes), broken]
    if options.starts:
        found = starts(options.starts)
        result["starts"] = found
        text.append(report_starts(found))
    (ROOT / "build" / "bench").mkdir(parents=True, exist_ok=True)
    (ROOT / "build" / "bench" / "operator.json").write_text(json.dumps(result, indent=1))
    print("\n\n".join(text))
    return 1 if "GROWS" in "".join(text) else 0


if __name__ == "__main__":
    sys.exit(main())
