"""The argument parser of ``raftkv bench``. Help and completion import no command code."""

from __future__ import annotations

import argparse

from raftkv_node.bench.log_buffer import options as log_buffer
from raftkv_node.bench.options import LONG_LEASE_SECONDS, bounded_integer, common, node_count, ratio, seconds


def make_parser() -> argparse.ArgumentParser:
    """Builds the argument parser of ``raftkv bench``."""
    parser = argparse.ArgumentParser(
        prog="raftkv bench",
        description="Runs a workload against a server of the etcd v3 API and reports its latency. All keys start "
        "with --key-prefix.",
    )
    commands = parser.add_subparsers(dest="load", required=True, metavar="LOAD")
    shared = common()

    def add(name: str, text: str, clients: int = 100) -> argparse.ArgumentParser:
        command = commands.add_parser(name, help=text, description=text, parents=[shared])
        command.set_defaults(default_clients=clients)
        return command

    def reads(command: argparse.ArgumentParser) -> None:
        command.add_argument("--consistency", choices=["l", "s", "linearizable", "serializable"], default="l")
        command.add_argument("--no-fill", action="store_true", help="do not create the keys before reading them")

    put = add("put", "puts")
    put.add_argument("--new-keys", type=float, default=0.0, help="fraction of puts that create a new key (0 to 1)")
    txn = add("txn", "transactions: puts, or compare-and-swap on the revision last seen")
    txn.add_argument("--txn-ops", type=bounded_integer(1, 128), default=1, help="puts in each transaction (default 1)")
    txn.add_argument("--cas", action="store_true", help="compare-and-swap")
    read = add("range", "reads")
    reads(read)
    read.add_argument("--limit", type=bounded_integer(0), default=1, help="keys per response; 0 means all (default 1)")
    read.add_argument("--stream", action="store_true", help="use RangeStream (etcd 3.7 or later) instead of Range")
    mixed = add("mixed", "puts and reads")
    reads(mixed)
    mixed.add_argument("--ratio", type=ratio(2), default=(1, 9), help="puts:reads (default 1:9)")
    for name, text, watchers in (
        ("watch", "watch event throughput, with puts at full speed", 100),
        ("watch-latency", "watch event latency, with one put at a time", 100),
    ):
        command = add(name, text, 100 if name == "watch" else 1)
        command.add_argument(
            "--watchers",
            type=bounded_integer(1),
            default=watchers,
            help="number of watchers; each receives every put (default 100)",
        )
        command.add_argument(
            "--streams", type=bounded_integer(1), default=10, help="number of watch streams (default 10)"
        )
    kubernetes = add("kubernetes", "kube-apiserver's requests: paginated lists, watches, compare-and-swap, gets")
    kubernetes.add_argument("--mix", type=ratio(3), default=(1, 80, 19), help="lists:updates:gets (default 1:80:19)")
    kubernetes.add_argument(
        "--page", type=bounded_integer(1), default=500, help="keys in a page of a list (default 500)"
    )
    kubernetes.add_argument(
        "--watchers",
        type=bounded_integer(0),
        default=10,
        help="number of watchers; each receives every update (default 10)",
    )
    kubernetes.add_argument(
        "--streams", type=bounded_integer(1), default=10, help="number of watch streams (default 10)"
    )
    kubernetes.add_argument(
        "--cached-gets",
        action="store_true",
        help="serve gets as Kubernetes 1.38 does: read the revision, and wait until a watch has reached it",
    )
    kubernetes.add_argument(
        "--other-writes",
        type=bounded_integer(0, 1_000_000),
        default=0,
        metavar="WEIGHT",
        help="add another tenant's puts, which no watcher receives, as a fourth part of --mix (default 0)",
    )
    kubernetes.add_argument("--no-fill", action="store_true", help="do not create the objects first")
    beats = kubernetes.add_argument_group("simulated Kubernetes nodes, instead of --mix")
    beats.add_argument(
        "--nodes",
        type=node_count,
        metavar="N|max",
        help="simulate the heartbeats of N nodes for --duration (default 30s); max finds the most that the cluster "
        "sustains",
    )
    beats.add_argument(
        "--p999", type=seconds, default=0.01, help="maximum p99.9 renewal latency for --nodes max (default 10ms)"
    )
    beats.add_argument(
        "--confirm",
        type=seconds,
        metavar="DURATION",
        help="confirm the result of --nodes max with a trial of this length, and lower it until such a trial passes; "
        "12m includes two compactions",
    )
    beats.add_argument(
        "--api-servers",
        type=bounded_integer(1, 100),
        default=3,
        help="number of API servers that watch and list the nodes' objects (default 3)",
    )
    add("lease", "grant, renew and revoke leases")
    add("lease-grant", f"grant leases with a TTL of {LONG_LEASE_SECONDS} seconds")
    keep = add("lease-keepalive", "renew leases, with one keep-alive stream per client")
    keep.add_argument(
        "--leases", type=bounded_integer(1), default=10_000, help="number of leases to grant in advance (default 10000)"
    )
    log_buffer.add_flags(commands.add_parser("log-buffer", help=log_buffer.SUMMARY, description=log_buffer.SUMMARY))
    return parser
