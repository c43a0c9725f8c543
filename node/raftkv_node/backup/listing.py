"""``raftkv snapshot list``: lists stored snapshots."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from pathlib import Path

from .command import run_command
from .stored import MAX_RESULT_FILES, matching, write_result


def list_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot list ARGUMENTS`` and returns the exit code."""
    return run_command(list_parser(), arguments, _list)


def list_parser() -> argparse.ArgumentParser:
    """Returns the command's parser."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot list", description="Lists the snapshots in a directory. A missing directory is empty."
    )
    parser.add_argument("folder", metavar="PLACE", help="a directory, or s3://BUCKET/PREFIX")
    parser.add_argument("--match", default="*.db", metavar="GLOB", help="pattern for the names (default *.db)")
    parser.add_argument(
        "--result-file", type=Path, metavar="FILE", help=f"also write the first {MAX_RESULT_FILES} names here, as JSON"
    )
    return parser


def _list(args: argparse.Namespace) -> None:
    names = matching(args.folder, args.match)
    write_result(args.result_file, {"files": names[:MAX_RESULT_FILES]})
    for name in names:
        print(name)
