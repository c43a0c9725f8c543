"""``raftkv snapshot delete``: deletes stored snapshots, so that no separate storage tool is required."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from raftkv_node.backup.parsers import delete_parser
from raftkv_node.backup.storage.locations import is_remote, local_path, open_storage, split_file
from raftkv_node.backup.storage.storage import StorageError
from raftkv_node.util.scratch import delete_abandoned

from .command import run_command
from .owners import RECORD_SUFFIX
from .stored import INCOMPLETE, SUFFIXES

PART = ".part"
"""Suffix of the file that an interrupted save by etcdctl, or by a release before 0.5.0, leaves behind."""


def delete_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot delete ARGUMENTS`` and returns the exit code."""
    return run_command(delete_parser(), arguments, _delete)


def _delete(args: argparse.Namespace) -> None:
    for place in args.files:
        # Require the suffix, so that a mistyped command cannot delete a directory, a key file or a binary.
        if not split_file(place)[1].endswith(SUFFIXES):
            raise ValueError(f"{place} was not deleted, because a snapshot's name must end in {' or '.join(SUFFIXES)}")
    for place in args.files:
        directory, name = split_file(place)
        storage = open_storage(directory)
        try:
            outcome = "deleted" if storage.find(name) else "does not exist"
        except StorageError:
            outcome = "deleted, if it existed"
        storage.delete(name)
        storage.delete(name + RECORD_SUFFIX)
        storage.delete(name + PART)
        if not is_remote(place):
            delete_abandoned(local_path(directory))
        storage.delete(name + INCOMPLETE)  # No lookup comes first, because the credentials may not allow one.
        print(f"{place}: {outcome}")
