"""The executables ``kubectl-raftkv`` and ``kubectl_complete-raftkv``. They import no code of the member."""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Sequence
from difflib import get_close_matches
from itertools import takewhile
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.options import RELEASE
from raftkv_operator.kubectl import arguments

COMMANDS: Final = {
    "status": arguments.status,
    "top": arguments.top,
    "logs": arguments.logs,
    "report": arguments.report,
    "etcdctl-env": arguments.etcdctl_env,
    "backup": arguments.backup,
    "hibernate": arguments.hibernate,
    "wake": arguments.wake,
    "restart": arguments.restart,
    "certificates": arguments.certificates,
    "move-leader": arguments.move_leader,
    "leave-hosts": arguments.leave_hosts,
    "replace": arguments.replace,
    "salvage-manifest": arguments.salvage_manifest,
    "toolbox-manifest": arguments.toolbox_manifest,
}
"""The function that builds each command's parser."""
EXIT_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130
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
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    return code


def _run(words: list[str]) -> int:
    if words[:1] in (["help"], ["version"]):
        words = [*words[1:], f"--{words[0]}"]
    parser = argparse.ArgumentParser(
        prog="kubectl raftkv",
        description="Run kubectl raftkv COMMAND --help for details.",
        epilog="Example: kubectl raftkv status",
    )
    parser.add_argument("--version", action="version", version=f"raftkv {RELEASE}")
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, build in COMMANDS.items():
        commands.add_parser(name, help=(build().description or "").partition(".")[0])
    if not words:
        parser.print_help()
        return constants.EXIT_USAGE
    try:
        parser = COMMANDS[parser.parse_args(words[:1]).command]()
        options = _parse(parser, words[1:])
    except SystemExit as end:
        return constants.EXIT_USAGE if end.code else 0
    return _execute(parser.prog, options)


def _parse(parser: argparse.ArgumentParser, words: list[str]) -> argparse.Namespace:
    """Parses a command's arguments. An error omits the value of an unknown flag, which may be a password."""
    flags = parser._option_string_actions
    # A misspelled flag is reported first, because it may be the reason why an argument seems to be missing.
    for word in takewhile("--".__ne__, words):
        name = word.partition("=")[0]
        if re.fullmatch(r"--[\w-]+", name) and not any(flag.startswith(name) for flag in flags):
            suggestion = "".join(f"; did you mean {flag}?" for flag in get_close_matches(name, flags, 1))
            parser.error(f"{name} is not a flag{suggestion}")
    options, unknown = parser.parse_known_args(words)
    if unknown:
        parser.error(f"unrecognized argument: {unknown[0][:2] if unknown[0].startswith('-') else unknown[0]}")
    return options


def _execute(command: str, options: argparse.Namespace) -> int:
    # These imports are slow, and help and completion do not need them.
    import asyncio

    from raftkv_operator.kubectl import commands

    try:
        asyncio.run(commands.run(options))
    except commands.FAILURES as error:
        print(f"{command}: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0


def complete() -> int:
    """Prints the commands, flags or values that begin with the last argument, in the format of kubectl's completion."""
    *words, partial = sys.argv[1:] or [""]
    choices = [] if words else list(COMMANDS)
    if words and words[0] in COMMANDS:
        flags = COMMANDS[words[0]]()._option_string_actions
        if partial.startswith("-"):
            choices = list(flags)
        elif words[-1] in flags:
            choices = list(flags[words[-1]].choices or ())
    directive = ":0" if words[-1:] == ["--kubeconfig"] else ":4"  # 4 disables the completion of file names
    print(*(choice for choice in choices if choice.startswith(partial)), directive, sep="\n")
    return 0
