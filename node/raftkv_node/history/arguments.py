"""Opens the clusters and backups that the arguments of `raftkv history`, `diff` and `revert` select."""

from __future__ import annotations

import argparse
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import cached_property
from tempfile import gettempdir

from raftkv_node.backup.archive.replay import Point
from raftkv_node.backup.command import run_command
from raftkv_node.backup.sources import Digest
from raftkv_node.backup.storage.storage import StorageError
from raftkv_node.history.cluster import Cluster
from raftkv_node.history.selection import EXACT, Selection
from raftkv_node.history.states import State, backup_state, cluster_state
from raftkv_node.remote.client import Remote
from raftkv_node.remote.connection import access_from
from raftkv_node.util.progress import Progress, shown_progress


class Inputs(ExitStack):
    """Opens the clusters and backups that a command needs, and closes them on exit."""

    def __init__(self, args: argparse.Namespace, keys: Selection) -> None:
        super().__init__()
        self._args, self.keys = args, keys
        self.digest = Digest.SKIPPED if args.skip_hash_check else Digest.OPTIONAL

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
            return self.enter_context(
                backup_state(place, point, self.keys, self._args.keys, self.digest, self.progress)
            )
        if point.time:
            raise ValueError("a cluster records no times; specify a revision, or an archive")
        if source is None:
            return cluster_state(self.cluster, point.revision)
        access = access_from(self._args, "the source", "source-", endpoints_flag="source")
        return cluster_state(Cluster(self.enter_context(closing(Remote(access))), self.keys), point.revision)


def _selection(args: argparse.Namespace) -> Selection:
    if "mode" in args:
        return Selection(args.names, args.mode)
    if not (args.prefix or args.names[0]):
        raise ValueError("KEY is empty; add --prefix to list all keys")
    return Selection(args.names, "" if args.prefix else EXACT)


def run(
    parser: argparse.ArgumentParser,
    arguments: Sequence[str],
    command: Callable[[argparse.Namespace, Inputs], int | None],
) -> int:
    """Runs one of the commands and returns its exit code."""

    def with_inputs(args: argparse.Namespace) -> int | None:
        try:
            with Inputs(args, _selection(args)) as inputs:
                return command(args, inputs)
        except sqlite3.Error as error:
            if "locked" in str(error):
                raise StorageError("another command is using the plan; wait until it has exited") from error
            plan = f"the plan {args.plan} or " if getattr(args, "plan", None) else ""
            raise StorageError(
                f"{plan}a file in {gettempdir()} (TMPDIR) cannot be used: {error}; check the free space and the "
                "permissions"
            ) from error

    return run_command(parser, arguments, with_inputs)
