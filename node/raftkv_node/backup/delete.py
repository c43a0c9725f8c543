"""``raftkv snapshot delete``: deletes stored snapshots, so that no separate storage tool is required."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from .save import PART, run_command
from .storage import is_remote, remove
from .stored import mark_incomplete


def delete_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot delete ARGUMENTS`` and returns the exit code."""
    return run_command(delete_parser(), arguments, _delete)


def delete_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot delete``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot delete",
        description="Deletes snapshots and any partial files left by an interrupted save. A missing snapshot is "
        "not an error.",
    )
    parser.add_argument("files", metavar="PLACE", nargs="+", help="a file NAME.db, or s3://BUCKET/PATH/NAME.db")
    return parser


def _delete(args: argparse.Namespace) -> None:
    for place in args.files:
        path, mark, options = place.partition("?") if is_remote(place) else (place, "", "")
        # Require the suffix, so that a mistyped command cannot delete a directory, a key file or a binary.
        if not path.endswith(".db"):
            raise ValueError(f"{place} was not deleted, because a snapshot's name must end in .db")
        remove(place)
        remove(f"{path}{PART}{mark}{options}")
        mark_incomplete(place, False)
        print(f"{place}: deleted")
