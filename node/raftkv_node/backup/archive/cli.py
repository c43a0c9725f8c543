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
from raftkv_node.backup.owners import owner_from
from raftkv_node.backup.storage.locations import open_storage
from raftkv_node.backup.storage.storage import Deleted, NotStored
from raftkv_node.remote.connection import access_from
from raftkv_node.util import signals
from raftkv_node.util.threads import side_job
from raftkv_node.util.usage import print_error

from . import catalogue
from .archiver import Archiver, Plan
from .catalogue import format_time
from .drill import Drill
from .packed_storage import PackedStorage
from .parsers import make_parser, status_parser
from .progress import serve

STOP_SECONDS = 15.0
"""Time for finishing the current upload after a signal. The next archiver repeats an unfinished upload."""
_MISTAKEN_COMMANDS = {
    **dict.fromkeys(("list", "ls", "show", "info", "status", "verify"), "raftkv archive status FROM"),
    "restore": "raftkv snapshot restore",
    "help": "raftkv archive --help",
}
"""Destinations that were probably meant as subcommands. They remain valid names of directories."""


def main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv archive ARGUMENTS`` and returns the exit code."""
    if arguments[:1] == ["status"]:
        return run_command(status_parser(), arguments[1:], _status)
    return run_command(make_parser(), arguments, _archive, EXIT_FAILED)


def _archive(args: argparse.Namespace) -> None:
    if meant := _MISTAKEN_COMMANDS.get(args.place):
        print_error(
            f"raftkv archive: warning: archiving into the directory ./{args.place}; did you mean `{meant}`? "
            f"Press Ctrl-C to stop, or write ./{args.place} to avoid this warning"
        )
    if args.password_file is not None and not (args.user and os.access(args.password_file, os.R_OK)):
        raise ValueError(f"--password-file requires --user, and {args.password_file} must be readable")
    access = access_from(args, one_scheme=True)
    plan = Plan(args.every, args.snapshot_every, args.keep, args.keep_snapshots, owner_from(args), args.afresh)
    log = partial(print, "raftkv archive:", file=sys.stderr, flush=True)
    if args.keys is not None:
        args.keys.identities()  # Merges, drills and restarts read the archive.
        args.keys.recipients()  # An unusable key must fail before the archive is marked as encrypted.
    storage = PackedStorage(open_storage(args.place), args.keys, args.compress)
    archiver = Archiver(ClusterClient(access), storage, plan, log)
    archiver.progress.drill_every_seconds = args.drill_every
    drill = Drill(ClusterClient(access), storage, archiver.progress, log, archiver.report_damage)
    threading.excepthook = archiver.progress.report_thread
    if args.listen is not None:
        serve(archiver.progress, *args.listen)
    stop = threading.Event()
    with signals.handled(lambda _: stop.set(), (signal.SIGTERM, signal.SIGINT), STOP_SECONDS, exit_code=0):
        if args.drill_every:
            side_job("drill", partial(drill.run, stop)).start()
        archiver.run(stop)
        drill.close()


def _status(args: argparse.Namespace) -> int:
    """Runs ``raftkv archive status``, which prints the restorable ranges, and returns the exit code."""
    try:
        found = catalogue.read(open_storage(args.place))
    except NotStored as error:
        problem = error if isinstance(error, Deleted) else f"{args.place} is not an archive"
        print(f"raftkv archive status: {problem}", file=sys.stderr)
        return EXIT_FAILED
    newest, spans = found.newest(), [span for chain in found.chains() for span in chain.spans()]
    if args.json:
        document = {
            "cluster_id": f"{found.cluster_id:x}",
            "restorable": [
                {
                    "first_revision": span.first_revision,
                    "last_revision": span.last_revision,
                    "from": format_time(span.first_time),
                    "to": format_time(span.last_time),
                }
                for span in spans
            ],
            "age_seconds": None if newest is None else round(time() - newest.time / 1000, 1),
            "snapshots": len(found.bases),
        }
        print(json.dumps(document))
        return 0
    print(f"archive of cluster {found.cluster_id:x}, {len(found.bases)} snapshots")
    for span in spans:
        print(f"can be restored: {span}")
    if newest is None:
        print("nothing can be restored yet: the archive has no complete snapshot")
    else:
        print(f"the archive was last up to date {time() - newest.time / 1000:.0f} s ago")
    return 0
