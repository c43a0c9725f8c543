"""Starts a cluster, and simulates Kubernetes nodes on it through two compactions.

    python -m benchmarks.max_nodes adr|disk|etcd [--nodes N] [--members 3] [--disk DIR] [options of raftkv bench]

`adr` is RaftKV with log buffers on tmpfs, and `disk` is RaftKV in disk mode. The benchmark runs `raftkv bench
kubernetes` against all members, with TLS. It logs in as root, because it compacts. Without `--nodes`, it searches for
the largest number that the cluster sustains. Further options, such as `--p999 50ms`, are passed to that command.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from raftkv_node.bench import cli

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory

_QUOTA = ("--quota-backend-bytes", str(16 << 30))
_TWO_COMPACTIONS = "11m"


def main() -> int:
    """Runs the benchmark and returns the exit code of `raftkv bench`."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("store", choices=("adr", "disk", "etcd"))
    parser.add_argument("--nodes", default="max", help="default: search for the maximum")
    parser.add_argument("--members", type=int, choices=(1, 3, 5), default=3, help="default: 3")
    parser.add_argument(
        "--disk", type=Path, default=Path("/var/tmp"), help="directory for the data (default: /var/tmp)"
    )
    options, passed_on = parser.parse_known_args()
    interrupt_on_sigterm()
    cluster: Cluster
    if options.store == "etcd":
        cluster = EtcdCluster(options.members, etcd_directory(), options.disk, _QUOTA, login="password")
    else:
        log_buffers = Path("/dev/shm") if options.store == "adr" else None
        cluster = RaftKVCluster(options.members, options.disk, log_buffers, _QUOTA, login="password")
    with cluster:
        load = ("--nodes", options.nodes, "--confirm" if options.nodes == "max" else "--duration", _TWO_COMPACTIONS)
        return cli.main(["kubernetes", *cluster.client_flags("root"), *load, *passed_on])


if __name__ == "__main__":
    sys.exit(main())
