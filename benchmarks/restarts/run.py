"""Runs events on one store, and prints the failed requests with their errors.

    python -m benchmarks.restarts.run kill-leader stop-leader --store disk --rounds 5

Each round has a new cluster. The logs of the members and of the client are kept in build/bench/restarts/.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from benchmarks.etcd_binary import etcd_directory
from benchmarks.restarts.events import EVENTS, Trial
from benchmarks.restarts.hosts import ADDRESSES, ISOLATED, Host, create_network
from benchmarks.security import Security
from tests.support import steady_client
from tests.support.server.processes import Cluster
from tools import ROOT

_LOGS = ROOT / "build" / "bench" / "restarts"
_ROUND_SECONDS = 600
_CHILD = "import sys; from benchmarks.restarts.run import run_isolated; run_isolated(*sys.argv[1:])"


def measure(
    event: str, store: str, etcd: Path, disk: Path | None = None, scale: float = 1.0, label: str = "last"
) -> dict[str, float]:
    """Runs one round in namespaces of its own, prints its errors, and returns its figures."""
    steady_client.binary()  # The child process cannot download anything.
    logs = _LOGS / f"{event}-{store}-{label}"
    logs.mkdir(parents=True, exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with tempfile.TemporaryDirectory(prefix="restarts-", dir=disk) as directory:
        command = [*ISOLATED, sys.executable, "-c", _CHILD, event, store, str(etcd), directory, str(scale)]
        done = subprocess.run(
            command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=_ROUND_SECONDS, check=False
        )
        for log in Path(directory).glob("*/log"):
            shutil.copy(log, logs / f"{log.parent.name}.log")
    (logs / "client.log").write_text(done.stderr)
    if done.returncode:
        raise RuntimeError(f"{event} did not finish (see {logs}): {done.stderr[-500:]}")
    figures, errors = json.loads(done.stdout)
    for error, count in errors.items():
        print(f"  {count} x {error}", file=sys.stderr, flush=True)
    return dict(figures)


def run_isolated(name: str, store: str, etcd: str, directory: str, scale: str) -> None:
    """Runs in the child process. Prints the figures and the errors as JSON."""
    event = EVENTS[name]
    create_network()
    security = Security(Path(directory), ADDRESSES)
    make = partial(Host, etcd=Path(etcd, "etcd") if store == "etcd" else None, tls_context=security.context())
    buffers = Path("/run/buffers") if store == "adr" else None
    cluster = Cluster(Path(directory), event.members, buffers, tuple(security.flags()), make)
    members = [member for member in cluster.members if isinstance(member, Host)]
    for member in members:
        member.attach()
        if event.volume_bytes:
            member.mount_volume(event.volume_bytes)
            member.arguments += [] if member.etcd else ["--minimum-durability=process"]
    cluster.start()
    cluster.wait_for_feature_level()
    leader = cluster.leader()
    assert isinstance(leader, Host)
    security.enable_auth(leader.endpoint)
    cluster.wait_healthy()
    trial = Trial(leader, [member for member in members if member is not leader], security, float(scale))
    event.run(trial)
    report = trial.report
    failed = sum(report.errors.values())
    figures = {
        "failed": failed,
        "requests": failed + sum(report.succeeded.values()),
        "gap": report.longest_gap_seconds,
        "slowest": report.slowest_seconds,
        "seconds": report.seconds,
    }
    print(json.dumps([figures | trial.figures, report.errors]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("events", nargs="+", choices=EVENTS, metavar="EVENT", help=", ".join(EVENTS))
    parser.add_argument(
        "--store",
        choices=("disk", "adr", "etcd"),
        default="disk",
        help="RaftKV in disk mode (the default), RaftKV with log buffers on tmpfs, or etcd",
    )
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    for event in options.events:
        for number in range(1, options.rounds + 1):
            etcd = etcd_directory() if options.store == "etcd" else Path()
            figures = measure(event, options.store, etcd, label=str(number))
            print(event, *(f"{name}={round(value, 3)}" for name, value in figures.items()), flush=True)


if __name__ == "__main__":
    main()
