"""The command line of `raftkv follow`."""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from raftkv_node.backup.errors import SnapshotFileError
from raftkv_node.config import EXIT_USAGE
from raftkv_node.follow.cutover import Cutover, promote
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.replicator import Follower
from raftkv_node.follow.source import Rate, Source
from raftkv_node.follow.source_shutdown import CLOSED_SECONDS
from raftkv_node.follow.target import Target
from raftkv_node.remote.client import Access, Interrupted, Remote, RemoteError, Unfinished
from raftkv_node.util.listen import listen_address

EXIT_REFUSED: Final = 1
EXIT_UNFINISHED: Final = 2
"""Exit code of a `--cutover` or `--promote` that did not finish and must be run again."""
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
_DESCRIPTION = """Brings an empty cluster after a living one, etcd or RaftKV, and keeps it there: every key with its
revisions, version and lease. It may be ended and started again at any moment. Meanwhile the cluster answers reads and
refuses writes."""


def _urls(text: str) -> tuple[str, ...]:
    try:
        return Access.urls(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def parser() -> argparse.ArgumentParser:
    """Returns the argument parser of `raftkv follow`."""
    found = argparse.ArgumentParser(prog="raftkv follow", description=_DESCRIPTION)
    found.add_argument("--source", type=_urls, default=(), metavar="URLS", help="endpoints of the cluster to follow")
    found.add_argument("--endpoints", type=_urls, required=True, metavar="URLS", help="endpoints of the RaftKV cluster")
    for side, whose in (("source-", "the source"), ("", "the RaftKV cluster")):
        found.add_argument(f"--{side}cacert", type=Path, metavar="FILE", help=f"authorities of {whose}")
        found.add_argument(f"--{side}cert", type=Path, metavar="FILE", help="the client's certificate there")
        found.add_argument(f"--{side}key", type=Path, metavar="FILE", help="its key")
        found.add_argument(f"--{side}user", default="", metavar="NAME", help="a user with the role root")
        found.add_argument(f"--{side}password-file", type=Path, metavar="FILE", help="the password of that user")
    found.add_argument(
        "--admin-token-file", type=Path, metavar="FILE", help="as the RaftKV members have it, if they do"
    )
    found.add_argument("--buffer", type=Path, metavar="DIR", help="for a snapshot and what changes meanwhile")
    found.add_argument(
        "--buffer-size", type=int, default=4096, metavar="MIB", help="of changes; more wait at the source (4096)"
    )
    found.add_argument("--rate", type=int, default=0, metavar="MIB", help="read at most so much a second (0: no bound)")
    found.add_argument("--cutover", action="store_true", help="have the cluster take the place of its source")
    found.add_argument(
        "--fence-seconds",
        type=float,
        default=60.0,
        metavar="S",
        help="the source refuses writes for so long at most, else it is not done (60)",
    )
    found.add_argument(
        "--source-is-closed",
        action="store_true",
        help="with --cutover: nobody reaches the source's client ports any more; do not look",
    )
    found.add_argument(
        "--closed-seconds",
        type=float,
        default=CLOSED_SECONDS,
        metavar="S",
        help="with --cutover: how long the stopped source must refuse connections before leases may expire (360)",
    )
    found.add_argument("--promote", action="store_true", help="open the cluster without its source, which may be gone")
    found.add_argument("--listen", type=listen_address, metavar="HOST:PORT", help="serve /metrics there")
    return found


def _interrupt(*_: object) -> None:
    raise Interrupted


def _interrupt_once(*_: object) -> None:
    """Handles the first signal only, so that a second one cannot cut short the removal of a fence."""
    for number in _SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise Interrupted


def main(arguments: Sequence[str]) -> int:
    """Runs `raftkv follow` until it is interrupted or the replica cluster accepts writes. Returns the exit code."""
    try:
        options = parser().parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    if not options.promote and not (options.source and options.buffer):
        print("raftkv follow: --source and --buffer are needed, but with --promote", file=sys.stderr)
        return EXIT_USAGE
    try:
        for number in _SIGNALS:
            signal.signal(number, _interrupt_once if options.cutover else _interrupt)
        there = Access(
            "the source", options.source, options.source_cacert, options.source_cert, options.source_key,
            options.source_user, password_file=options.source_password_file,
        )  # fmt: skip
        here = Access(
            "the cluster", options.endpoints, options.cacert, options.cert, options.key,
            options.user, password_file=options.password_file, admin_token_file=options.admin_token_file,
        )  # fmt: skip
        progress, target = Progress(options.listen), Target(Remote(here))
        if options.promote:
            promote(target, progress, options.buffer)
            return 0
        os.umask(0o077)  # a snapshot contains all keys and all password hashes
        options.buffer.mkdir(parents=True, exist_ok=True)
        source = Source(Remote(there), Rate(options.rate << 20))
        follower = Follower(source, target, options.buffer, options.buffer_size << 20, progress)
        if options.cutover:
            Cutover(follower, options.fence_seconds, options.closed_seconds).run(options.source_is_closed)
        else:
            follower.run(lambda: False)
    except Interrupted:
        if options.promote or options.cutover:
            print("raftkv follow: interrupted; run the command again", file=sys.stderr)
            return EXIT_UNFINISHED
    except (RemoteError, SnapshotFileError, OSError) as error:
        print(f"raftkv follow: {error}", file=sys.stderr)
        return EXIT_UNFINISHED if isinstance(error, Unfinished) else EXIT_REFUSED
    return 0
