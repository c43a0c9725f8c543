"""A real Kubernetes cluster in containers, with RaftKV's operator installed (docs/internals/real-cluster.md)."""

from __future__ import annotations

import argparse
import os
import secrets
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.chart.helm import RenderError
from tests.deployment.cluster import hosts, setup, suite
from tests.deployment.cluster.hosts import KUBECONFIG, ClusterError
from tests.deployment.cluster.setup import WORKERS
from tests.deployment.e2e.kube import ScenarioError
from tests.deployment.image.build import BuildError, missing_prerequisite
from tools import BINARIES, EXIT_UNAVAILABLE, PackageUnavailable

_USAGE = f"""
  export KUBECONFIG={KUBECONFIG} PATH={Path(sys.executable).parent}:{BINARIES}:$PATH
  kubectl apply -f deploy/samples/three-nodes.yaml
  kubectl raftkv status demo

  docker kill {hosts.container("node-2")}     crash a host; `docker start` brings it back
  make cluster                          load a source change
  make cluster-down                     delete the cluster and its data
"""


def _missing() -> str | None:
    if os.geteuid() != 0:
        return "the cluster requires root: its volumes hold files of other users"
    absent = [program for program in ("kubectl", "nsenter") if shutil.which(program) is None]
    return f"{' and '.join(absent)} must be installed (make packages)" if absent else missing_prerequisite()


def _on_cluster(tests: Callable[[], int]) -> int:
    """Runs the tests. A cluster that was created for them is deleted afterwards, whatever the result."""
    temporary = not hosts.states()
    try:
        setup.up(WORKERS)
        return tests()
    finally:
        if temporary:
            setup.report("deleting the cluster")
            hosts.remove_all()


def main(argv: Sequence[str] | None = None) -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("images", help="only build the images and download the binaries")
    up = commands.add_parser("up", help="create the cluster, or load a source change into it")
    up.add_argument("--workers", type=int, default=WORKERS, choices=range(1, hosts.MAX_WORKERS + 1))
    commands.add_parser("down", help="delete the cluster and its data")
    e2e = commands.add_parser("e2e", help="run the tests; a cluster that is created for them is deleted afterwards")
    e2e.add_argument("--short", action="store_true", help="only the short form that CI runs")
    e2e.add_argument("--only", default="", help="select tests by name, as pytest's -k does")
    overlap = commands.add_parser("overlap", help="overlap drains, reboots, evictions, edits and operator restarts")
    overlap.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="the first seed; random if unset")
    overlap.add_argument("--seconds", type=float, default=2700, help="start no further seed after this time")
    options = parser.parse_args(argv)
    if missing := _missing():
        print(missing, file=sys.stderr)
        return EXIT_UNAVAILABLE
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # so that `finally` blocks run
    try:
        if options.command == "e2e":
            return _on_cluster(suite.run_short if options.short else lambda: suite.run_all(options.only))
        if options.command == "overlap":
            return _on_cluster(lambda: suite.run_overlap(options.seed, options.seconds))
        if options.command == "images":
            setup.build_images()
        elif options.command == "down":
            hosts.remove_all()
        else:
            setup.up(options.workers)
            print(_USAGE)
    except (BuildError, ClusterError, PackageUnavailable, RenderError, ScenarioError) as error:
        print(error, file=sys.stderr)
        return EXIT_UNAVAILABLE if isinstance(error, PackageUnavailable) else 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
