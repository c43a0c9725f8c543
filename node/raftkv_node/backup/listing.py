"""``raftkv snapshot list``: lists stored snapshots."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from raftkv_node.backup.parsers import MAX_RESULT_FILES, list_parser

from .command import run_command
from .stored import matching, write_result


def list_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot list ARGUMENTS`` and returns the exit code."""
    return run_command(list_parser(), arguments, _list)


def _list(args: argparse.Namespace) -> None:
    names = matching(args.folder, args.match)
    write_result(args.result_file, {"files": names[:MAX_RESULT_FILES]})
    for name in names:
        print(name)
