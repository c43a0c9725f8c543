"""Draws images of the Grafana dashboards from the results of their queries on running clusters.

    make dashboard-pictures                              runs the clusters (about four minutes) and draws docs/images
    python -m benchmarks.dashboard_images --draw FILE    redraws from the saved results of an earlier run

Three clusters on a playground are under load. In one of them, the leader is killed, then all disk flushes stall for a
while, and then the cluster is scaled to five members.
"""

from __future__ import annotations

import argparse
import json
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from matplotlib.figure import Figure

from benchmarks.clusters import interrupt_on_sigterm
from benchmarks.dashboard_figure import Recording
from benchmarks.figures import save
from tests.deployment.e2e.kube import (
    NAME,
    ROOT,
    Kubectl,
    member_pods,
    playground,
    service_address,
    wait_until,
)
from tests.deployment.e2e.scraping import DASHBOARDS, Prometheus, scraping, series_name, substitute_variables
from tests.deployment.e2e.secure_clients import presented_certificate, secret_data
from tests.deployment.e2e.trials import DISK, PMEM_BUFFER, Trial
from tools import PackageUnavailable

_SCRAPE_SECONDS = 5
_VARIABLES = {
    "namespace": "default",
    "cluster": NAME,
    # Four scrape intervals, as in Grafana if a query's Min step is lowered to the scrape interval.
    "__rate_interval": f"{4 * _SCRAPE_SECONDS}s",
}
_PAUSE_SECONDS = 30.0
"""The pause before and after each event."""
_STALL_SECONDS = 35.0
_QUICK = {"heartbeatInterval": "100ms", "electionTimeout": "1s"}
_ACCESS: dict[str, Any] = {"tls": {"clientCertAuth": True}, "auth": {"enabled": False}}
"""The settings for a Kubernetes API server. `raftkv bench` logs in once, and a restarted member rejects that token."""


def _connection_flags(trial: Trial) -> list[str]:
    """Adds the Service's IP address to the members' certificate, and returns the flags for a connection to it."""
    kubectl, address = trial.kubectl, service_address(trial.kubectl, trial.name)
    members = member_pods(kubectl, trial.name).values()
    before = set(map(presented_certificate, members))
    trial.patch({"tls": {"names": [address.partition(":")[0]]}})
    trial.wait("new certificates", lambda: before.isdisjoint(map(presented_certificate, members)))
    flags, secret = [f"--endpoints=https://{address}"], secret_data(kubectl, f"{trial.name}-tls-client")
    for flag, key in (("cacert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")):
        file = kubectl.folder / f"{trial.name}-{key}"
        file.write_bytes(secret[key])
        flags.append(f"--{flag}={file}")
    return flags


@contextmanager
def _load(kubectl: Kubectl, name: str, rate: int, ratio: str) -> Iterator[None]:
    """Sends puts and reads of one kilobyte at a fixed rate, regardless of their response times."""
    command = [str(Path(sys.executable).with_name("raftkv")), "bench", "mixed", "--no-progress"]
    command += [*_connection_flags(Trial(kubectl, name)), f"--rate={rate}", f"--ratio={ratio}", "--duration=1h"]
    command += ["--clients=200", "--val-size=1024", "--key-space-size=5000", "--timeout=10s"]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield
        assert process.poll() is None, f"the load generator for {name} exited early"
    finally:
        process.kill()  # A process of a background job ignores SIGINT.
        process.wait(30)


def _run_events(kubectl: Kubectl, begin: float) -> list[tuple[float, str]]:
    """Disrupts and scales the observed cluster, and returns these events."""
    trial = Trial(kubectl, NAME)
    events = []

    def note(what: str) -> None:
        events.append((time.time() - begin, what))
        print(f"{events[-1][0]:4.0f} s: {what}", flush=True)

    time.sleep(_PAUSE_SECONDS)
    leader = trial.leader()
    note("leader killed")
    trial.signal(leader, signal.SIGKILL)
    time.sleep(_PAUSE_SECONDS)
    stalled = kubectl.folder / "state" / "disks-stalled"
    note("disks stall")
    stalled.touch()
    time.sleep(_STALL_SECONDS)
    note("disks resume")
    stalled.unlink()
    time.sleep(_PAUSE_SECONDS)
    note("scaled to five")
    trial.scale(5)
    trial.wait("five members", trial.matches_spec)
    time.sleep(_PAUSE_SECONDS)
    return events


def find() -> dict[str, Any]:
    """Runs the clusters and returns the results of each dashboard's queries, by panel."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-dashboards-")))
        kubectl = stack.enter_context(playground(directory))
        Trial(kubectl, NAME, logBuffer={**PMEM_BUFFER, "size": "64Mi"}, consensus=_QUICK, **_ACCESS).apply()
        Trial(kubectl, "sessions", logBuffer={**PMEM_BUFFER, "size": "16Mi"}, consensus=_QUICK, **_ACCESS).apply()
        Trial(kubectl, "settings", replicas=1, logBuffer=DISK, **_ACCESS).apply()
        for name, replicas in ((NAME, 3), ("sessions", 3), ("settings", 1)):
            trial = Trial(kubectl, name, replicas=replicas)
            trial.wait("members", trial.matches_spec)
        for name, rate, ratio in ((NAME, 300, "1:1"), ("sessions", 60, "1:3"), ("settings", 20, "1:9")):
            stack.enter_context(_load(kubectl, name, rate, ratio))
        prometheus = stack.enter_context(scraping(kubectl, directory, _SCRAPE_SECONDS))
        wait_until("scraped members", lambda: len(prometheus.series("rate(etcd_mvcc_put_total[20s])")) >= 7, 120)
        time.sleep(4 * _SCRAPE_SECONDS)  # until the rates reflect the full load
        begin = time.time()
        events = _run_events(kubectl, begin)
        end = time.time()
        return {
            "seconds": end - begin,
            "events": events,
            "found": {
                path.name: _query_panels(prometheus, json.loads(path.read_text()), begin, end) for path in DASHBOARDS
            },
        }


def _query_panels(
    prometheus: Prometheus, dashboard: Mapping[str, Any], begin: float, end: float
) -> dict[str, list[Any]]:
    variables = _variables(dashboard)
    found: dict[str, list[Any]] = {}
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            query = substitute_variables(target["expr"], variables)
            first = end if target.get("instant") else begin
            for one in prometheus.over_time(query, first, end, _SCRAPE_SECONDS):
                points = [[round(at - begin, 1), float(value)] for at, value in one["values"]]
                found.setdefault(str(panel["id"]), []).append(
                    [series_name(target["legendFormat"], one["metric"]), points]
                )
    return found


def _variables(dashboard: Mapping[str, Any]) -> dict[str, str]:
    """Returns the values of the dashboard's variables. A variable with an "All" option uses that option."""
    every = {one["name"]: one["allValue"] for one in dashboard["templating"]["list"] if one.get("includeAll")}
    return {**_VARIABLES, **every}


def draw(document: Mapping[str, Any]) -> dict[str, Figure]:
    """Returns each dashboard, by file name."""
    drawn = {}
    for path in DASHBOARDS:
        dashboard = json.loads(path.read_text())
        title, panels = dashboard["title"], dashboard["panels"]
        recording = Recording(document["found"][path.name], document["seconds"], _SCRAPE_SECONDS, document["events"])
        drawn[f"dashboard-{path.stem.removeprefix('raftkv-')}.svg"] = recording.draw(title, panels)
    return drawn


def main() -> int:
    """Collects the query results, unless saved results are given, and draws the images."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--draw", type=Path, help="file with the query results of an earlier run")
    parser.add_argument("--images", type=Path, default=ROOT / "docs" / "images", help="directory for the images")
    parser.add_argument("--into", type=Path, default=ROOT / "build" / "bench", help="directory for the query results")
    options = parser.parse_args()
    interrupt_on_sigterm()
    if options.draw:
        document = json.loads(options.draw.read_text())
    else:
        try:
            document = find()
        except PackageUnavailable as error:
            print(f"dashboard-pictures: {error}", file=sys.stderr)
            return 2
        options.into.mkdir(parents=True, exist_ok=True)
        path = options.into / "dashboards.json"
        path.write_text(json.dumps(document))
        print(f"query results saved to {path}")
    for name, figure in draw(document).items():
        save(figure, options.images / name)
    return 0


if __name__ == "__main__":
    sys.exit(main())
