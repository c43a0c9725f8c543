"""``raftkv archive``: continuously archives a running cluster, or reports the contents of an archive."""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import threading
from collections.abc import Sequence
from functools import partial
from time import time

from raftkv_node.backup.archive.cluster_client import ClusterClient
from raftkv_node.backup.command import EXIT_FAILED, run_command
from raftkv_node.backup.keys import add_key_file
from raftkv_node.backup.storage import Deleted, NotStored, open_storage
from raftkv_node.remote import flags
from raftkv_node.remote.connection import access_from
from raftkv_node.util.listen import listen_address
from raftkv_node.util.units import parse_duration
from raftkv_node.util.usage import add_json

from . import catalogue
from .archiver import Archiver, Plan
from .catalogue import format_time
from .drill import Drill
from .packed_storage import PackedStorage
from .progress import serve


def _seconds(text: str) -> float:
    try:
        seconds = parse_duration(text, days=True)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not seconds:
        raise argparse.ArgumentTypeError(f"{text!r} must be above 0")
    return seconds


def _count(text: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number")
    return int(text)


def make_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv archive``."""
    parser = argparse.ArgumentParser(
        prog="raftkv archive",
        description="Continuously stores snapshots and log entries of a running cluster, so that any revision or "
        "point in time can be restored. It can safely be killed and restarted. To list the restorable ranges, run "
        "raftkv archive status FROM.",
    )
    parser.add_argument("place", metavar="TO", help="a directory, or s3://BUCKET/PREFIX (docs/reference/storage.md)")
    flags.add_endpoints(parser)
    flags.add_credentials(parser)
    flags.add_admin_token(parser, "--token-file")
    add_key_file(parser, writes=True)
    parser.add_argument("--every", type=_seconds, default=5.0, help="how often new entries are stored (default 5s)")
    parser.add_argument(
        "--snapshot-every", type=_seconds, default=86400.0, help="how often a snapshot is taken (default 1d)"
    )
    parser.add_argument(
        "--keep", type=_seconds, default=7 * 86400.0, help="how long every point in time stays restorable (default 7d)"
    )
    parser.add_argument(
        "--keep-snapshots", type=_count, default=0, help="maximum number of snapshots to keep (default: no maximum)"
    )
    parser.add_argument(
        "--drill-every",
        type=_seconds,
        default=0.0,
        help="how often to restore the archive in TMPDIR and compare it with the cluster (default: never)",
    )
    parser.add_argument("--listen", type=listen_address, metavar="HOST:PORT", help="address for /metrics and /status")
    return parser


def main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv archive ARGUMENTS`` and returns the exit code."""
    if arguments[:1] == ["status"]:
        return run_command(status_parser(), arguments[1:], _status)
    return run_command(make_parser(), arguments, _archive, EXIT_FAILED)


def _archive(args: argparse.Namespace) -> None:
    if args.password_file is not None and not (args.user and os.access(args.password_file, os.R_OK)):
        raise ValueError(f"--password-file requires --user, and {args.password_file} must be readable")
    access = access_from(args, one_scheme=True, tls_port=flags.DEFAULT_PORT)
    plan = Plan(args.every, args.snapshot_every, args.keep, args.keep_snapshots)
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    log = partial(print, "raftkv archive:", file=sys.stderr, flush=True)
    if args.keys is not None:
        args.keys.recipient()  # An unusable key must fail before the archive is marked as encrypted.
    storage = PackedStorage(open_storage(args.place), args.keys, args.compress)
    archiver = Archiver(ClusterClient(access), storage, plan, log)
    archiver.progress.drill_every_seconds = args.drill_every
    drill = Drill(ClusterClient(access), storage, archiver.progress, log, archiver.report_damage)
    if args.listen is not None:
        serve(archiver.progress, *args.listen)
    if args.drill_every:
        threading.Thread(target=drill.run, args=(stop,), name="drill", daemon=True).start()
    archiver.run(stop)
    drill.close()


def status_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv archive status``."""
    parser = argparse.ArgumentParser(
        prog="raftkv archive status", description="Lists the restorable ranges of an archive."
    )
    parser.add_argument("place", metavar="FROM", help="a directory, or s3://BUCKET/PREFIX")
    add_json(parser)
    return parser


def _status(args: argparse.Namespace) -> int:
    """Runs ``raftkv archive status``, which prints the restorable ranges, and returns the exit code."""
    try:
        found = catalogue.read(open_storage(args.place))
    except NotStored as error:
        problem = error if isinstance(error, Deleted) else f"{args.place} is not an archive"
        print(f"raftkv archive status: {problem}", file=sys.stderr)
        return EXIT_FAILED
    newest = found.newest()
    if args.json:
        document = {
            "cluster_id": f"{found.cluster_id:x}",
            "restorable": [
                {
                    "first_revision": chain.base.revision,
                    "last_revision": chain.revision,
                    "from": format_time(chain.base.time),
                    "to": format_time(chain.time),
                }
                for chain in found.chains()
            ],
            "age_seconds": None if newest is None else round(time() - newest.time / 1000, 1),
            "snapshots": len(found.bases),
        }
        print(json.dumps(document))
        return 0
    print(f"archive of cluster {found.cluster_id:x}, {len(found.bases)} snapshots")
    for chain in found.chains():
        print(f"can be restored: {chain}")
    if newest is None:
        print("nothing can be restored yet: the archive has no complete snapshot")
    else:
        print(f"the archive was last up to date {time() - newest.time / 1000:.0f} s ago")
    return 0
