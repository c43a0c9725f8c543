"""The command line of `raftkv follow`."""

from __future__ import annotations

import argparse
import os
import signal
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from raftkv_node.backup.command import EXIT_FAILED, run_command
from raftkv_node.backup.errors import SnapshotFileError
from raftkv_node.follow.cutover import Cutover, promote
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.replicator import Replicator
from raftkv_node.follow.source import Rate, Source
from raftkv_node.follow.source_shutdown import CLOSED_SECONDS
from raftkv_node.follow.target import Target
from raftkv_node.remote import flags
from raftkv_node.remote.client import Interrupted, Remote, RemoteError, Unfinished
from raftkv_node.remote.connection import access_from
from raftkv_node.util.listen import listen_address
from raftkv_node.util.scratch import delete_abandoned

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
_DESCRIPTION = """Replicates a running etcd or RaftKV cluster (the source) into an empty RaftKV cluster, and keeps it up
to date. Every key keeps its revisions, version and lease. The command can safely be stopped and restarted. Until the
cutover, the replica cluster serves reads and rejects writes."""


def parser() -> argparse.ArgumentParser:
    """Returns the argument parser of `raftkv follow`."""
    command = argparse.ArgumentParser(prog="raftkv follow", description=_DESCRIPTION)
    command.add_argument("--source", default=(), metavar="URLS", help="endpoints of the cluster to follow")
    command.add_argument("--endpoints", required=True, metavar="URLS", help="endpoints of the replica cluster")
    for prefix, cluster in (("source-", "the source"), ("", "the replica cluster")):
        flags.add_credentials(command, prefix, cluster)
    flags.add_admin_token(command)
    command.add_argument(
        "--buffer",
        type=Path,
        metavar="DIR",
        help="directory for the source's snapshot and for changes that are not yet applied",
    )
    command.add_argument(
        "--buffer-size",
        type=int,
        default=4096,
        metavar="MIB",
        help="maximum size of buffered changes; further changes wait at the source (default 4096)",
    )
    command.add_argument(
        "--rate",
        type=int,
        default=0,
        metavar="MIB",
        help="maximum MiB per second to read from the source (default 0: no limit)",
    )
    command.add_argument(
        "--cutover",
        action="store_true",
        help="block writes on the source, catch up, and open the replica cluster for writes",
    )
    command.add_argument(
        "--fence-seconds",
        type=float,
        default=60.0,
        metavar="S",
        help="with --cutover: cancel the cutover if writes are blocked for longer than this (default 60)",
    )
    command.add_argument(
        "--source-is-closed",
        action="store_true",
        help="with --cutover: confirm that no client can reach the source, and skip that check",
    )
    command.add_argument(
        "--closed-seconds",
        type=float,
        default=CLOSED_SECONDS,
        metavar="S",
        help="with --cutover: how long the stopped source must refuse connections before leases may expire "
        "(default 360)",
    )
    command.add_argument(
        "--promote", action="store_true", help="open the replica cluster for writes without contacting the source"
    )
    command.add_argument("--listen", type=listen_address, metavar="HOST:PORT", help="address for /metrics")
    return command


def _interrupt(*_: object) -> None:
    raise Interrupted


def _interrupt_once(*_: object) -> None:
    """Handles the first signal only, so that a second one cannot cut short the removal of a fence."""
    for number in _SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise Interrupted


def main(arguments: Sequence[str]) -> int:
    """Runs `raftkv follow` until it is interrupted or the replica cluster accepts writes. Returns the exit code."""
    return run_command(parser(), arguments, _follow, EXIT_FAILED)


def _follow(options: argparse.Namespace) -> int:
    if not options.promote and not (options.source and options.buffer):
        raise ValueError("--source and --buffer are required unless --promote is set")
    if options.buffer_size < 1 or options.rate < 0:
        raise ValueError("--buffer-size must be at least 1, and --rate at least 0")
    try:
        for number in _SIGNALS:
            signal.signal(number, _interrupt_once if options.cutover else _interrupt)
        replica_access = access_from(options, one_scheme=True)
        progress, target = Progress(options.listen), Target(Remote(replica_access))
        if options.promote:
            promote(target, progress, options.buffer)
            return 0
        source_access = access_from(options, "the source", "source-", endpoints_flag="source", one_scheme=True)
        os.umask(0o077)  # a snapshot contains all keys and all password hashes
        options.buffer.mkdir(parents=True, exist_ok=True)
        delete_abandoned(options.buffer)
        source = Source(Remote(source_access), Rate(options.rate << 20))
        replicator = Replicator(source, target, options.buffer, options.buffer_size << 20, progress)
        with closing(replicator):
            if options.cutover:
                Cutover(replicator, options.fence_seconds, options.closed_seconds).run(options.source_is_closed)
            else:
                target.on_full = progress.log  # A cutover fails instead, because it may have fenced the source.
                replicator.run(lambda: False)
    except Interrupted:
        if options.promote or options.cutover:
            raise Unfinished("interrupted; run the command again") from None
    except SnapshotFileError as error:
        raise RemoteError(str(error)) from error
    return 0
