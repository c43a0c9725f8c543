"""``raftkv snapshot``: the subcommands that save, inspect, restore and delete snapshots."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pkgutil import resolve_name

from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.util.suggestions import did_you_mean
from raftkv_node.util.usage import print_error, table

COMMANDS: Mapping[str, tuple[str, str]] = {
    "save": ("save:save_main", "save a snapshot of a running cluster"),
    "status": ("status:status_main", "check a snapshot's digest and summarize its contents"),
    "restore": ("restore_cli:restore_main", "create a new cluster member's data directory from a snapshot"),
    "verify": ("restore_cli:verify_main", "verify that a snapshot or archive can be restored"),
    "list": ("listing:list_main", "list stored snapshots and archives"),
    "delete": ("delete:delete_main", "delete stored snapshots"),
}
"""The function and the summary of each subcommand. Only the function that runs is imported."""


def usage() -> str:
    """Returns the list of the subcommands."""
    rows = [(command, what) for command, (_, what) in COMMANDS.items()]
    return f"usage: raftkv snapshot COMMAND [ARGUMENT ...]\n\n{table(rows, max(map(len, COMMANDS)))}"


def main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot ARGUMENTS`` and returns the exit code."""
    name, *rest = arguments or ["--help"]
    if name in COMMANDS:
        return int(resolve_name(f"raftkv_node.backup.{COMMANDS[name][0]}")(rest))
    asked = name in ("-h", "--help", "help")
    if asked:
        print(usage())
        return 0
    name = name.partition("=")[0]  # The value of a misplaced flag may be a password.
    near = did_you_mean(name, COMMANDS) or "; see raftkv snapshot --help"
    print_error(f"raftkv snapshot: {name!r} is not a command of raftkv snapshot{near}")
    return EXIT_USAGE
