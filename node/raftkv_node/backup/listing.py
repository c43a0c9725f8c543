"""``raftkv snapshot list``: lists stored snapshots."""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence

from raftkv_node.backup.parsers import MAX_RESULT_FILES, list_parser
from raftkv_node.remote.flags import Default

from .command import run_command
from .stored import SUFFIXES, matching, write_result


def list_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot list ARGUMENTS`` and returns the exit code."""
    return run_command(list_parser(), arguments, _list)


def _list(args: argparse.Namespace) -> None:
    if isinstance(args.match, Default):
        names = [name for name in matching(args.folder, "*") if name.endswith(SUFFIXES)]
    else:
        names = matching(args.folder, args.match)
    write_result(args.result_file, {"files": names[:MAX_RESULT_FILES]})
    if args.json:
        print(json.dumps({"files": names}))
        return
    for name in names:
        print(name)
