"""The command line of ``raftkv bench``. It has the options of etcd's benchmark tool, plus a few more."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence
from typing import Any

from raftkv_node.bench import nodes, report, workloads
from raftkv_node.bench.max_nodes import find
from raftkv_node.bench.parsers import make_parser
from raftkv_node.bench.runner import Progress, Size, fill, grant, run
from raftkv_node.bench.target import Target
from raftkv_node.bench.workloads import LoadPlan, Watchers
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.remote.client import Access, RemoteError
from raftkv_node.remote.connection import access_from
from raftkv_node.remote.flags import parse_endpoints

from .templates import Shape

EXIT_ERRORS = 1
"""Exit code when calls failed, an endpoint was skipped, or the workload could not run."""
EXIT_INTERRUPTED = 130
_STAMP_BYTES = 16
_TRIAL_SECONDS = 30.0
_CALLS_OF_API_SERVERS = 1_000
_CONNECTIONS_EACH = 2
_NOT_WITH_NODES = (
    *("key_size", "val_size", "key_space_size", "sequential_keys", "ordered_keys", "rate", "total"),
    *("mix", "watchers", "streams", "no_fill", "cached_gets", "other_writes"),
)
_OWN_TENANT, _OTHER_TENANT = b"tenant-a/", b"tenant-b/"
"""With ``--other-writes``, these follow the key prefix. They must have the same length."""


def _shape(args: argparse.Namespace, tenant: bytes = _OWN_TENANT) -> Shape:
    prefix = args.key_prefix.encode() + (tenant if getattr(args, "other_writes", 0) else b"")
    return Shape(prefix, args.key_size, args.val_size)


def _plan(args: argparse.Namespace) -> LoadPlan:
    serializable = getattr(args, "consistency", "l").startswith("s")
    match args.load:
        case "put":
            return workloads.put()
        case "txn":
            return workloads.cas() if args.cas else workloads.txn(args.txn_ops)
        case "range":
            return workloads.read(serializable=serializable, limit=args.limit, stream=args.stream)
        case "mixed":
            return workloads.mixed(*args.ratio, serializable=serializable)
        case "watch" | "watch-latency":
            return workloads.put(Watchers(args.watchers, args.streams))
        case "kubernetes":
            watchers = Watchers(args.watchers, args.streams)
            other = workloads.other_tenant_operation(_shape(args, _OTHER_TENANT), args.other_writes)
            others = [other] if other.weight else []
            return workloads.kubernetes(args.mix, args.page, watchers, cached_gets=args.cached_gets, others=others)
        case "lease-grant":
            return workloads.grants()
        case "lease-keepalive":
            return workloads.keep_alives()
        case _:
            return workloads.lease()


def _check(parser: argparse.ArgumentParser, args: argparse.Namespace, shape: Shape) -> None:
    """Exits with a usage error if options are out of range or conflict with each other."""
    if getattr(args, "nodes", None) is not None:
        usual = parser.parse_args([args.load])
        for name in _NOT_WITH_NODES:
            if getattr(args, name, None) != getattr(usual, name, None):
                parser.error(
                    f"argument --{name.replace('_', '-')}: not allowed with --nodes, which defines its own objects "
                    "and calls"
                )
    if getattr(args, "confirm", None) is not None and args.nodes != 0:
        parser.error("argument --confirm: requires --nodes max")
    if args.rate is not None and not 0 < args.rate < 1e9:
        parser.error("argument --rate: must be above 0")
    if not 0 <= getattr(args, "new_keys", 0.0) <= 1:
        parser.error("argument --new-keys: must be between 0 and 1")
    if shape.key_bytes <= len(shape.prefix):
        parser.error(
            f"argument --key-size: {shape.key_bytes} bytes leave no room after the prefix; "
            "make keys longer or --key-prefix shorter"
        )
    if shape.digits < 16 and args.key_space_size > 16**shape.digits:
        parser.error(
            f"argument --key-space-size: a key size of {shape.key_bytes} bytes with a {len(shape.prefix)}-byte "
            f"prefix allows at most {16**shape.digits} keys"
        )
    if args.load == "txn" and args.cas and args.txn_ops != 1:
        parser.error("argument --cas: not allowed with --txn-ops")
    if getattr(args, "txn_ops", 1) > args.key_space_size:
        parser.error("argument --txn-ops: a transaction puts each key once; --key-space-size is too small")
    watches = getattr(args, "watchers", 0) > 0
    if getattr(args, "cached_gets", False) and not watches:
        parser.error("argument --cached-gets: requires at least one watcher")
    if watches and shape.value_bytes < _STAMP_BYTES:
        parser.error(f"argument --val-size: watched values need at least {_STAMP_BYTES} bytes for a timestamp")


def _access(parser: argparse.ArgumentParser, args: argparse.Namespace) -> Access:
    if (args.cacert or args.cert) and "http://" in args.endpoints:  # The result would pass for a measurement of TLS.
        parser.error("--cacert and --cert require https endpoints")
    try:
        return access_from(args, one_scheme=True)
    except ValueError as error:
        parser.error(str(error))


def _target(access: Access, timeout_seconds: float) -> Target:
    endpoints, secure = parse_endpoints(",".join(access.endpoints))
    requested = Target(endpoints, secure, access.cacert, access.cert, access.key, timeout_seconds)
    target, errors = requested.without_unresponsive()
    for error in errors:
        print(f"raftkv bench: skipping {error}", file=sys.stderr)
    return target.logged_in(access.user, access.current_password()) if access.user else target


def _size(args: argparse.Namespace) -> Size:
    clients = args.clients or args.default_clients
    total = args.total
    if total is None and args.duration is None:
        total = 10_000
    return Size(
        clients=clients,
        connections=min(clients, args.conns or max(1, (clients + 19) // 20)),
        total=total,
        duration_seconds=args.duration,
        rate=args.rate,
        key_space=getattr(args, "leases", args.key_space_size),
        sequential=args.sequential_keys,
        ordered=args.ordered_keys,
        new_keys=getattr(args, "new_keys", 0.0),
        call_timeout_seconds=args.timeout,
        seed=args.seed,
    )


def main(arguments: Sequence[str]) -> int:
    """Runs a workload, prints its results and returns the exit code."""
    parser = make_parser()
    try:
        args = parser.parse_args(arguments)
        if args.load == "log-buffer":
            from raftkv_node.bench.log_buffer.command import compare

            return compare(args)
        shape = _shape(args)
        _check(parser, args, shape)
        access = _access(parser, args)
        target = _target(access, args.dial_timeout)
        return _run(target, args, shape) or (EXIT_ERRORS if len(target.endpoints) < len(access.endpoints) else 0)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    except BrokenPipeError:
        raise  # the reader of standard output has exited
    except (RemoteError, ValueError, OSError) as error:
        print(f"raftkv bench: {error}", file=sys.stderr)
        return EXIT_ERRORS
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED


def _run(target: Target, args: argparse.Namespace, shape: Shape) -> int:
    plan, size = _plan(args), _size(args)
    if args.target_leader:
        target = target.leader_only()
    terminal = sys.stderr.isatty()
    progress = Progress(size, in_place=terminal) if args.progress or (args.progress is None and terminal) else None
    if getattr(args, "nodes", None) is not None:
        return _run_nodes(target, args, progress)
    if plan.needs_keys and not args.no_fill and (put := fill(target, size, shape)):
        print(f"created {put:,} keys for the workload to read", file=sys.stderr)
    if plan.first_lease:
        grant(target, plan, size, shape)
    outcome = run(target, plan, size, shape, on_interval=progress, interval_seconds=args.interval)
    if progress is not None:
        progress.end()
    if args.json:
        print(json.dumps(report.as_json(outcome)))
    else:
        print(report.as_text(outcome, precise=args.precise))
    if outcome.interrupted:
        return EXIT_INTERRUPTED
    return EXIT_ERRORS if outcome.errors or outcome.snapshot.failure else 0


def _run_nodes(target: Target, args: argparse.Namespace, progress: Progress | None) -> int:
    beats = nodes.Heartbeats(args.nodes, args.api_servers, args.page, args.key_prefix.encode())
    clients = args.clients or _CALLS_OF_API_SERVERS
    size = Size(
        clients=clients,
        connections=min(clients, args.conns or _CONNECTIONS_EACH * args.api_servers),
        total=None,
        duration_seconds=args.duration or _TRIAL_SECONDS,
        call_timeout_seconds=min(args.timeout, nodes.CALL_SECONDS),
        seed=args.seed,
    )
    watch: dict[str, Any] = {"on_interval": progress, "interval_seconds": args.interval}
    if args.nodes:
        result = nodes.run_heartbeats(target, beats, size, compactor=nodes.Compactor(target, beats.prefix), **watch)
    else:
        found = find(target, beats, size, args.p999, confirm_seconds=args.confirm, **watch)
        if found is None:
            raise RemoteError(f"p99.9 of renewals is above {args.p999 * 1e3:g} ms even with a few nodes")
        result = found
    if progress is not None:
        progress.end()
    if args.json:
        print(json.dumps(result.as_json()))
    else:
        print(result.as_text())
        if not args.nodes:
            limit = f"{args.p999 * 1e3:g} ms"
            print(f"\nThis cluster sustains {result.heartbeats.nodes:,} nodes with p99.9 of renewals within {limit}.")
    if result.outcome.interrupted:
        return EXIT_INTERRUPTED
    return EXIT_ERRORS if result.missed or result.outcome.errors or result.outcome.snapshot.failure else 0
