"""One-sentence usage errors for command lines, and command lists wrapped to the terminal width.

Each command builds its own parser, and some commands come from other packages. This module therefore replaces
`argparse.ArgumentParser.error`, through which argparse reports every usage error, while a command runs. Each command
still chooses its own exit codes.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from shutil import get_terminal_size
from typing import NoReturn, TextIO

from raftkv_node.util.key_text import text_key
from raftkv_node.util.suggestions import did_you_mean

_MISSING = "the following arguments are required: "
_CREDENTIAL = re.compile(r"-[up]|--(\w+-)?(user|pass)")
_MIN_COLUMNS = 20
"""The minimum width of the description beside a name, however narrow the terminal is."""


def print_error(text: str) -> None:
    """Prints an error message to stderr. Write errors are ignored so that they do not change the exit code."""
    try:
        print(text, file=sys.stderr)
    except OSError:
        redirect_to_devnull(sys.stderr)


def redirect_to_devnull(stream: TextIO) -> None:
    """Redirects a stream that has no reader to /dev/null, so that flushing it at interpreter exit cannot fail."""
    with contextlib.suppress(OSError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def table(rows: Iterable[tuple[str, str]], width: int) -> str:
    """Formats names and their descriptions in two columns, wrapped to the terminal width."""
    indent = " " * (width + 4)
    columns = max(get_terminal_size().columns - 1, len(indent) + _MIN_COLUMNS)
    return "\n".join(
        textwrap.fill(text, columns, initial_indent=f"  {name:{width}}  ", subsequent_indent=indent)
        if text
        else f"  {name}"
        for name, text in rows
    )


@contextlib.contextmanager
def short_usage_errors(words: Sequence[str]) -> Iterator[None]:
    """Makes argparse report usage errors as one sentence while the context is active.

    `words` are the command's arguments. A command that requires a subcommand and has no arguments prints its help
    instead.
    """

    def error(self: argparse.ArgumentParser, message: str) -> NoReturn:
        if not words and subcommands(self):
            print_error(self.format_help().rstrip())
        else:
            innermost = _innermost_parser(self, words)
            print_error(f"{innermost.prog}: {_usage_error(innermost, message, words)}")
        raise SystemExit(2)

    before = argparse.ArgumentParser.error
    argparse.ArgumentParser.error = error  # type: ignore[method-assign]
    try:
        yield
    finally:
        argparse.ArgumentParser.error = before  # type: ignore[method-assign]


def add_json(parser: argparse._ActionsContainer) -> None:
    """Adds the two equivalent options that select JSON output: ``--json`` and kubectl's ``-o json``."""
    parser.add_argument("--json", action="store_true", help="print the result as one JSON document")
    parser.add_argument("-o", dest="json", choices=["json"], default=argparse.SUPPRESS, help="same as --json")


def key_argument(text: str) -> bytes:
    """Parses an argument that is a key or a prefix, with the escapes of `key_text`."""
    try:
        return text_key(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    """Returns the parsers of a parser's subcommands, by name."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            return dict(action.choices)
    return {}


def flags(parser: argparse.ArgumentParser) -> list[str]:
    """Returns all option strings that a parser accepts, including their dashes."""
    return [option for action in parser._actions for option in action.option_strings]


def _innermost_parser(parser: argparse.ArgumentParser, words: Sequence[str]) -> argparse.ArgumentParser:
    """Returns the parser of the innermost subcommand named in `words`.

    The lookup is needed because argparse reports a subcommand's unrecognized arguments through the parent parser.
    """
    for word in words:
        parser = subcommands(parser).get(word, parser)
    return parser


def _usage_error(parser: argparse.ArgumentParser, message: str, words: Sequence[str]) -> str:
    more = f"; see {parser.prog} --help"
    known = flags(parser)
    for word in words:
        name = word.partition("=")[0]
        if name == "--":
            break
        # A misspelled flag is reported first, because it often was meant to supply the argument that seems missing.
        if re.fullmatch(r"--[\w-]+", name) and not any(flag.startswith(name) for flag in known):
            return f"{name} is not a flag of {parser.prog}{did_you_mean(name, known) or more}"
    if re.search(r":\S*@", message):
        return f"an argument is not expected, and is not shown because it may contain a password{more}"
    if (names := subcommands(parser)) and (wrong := re.search(r"invalid choice: '([^']*)'", message)):
        if wrong[1] in words and any(map(_CREDENTIAL.match, words[: words.index(wrong[1])])):
            return f"the command must come before its flags{more}"
        return f"{wrong[1]!r} is not a command of {parser.prog}{did_you_mean(wrong[1], names) or more}"
    if message.startswith(_MISSING):
        missing = message.removeprefix(_MISSING)
        return f"{missing} {'are' if ', ' in missing else 'is'} missing{more}"
    if message.startswith("unrecognized arguments") and any(_CREDENTIAL.match(word) for word in words):
        return f"an argument is not expected, and is not shown because it may be a password{more}"
    if message.startswith("ambiguous option"):
        return re.sub(r"=.* could match", " could match", message, flags=re.DOTALL)
    return message.removeprefix("argument ")
