"""``raftkv snapshot delete``: removes snapshots where they are stored, so that nobody needs another tool for it."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from .save import PART, answer
from .storage import is_remote, remove
from .stored import mark_incomplete


def delete_main(arguments: Sequence[str]) -> int:
    """``raftkv snapshot delete ARGUMENTS``; the exit code."""
    return answer(delete_parser(), arguments, _delete)


def delete_parser() -> argparse.ArgumentParser:
    """Its arguments."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot delete",
        description="Removes snapshots, and what a killed save has left of them. One that is gone is no error.",
    )
    parser.add_argument("files", metavar="PLACE", nargs="+", help="a file NAME.db, or s3://BUCKET/PATH/NAME.db")
    return parser


def _delete(chosen: argparse.Namespace) -> None:
    for place in chosen.files:
        path, mark, options = place.partition("?") if is_remote(place) else (place, "", "")
        # A word that was left out must not cost a folder, a key or a program.
        if not path.endswith(".db"):
            raise ValueError(f"{place} is not called NAME.db, as snapshots are")
        remove(place)
        remove(f"{path}{PART}{mark}{options}")
        mark_incomplete(place, False)
        print(f"{place}: deleted")
