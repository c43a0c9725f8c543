"""The flags that `raftkv history`, `diff` and `revert` share, and the clusters and backups that they select."""

from __future__ import annotations

import argparse
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import cached_property

from raftkv_node.backup.archive.replay import Point
from raftkv_node.backup.command import run_command
from raftkv_node.backup.keys import add_key_file
from raftkv_node.backup.sources import time_argument
from raftkv_node.backup.storage import StorageError
from raftkv_node.history.cluster import Cluster, Keys
from raftkv_node.history.output import Progress, shown_progress
from raftkv_node.history.states import State, backup_state, cluster_state
from raftkv_node.remote import flags
from raftkv_node.remote.client import Remote
from raftkv_node.remote.connection import access_from
from raftkv_node.util.usage import add_json, key_argument

PLACE_HELP = "a snapshot or an archive, as a local path or s3://BUCKET/PATH (default: the cluster)"


def revision_argument(text: str) -> int:
    """Parses a revision. 0 is rejected, because the API would take it for the current revision."""
    if not (text.isascii() and text.isdigit() and 0 < int(text) < 1 << 63):
        raise argparse.ArgumentTypeError(f"{text!r} is not a revision of 1 or more")
    return int(text)


def new_parser(name: str, description: str, key_name: str = "PREFIX") -> argparse.ArgumentParser:
    """Returns a parser with the arguments of all three commands, except for ``--endpoints``."""
    parser = argparse.ArgumentParser(prog=f"raftkv {name}", description=description)
    parser.add_argument("name", type=key_argument, metavar=key_name, help=r"write any byte as \xNN, a backslash as \\")
    parser.add_argument("--from", dest="place", metavar="PLACE", help=PLACE_HELP)
    parser.add_argument("--values", action="store_true", help="list every key, and show the values")
    add_json(parser)
    add_key_file(parser)
    flags.add_credentials(parser.add_argument_group("credentials"))
    return parser


def add_point(parser: argparse.ArgumentParser, side: str, state: str) -> None:
    """Adds ``--SIDE-revision`` and ``--SIDE-time``."""
    point = parser.add_mutually_exclusive_group()
    point.add_argument(
        f"--{side}-revision",
        type=revision_argument,
        default=0,
        metavar="N",
        help=f"revision of {state} (default: newest)",
    )
    point.add_argument(
        f"--{side}-time",
        type=time_argument,
        default=0,
        metavar="TIME",
        help=f"time of {state} in an archive, for example 2026-12-22T10:00:00Z",
    )


def add_source_cluster(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of a second cluster, named as in `raftkv follow`."""
    group = parser.add_argument_group("another running cluster, instead of --from")
    group.add_argument("--source", metavar="URLS", help="endpoints of that cluster")
    flags.add_credentials(group, "source-", "that cluster")


class Inputs(ExitStack):
    """Opens the clusters and backups that a command needs, and closes them on exit."""

    def __init__(self, args: argparse.Namespace, keys: Keys) -> None:
        super().__init__()
        self._args, self.keys = args, keys

    @cached_property
    def progress(self) -> Progress:
        """The progress display. It starts on first use, so that it does not interrupt a password prompt."""
        return self.enter_context(shown_progress())

    @cached_property
    def cluster(self) -> Cluster:
        """The cluster of ``--endpoints``."""
        return Cluster(self.enter_context(closing(Remote(access_from(self._args), grpc_retries=False))), self.keys)

    def state(self, place: str | None, point: Point, source: str | None = None) -> State:
        """Returns a state of the backup at `place`, of the cluster of ``--source``, or else of `cluster`."""
        if place is not None:
            if source is not None:
                raise ValueError("--from and --source must not be set together")
            return self.enter_context(backup_state(place, point, self.keys, self._args.keys, self.progress))
        if point.time:
            raise ValueError("a cluster records no times; specify a revision, or an archive")
        if source is None:
            return cluster_state(self.cluster, point.revision)
        access = access_from(self._args, "the source", "source-", endpoints_flag="source")
        return cluster_state(Cluster(self.enter_context(closing(Remote(access))), self.keys), point.revision)


def run(
    parser: argparse.ArgumentParser,
    arguments: Sequence[str],
    command: Callable[[argparse.Namespace, Inputs], int | None],
) -> int:
    """Runs one of the commands and returns its exit code."""

    def with_inputs(args: argparse.Namespace) -> int | None:
        try:
            with Inputs(args, Keys.under(args.name) if getattr(args, "prefix", True) else Keys(args.name)) as inputs:
                return command(args, inputs)
        except sqlite3.Error as error:
            if "locked" in str(error):
                raise StorageError("another command is using the plan; wait until it has exited") from error
            raise StorageError(
                f"the plan or a file in TMPDIR cannot be used: {error}; check the free space and the permissions"
            ) from error

    return run_command(parser, arguments, with_inputs)
