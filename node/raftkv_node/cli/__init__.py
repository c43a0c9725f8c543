"""The ``raftkv`` command, which dispatches to subcommands.

The subcommands in `OWN_COMMANDS` belong to this package. All others are discovered in the entry-point group
``raftkv.commands`` and are loaded only when invoked, so that starting a member never imports the operator. An entry
point is a function that takes the arguments after the subcommand's name and returns an exit code.
"""

from __future__ import annotations

import select
import signal
import sys
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from itertools import takewhile
from typing import TYPE_CHECKING, TextIO

from raftkv_node import version_line
from raftkv_node.cli.parsers import adr_parser, salvage_parser, verify_parser
from raftkv_node.cli.summaries import SUMMARIES
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.util.suggestions import did_you_mean
from raftkv_node.util.usage import print_error, redirect_to_devnull, short_usage_errors, table

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

Command = Callable[[Sequence[str]], int]
GROUP = "raftkv.commands"
EXIT_PIPE = 128 + signal.SIGPIPE
"""The exit code that a shell reports for a process killed by SIGPIPE."""
EXIT_INTERRUPTED = 128 + signal.SIGINT
"""The exit code that a shell reports for a process killed by Ctrl-C."""


def _node(arguments: Sequence[str]) -> int:
    from raftkv_node.server.lifecycle import main as run_node

    return run_node(arguments)


def _adr(arguments: Sequence[str]) -> int:
    from raftkv_node.adr import commands as tools
    from raftkv_node.adr.probe_command import probe

    try:
        args = adr_parser().parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    if args.command == "probe":
        return probe(args.folder, as_json=args.json)
    runs = {"inspect": tools.inspect, "verify": tools.verify, "drain": tools.drain}
    return runs[args.command](args.data_dir, args.adr_path, drain_dir=args.adr_drain_dir, as_json=args.json)


def _bench(arguments: Sequence[str]) -> int:
    from raftkv_node.bench.cli import main as run_bench

    return run_bench(arguments)


def _snapshot(arguments: Sequence[str]) -> int:
    from raftkv_node.backup.cli import main as run_snapshot

    return run_snapshot(arguments)


def _follow(arguments: Sequence[str]) -> int:
    from raftkv_node.follow.cli import main as run_follow

    return run_follow(arguments)


def _archive(arguments: Sequence[str]) -> int:
    from raftkv_node.backup.archive.cli import main as run_archive

    return run_archive(arguments)


def _contents(arguments: Sequence[str]) -> int:
    from raftkv_node.cli.contents import main as run_contents

    return run_contents(arguments)


def _identity(arguments: Sequence[str]) -> int:
    from raftkv_node.cli.identity import main as run_identity

    return run_identity(arguments)


def _dispute(arguments: Sequence[str]) -> int:
    from raftkv_node.cli.dispute import main as run_dispute

    return run_dispute(arguments)


def _history(arguments: Sequence[str]) -> int:
    from raftkv_node.history.history_cli import main as run_history

    return run_history(arguments)


def _diff(arguments: Sequence[str]) -> int:
    from raftkv_node.history.diff_cli import main as run_diff

    return run_diff(arguments)


def _revert(arguments: Sequence[str]) -> int:
    from raftkv_node.history.revert_cli import main as run_revert

    return run_revert(arguments)


def _quota(arguments: Sequence[str]) -> int:
    from raftkv_node.cli.quota import main as run_quota

    return run_quota(arguments)


def _verify(arguments: Sequence[str]) -> int:
    from raftkv_node.cli.verify import run

    try:
        args = verify_parser().parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    return run(args)


def _salvage(arguments: Sequence[str]) -> int:
    from raftkv_node.backup.command import run_command
    from raftkv_node.cli.salvage import run

    return run_command(salvage_parser(), arguments, run)


def _completion(arguments: Sequence[str]) -> int:
    from raftkv_node.cli.completion import main as run_completion

    return run_completion(arguments)


def _version(_arguments: Sequence[str]) -> int:
    print(version_line())
    return 0


OWN_COMMANDS: dict[str, Command] = {
    "node": _node,
    "adr": _adr,
    "archive": _archive,
    "bench": _bench,
    "completion": _completion,
    "contents": _contents,
    "identity": _identity,
    "dispute": _dispute,
    "history": _history,
    "diff": _diff,
    "revert": _revert,
    "quota": _quota,
    "salvage": _salvage,
    "snapshot": _snapshot,
    "follow": _follow,
    "verify": _verify,
    "version": _version,
}


def _installed() -> dict[str, EntryPoint]:
    """Returns the entry points of the subcommands whose package is installed.

    The slim images omit some RaftKV packages but keep their entry points.
    """
    from importlib.metadata import entry_points

    return {point.name: point for point in entry_points(group=GROUP) if find_spec(point.module.partition(".")[0])}


def _usage() -> str:
    available = {*OWN_COMMANDS, *_installed()}
    width = max(map(len, available))
    parts = ["usage: raftkv COMMAND [ARGUMENT ...]"]
    for title, summaries in SUMMARIES.items():
        if rows := [(name, text) for name, text in summaries.items() if name in available]:
            parts.append(f"{title}:\n{table(rows, width)}")
        available -= summaries.keys()
    if available:
        parts.append(f"From other packages:\n{table([(name, '') for name in sorted(available)], width)}")
    parts.append("Run raftkv COMMAND --help for details, or raftkv --version to print the release.")
    parts.append("Run kubectl raftkv --help for the commands that manage clusters on Kubernetes.")
    parts.append("Example: raftkv snapshot save backup.db --endpoints=localhost:2379")
    return "\n\n".join(parts)


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the subcommand and returns its exit code.

    Returns :data:`EXIT_USAGE` for an unknown subcommand, :data:`EXIT_PIPE` if the reader of the output has closed the
    pipe (as with ``| head``), and :data:`EXIT_INTERRUPTED` after Ctrl-C.
    """
    try:
        try:
            return _run(list(sys.argv[1:] if arguments is None else arguments))
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()  # a broken pipe first detected at interpreter exit would be reported as an error
    except BrokenPipeError:
        closed = [stream for stream in (sys.stdout, sys.stderr) if stream is not None and _is_closed(stream)]
        if not closed:
            raise
        for stream in closed:
            redirect_to_devnull(stream)
        return EXIT_PIPE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED


def _is_closed(stream: TextIO) -> bool:
    """Returns True if the stream is a pipe whose reader has closed it."""
    try:
        poll = select.poll()
        poll.register(stream.fileno(), 0)
        return bool(poll.poll(0))
    except (OSError, ValueError):
        return False


def _run(words: list[str]) -> int:
    if words[:1] == ["help"] and len(words) > 1:
        words = [*words[1:], "--help"]
    if not words or words[0] in ("-h", "--help", "help"):
        print(_usage())
        return 0 if words else EXIT_USAGE
    name, rest = words[0], words[1:]
    if name == "--version" or (_is_raftkv_command(name) and _asks_for_version(rest)):
        name = "version"
    command = OWN_COMMANDS.get(name)
    point = None if command else _installed().get(name)
    asks_for_help = not {"-h", "--help"}.isdisjoint(takewhile(lambda word: word != "--", rest))
    if (command or point) and asks_for_help:
        from raftkv_node.cli.help import help_page

        if page := help_page([name, *rest]):
            print(page)
            return 0
    if point is not None:
        command = point.load()
    if command is None:
        return _unknown(name)
    with short_usage_errors(rest):
        return command(rest)


def _is_raftkv_command(name: str) -> bool:
    return any(name in summaries for summaries in SUMMARIES.values())


def _asks_for_version(words: Sequence[str]) -> bool:
    """Returns True if the first flag is ``--version``. A later occurrence could be the value of another flag."""
    return next((word for word in words if word.startswith("-")), "") == "--version"


def _unknown(name: str) -> int:
    if _is_raftkv_command(name):
        print_error(f"raftkv: {name!r} is not part of this installation; use the full raftkv image or package")
        return EXIT_USAGE
    is_flag = name.startswith("-")
    name = name.partition("=")[0] if is_flag else name  # The value may be a password.
    known = ("--help", "--version") if is_flag else {*OWN_COMMANDS, *_installed()}
    suggestion = did_you_mean(name, known) or "; see raftkv --help"
    if name in ("save", "restore"):
        suggestion = f"; did you mean snapshot {name}?"
    print_error(f"raftkv: {name!r} is not a {'flag' if is_flag else 'command'}{suggestion}")
    return EXIT_USAGE
