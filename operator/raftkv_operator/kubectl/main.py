"""The executables of the distribution ``kubectl-raftkv``, which contains no code of the member.

The full distribution reaches the same commands through the ``raftkv`` command.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.options import RELEASE
from raftkv_operator.kubectl import arguments, cli

COMMANDS: Final = {
    "status": (arguments.status, cli.status),
    "top": (arguments.top, cli.top),
    "logs": (arguments.logs, cli.logs),
    "report": (arguments.report, cli.report),
    "etcdctl-env": (arguments.etcdctl_env, cli.etcdctl_env),
    "backup": (arguments.backup, cli.backup),
    "hibernate": (arguments.hibernate, cli.hibernate),
    "wake": (arguments.wake, cli.wake),
    "restart": (arguments.restart, cli.restart),
    "certificates": (arguments.certificates, cli.certificates),
    "move-leader": (arguments.move_leader, cli.move_leader),
    "leave-hosts": (arguments.leave_hosts, cli.leave_hosts),
    "replace": (arguments.replace, cli.replace),
    "salvage-manifest": (arguments.salvage_manifest, cli.salvage_manifest),
    "toolbox-manifest": (arguments.toolbox_manifest, cli.toolbox_manifest),
}
"""The functions that build each command's parser and run the command."""
EXIT_PIPE: Final = 141
"""The exit code that a shell reports for a process killed by SIGPIPE."""


def main(argv: Sequence[str] | None = None) -> int:
    """Runs ``kubectl raftkv`` and returns the exit code."""
    try:
        code = _run(list(sys.argv[1:] if argv is None else argv))
        sys.stdout.flush()
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # the interpreter flushes again at exit
        return EXIT_PIPE
    return code


def _run(words: list[str]) -> int:
    if words[:1] in (["help"], ["version"]):
        words = [*words[1:], f"--{words[0]}"]
    parser = argparse.ArgumentParser(
        prog="kubectl raftkv",
        description="Run kubectl raftkv COMMAND --help for details.",
        epilog="Example: kubectl raftkv status",
    )
    parser.add_argument("--version", action="version", version=f"raftkv {RELEASE} (plugin only)")
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, (build, _) in COMMANDS.items():
        commands.add_parser(name, help=(build().description or "").partition(".")[0])
    if not words:
        parser.print_help()
        return constants.EXIT_USAGE
    try:
        _, run = COMMANDS[parser.parse_args(words[:1]).command]
    except SystemExit as end:
        return constants.EXIT_USAGE if end.code else 0
    return run(words[1:])


def complete() -> int:
    """Prints the commands or flags that begin with the last argument, in the format of kubectl's completion."""
    *words, partial = sys.argv[1:] or [""]
    choices = [] if words else list(COMMANDS)
    if words and words[0] in COMMANDS and partial.startswith("-"):
        build, _ = COMMANDS[words[0]]
        choices = [flag for action in build()._actions for flag in action.option_strings]
    directive = ":0" if words[-1:] == ["--kubeconfig"] else ":4"  # 4 disables the completion of file names
    print(*(choice for choice in choices if choice.startswith(partial)), directive, sep="\n")
    return 0
