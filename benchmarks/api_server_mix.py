"""The stage that measures the members' CPU time under a real kube-apiserver, while it is idle and under a steady mix.

The mix is that of a cluster with 1,000 nodes. Each node renews its Lease every ten seconds. Pods are replaced,
ConfigMaps are updated, and one client watches each resource. Together they cause about 130 writes a second. No
controller runs. The API server compacts every five minutes, which is after the end of the stage.
"""

from __future__ import annotations

import http.client
import json
import math
import random
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime
from typing import Any

from benchmarks.clusters import Cluster
from benchmarks.stages import Figures, Wanted
from tests.interop.control_plane.control_plane import START_SECONDS, ApiServer

_NODES = 1000
_PODS = 200
_CONFIG_MAPS = 100
_RENEWAL_SECONDS = 10
_CHANGE_SECONDS = 300
"""For each node, one pod is replaced and one ConfigMap is updated in this time."""
_LIST_SECONDS = 10
_IDLE_SECONDS = 15
_MIX_SECONDS = 20
_SETTLE_SECONDS = 5
"""Covers the backend commit that follows a phase's last write."""
_MIN_SECONDS = 1.0
_MAX_LAG_SECONDS = 2.0
_WORKERS = 16

_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_POD_LIST, _CONFIG_MAP_LIST, _EVENTS = (f"/api/v1/namespaces/default/{one}" for one in ("pods", "configmaps", "events"))
_PHASES = ("Pending", "Running")
_WRITES_PER_POD = 3 + len(_PHASES)
"""A replacement creates and binds a pod, updates its status for each phase, and deletes an older pod."""


def _text(seed: str, length: int) -> str:
    return random.Random(seed).randbytes(length // 2).hex()


def _pod(number: int) -> dict[str, Any]:
    """Returns a pod with two containers. The pods of one workload differ only in their names."""
    workload = number % 64
    volumes = [f"volume-{at}" for at in range(3)]
    containers = [
        {
            "name": f"container-{at}",
            "image": f"images.example/workload-{workload}:{at}",
            "env": [{"name": f"SETTING_{n}", "value": _text(f"{workload}/{at}/{n}", 24)} for n in range(14)],
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080 + at}},
            "volumeMounts": [{"name": name, "mountPath": f"/etc/{name}"} for name in volumes],
        }
        for at in range(2)
    ]
    return {
        "metadata": {"name": f"pod-{number}", "labels": {"app": f"workload-{workload}"}},
        "spec": {"containers": containers, "volumes": [{"name": one, "configMap": {"name": one}} for one in volumes]},
    }


class _Clients:
    """The kubelets and controllers of the mix. Each thread has one connection. A failed request raises."""

    def __init__(self, api: ApiServer, wanted: Wanted, cleanup: ExitStack) -> None:
        self.nodes, self.pods, self.config_maps = map(wanted.calls, (_NODES, _PODS, _CONFIG_MAPS))
        self._api, self._cleanup = api, cleanup
        self._context = ssl.create_default_context(cafile=api.authority)
        self._thread = threading.local()
        self._leases: dict[int, dict[str, Any]] = {}

    def call(self, method: str, path: str, body: object = None) -> Any:
        if not hasattr(self._thread, "connection"):
            address = self._api.url.removeprefix("https://")
            connection = http.client.HTTPSConnection(address, context=self._context, timeout=START_SECONDS)
            self._thread.connection = self._cleanup.enter_context(closing(connection))
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {**self._api.headers, "Content-Type": kind}
        self._thread.connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = self._thread.connection.getresponse()
        text = response.read()
        if response.status >= http.client.MULTIPLE_CHOICES:
            raise RuntimeError(f"{method} {path} returned {response.status}: {text[:300]!r}")
        return json.loads(text)

    def renew_lease(self, number: int) -> None:
        """Creates a node's Lease, or renews it if it exists."""
        node = number % self.nodes
        name, known = f"node-{node}", self._leases.get(node)
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now}
        lease = {"metadata": known or {"name": name}, "spec": spec}
        stored = self.call("PUT", f"{_LEASES}/{name}", lease) if known else self.call("POST", _LEASES, lease)
        self._leases[node] = {field: stored["metadata"][field] for field in ("name", "uid", "resourceVersion")}

    def create_pod(self, number: int) -> None:
        self.call("POST", _POD_LIST, _pod(number))

    def replace_pod(self, number: int) -> None:
        """Starts a new pod with the requests of a scheduler and a kubelet, and deletes the pod of that number."""
        name = f"pod-{self.pods + number}"
        path = f"{_POD_LIST}/{name}"
        self.create_pod(self.pods + number)
        self.call("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": f"node-{number}"}})
        for phase in _PHASES:
            pod = self.call("GET", path)
            statuses = [
                {"name": one["name"], "ready": phase == "Running", "image": one["image"], "imageID": _text(name, 64)}
                for one in pod["spec"]["containers"]
            ]
            self.call("PATCH", f"{path}/status", {"status": {"phase": phase, "containerStatuses": statuses}})
            about = {"kind": "Pod", "namespace": "default", "name": name}
            event = {"metadata": {"name": f"{name}.{phase.lower()}"}, "reason": phase, "involvedObject": about}
            self.call("POST", _EVENTS, event)
        self.call("DELETE", f"{_POD_LIST}/pod-{number}?gracePeriodSeconds=0")

    def _config_map(self, number: int, version: str) -> dict[str, Any]:
        data = {f"file-{at}": _text(f"{version}/{number}/{at}", 400) for at in range(8)}
        return {"metadata": {"name": f"config-{number % self.config_maps}"}, "data": data}

    def create_config_map(self, number: int) -> None:
        self.call("POST", _CONFIG_MAP_LIST, self._config_map(number, "created"))

    def update_config_map(self, number: int) -> None:
        config_map = self._config_map(number, "updated")
        self.call("PUT", f"{_CONFIG_MAP_LIST}/{config_map['metadata']['name']}", config_map)

    def list_page(self, number: int) -> None:
        """Reads the first page of each resource in rotation."""
        self.call("GET", f"{(_POD_LIST, _CONFIG_MAP_LIST, _EVENTS)[number % 3]}?limit=100")


def _schedule(
    counts: dict[Callable[[int], None], int], seconds: float
) -> list[tuple[float, Callable[[int], None], int]]:
    """Returns the start time, the job and its number for each run of a job. Arrivals are random and repeatable."""
    chance, runs = random.Random(1), []
    for job, count in counts.items():
        starts = sorted(chance.uniform(0, seconds) for _ in range(count))
        runs += [(start, job, number) for number, start in enumerate(starts)]
    return sorted(runs, key=lambda run: run[0])


def _run_mix(api: ApiServer, clients: _Clients, pool: ThreadPoolExecutor, seconds: float, wanted: Wanted) -> None:
    """Runs the mix, and raises unless every request succeeds and the watches receive an event for each write."""
    renewals, changes = (math.ceil(clients.nodes * seconds / period) for period in (_RENEWAL_SECONDS, _CHANGE_SECONDS))
    counts: dict[Callable[[int], None], int] = {
        clients.renew_lease: renewals,
        clients.replace_pod: changes,
        clients.update_config_map: changes,
        clients.list_page: math.ceil(seconds / _LIST_SECONDS),
    }
    events = {
        _LEASES: renewals,
        _POD_LIST: changes * _WRITES_PER_POD,
        _CONFIG_MAP_LIST: changes,
        _EVENTS: changes * len(_PHASES),
    }
    revision = clients.call("GET", f"{_EVENTS}?limit=1")["metadata"]["resourceVersion"]
    query = f"?watch=1&resourceVersion={revision}&timeoutSeconds={math.ceil(seconds + START_SECONDS / 2)}"
    watches = {path: pool.submit(api.watched, path + query, count) for path, count in events.items()}
    began, jobs = time.monotonic(), []
    for start, job, number in _schedule(counts, seconds):
        time.sleep(max(0.0, began + start - time.monotonic()))
        jobs.append(pool.submit(job, number))
    for submitted in jobs:
        submitted.result()
    if (lag_seconds := time.monotonic() - began - seconds) > _MAX_LAG_SECONDS:
        wanted.notes.append(f"the API server finished the mix {lag_seconds:.0f} s late")
    for path, watch in watches.items():
        received = sum(event["type"] != "ERROR" for event in watch.result())
        if received != events[path]:
            raise RuntimeError(f"the watch of {path} received {received} of {events[path]} events")
    time.sleep(max(0.0, -lag_seconds))


@contextmanager
def _api_server(cluster: Cluster) -> Iterator[ApiServer]:
    """Runs an API server on all members. It logs in as root, because it requests their status and compacts."""
    assert cluster.security is not None
    root = cluster.security.root_certificate
    flags = (
        *(f"--etcd-cafile={cluster.security.ca_file}", f"--etcd-certfile={root.cert}", f"--etcd-keyfile={root.key}"),
        "--disable-admission-plugins=ServiceAccount",  # No controller creates the default ServiceAccount.
    )
    api = ApiServer(cluster.members[0].folder / "api", [f"https://{one.endpoint}" for one in cluster.members], flags)
    api.start()
    try:
        api.wait_ready()
        yield api
        api.check_running()
        if errors := api.store_errors():
            raise RuntimeError(f"the API server logged an error of its store: {errors[0]}")
    finally:
        api.kill()


def under_api_server(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the CPU seconds that all members use per second in each phase, and the mix's writes per second."""
    target, found = cluster.target(), Figures()

    @contextmanager
    def phase(name: str) -> Iterator[None]:
        revision, cpu_seconds, began = target.revision(), cluster.cpu_seconds(), time.monotonic()
        yield
        seconds = time.monotonic() - began
        found[name] = (cluster.cpu_seconds() - cpu_seconds) / seconds
        found[f"{name}-writes"] = (target.revision() - revision) / seconds

    # The API server is killed before the pool is joined, which ends the watches after a failure.
    with ExitStack() as connections, ThreadPoolExecutor(_WORKERS) as pool, _api_server(cluster) as api:
        clients = _Clients(api, wanted, connections)
        list(pool.map(clients.create_pod, range(clients.pods)))
        list(pool.map(clients.create_config_map, range(clients.config_maps)))
        list(pool.map(clients.renew_lease, range(clients.nodes)))
        time.sleep(_SETTLE_SECONDS * wanted.scale)
        with phase("idle"):
            time.sleep(max(_IDLE_SECONDS * wanted.scale, _MIN_SECONDS))
        with phase("mix"):
            _run_mix(api, clients, pool, max(_MIX_SECONDS * wanted.scale, _MIN_SECONDS), wanted)
    return found
