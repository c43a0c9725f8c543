"""``raftkv completion``: generates a shell script that completes commands, flags and flag values.

The script is generated from the argument parsers once, when the shell starts. Pressing Tab does not run Python.
"""

from __future__ import annotations

import argparse
import contextlib
import re
from collections.abc import Iterator, Mapping, Sequence
from importlib.metadata import entry_points
from pkgutil import resolve_name
from typing import Final

from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.config.sources import ACTIONS
from raftkv_node.config.table import FLAGS
from raftkv_node.util.usage import flags, subcommands

PARSERS: Final[Mapping[str, str]] = {
    "adr": "raftkv_node.cli.parsers:adr_parser",
    "archive": "raftkv_node.backup.archive.parsers:make_parser",
    "archive status": "raftkv_node.backup.archive.parsers:status_parser",
    "bench": "raftkv_node.bench.parsers:make_parser",
    "completion": "raftkv_node.cli.completion:make_parser",
    "contents": "raftkv_node.cli.parsers:contents_parser",
    "diff": "raftkv_node.history.parsers:diff_parser",
    "follow": "raftkv_node.follow.parsers:parser",
    "identity": "raftkv_node.cli.parsers:identity_parser",
    "history": "raftkv_node.history.parsers:history_parser",
    "operator": "raftkv_operator.arguments:parser",
    "playground": "raftkv_playground.cli:parser",
    "dispute": "raftkv_node.cli.parsers:dispute_parser",
    "quota": "raftkv_node.cli.parsers:quota_parser",
    "revert": "raftkv_node.history.parsers:revert_parser",
    "snapshot delete": "raftkv_node.backup.parsers:delete_parser",
    "snapshot list": "raftkv_node.backup.parsers:list_parser",
    "snapshot restore": "raftkv_node.backup.parsers:restore_parser",
    "snapshot save": "raftkv_node.backup.parsers:save_parser",
    "snapshot status": "raftkv_node.backup.parsers:status_parser",
    "snapshot verify": "raftkv_node.backup.parsers:verify_parser",
    "salvage": "raftkv_node.cli.parsers:salvage_parser",
    "verify": "raftkv_node.cli.parsers:verify_parser",
}
"""The function that builds each command's parser. For commands of other packages, only the name is completed."""

_WORDS: Final = """\
# Sets REPLY to the words that may follow the words in $1.
_raftkv_words() {{
    case $1 in
{cases}
    *) REPLY= ;;
    esac
}}
"""
_BASH: Final = """\
_raftkv() {
    local REPLY at= word current=${COMP_WORDS[COMP_CWORD]}
    for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
        _raftkv_words "$at $word"
        [[ -z $at || ( -n $REPLY && $word != -* ) ]] && at="$at $word"
    done
    _raftkv_words "$at ${COMP_WORDS[COMP_CWORD-1]}"
    [[ -n $REPLY && ${COMP_WORDS[COMP_CWORD-1]} == -* ]] || _raftkv_words "$at"
    COMPREPLY=($(compgen -W "$REPLY" -- "$current"))
    # Offer flags only after a dash. Otherwise the shell completes file names.
    [[ $current == -* ]] || COMPREPLY=($(compgen -X '-*' -W "$REPLY" -- "$current"))
}
complete -o default -F _raftkv raftkv
"""
_ZSH: Final = """\
_raftkv() {
    local REPLY at= word
    local -a found
    for word in "${(@)words[2,CURRENT-1]}"; do
        _raftkv_words "$at $word"
        [[ -z $at || ( -n $REPLY && $word != -* ) ]] && at="$at $word"
    done
    _raftkv_words "$at $words[CURRENT-1]"
    [[ -n $REPLY && $words[CURRENT-1] == -* ]] || _raftkv_words "$at"
    found=(${=REPLY})
    # Offer flags only after a dash. Otherwise complete file names.
    [[ $words[CURRENT] == -* ]] || found=(${found:#-*})
    if (( $#found )); then compadd -a found; else _files; fi
}
compdef _raftkv raftkv
"""


def make_parser() -> argparse.ArgumentParser:
    """Builds the argument parser of ``raftkv completion``."""
    parser = argparse.ArgumentParser(
        prog="raftkv completion",
        description="Prints a script that completes commands and flags. For bash, add to ~/.bashrc: source "
        "<(raftkv completion bash). For zsh, add to ~/.zshrc after compinit: source <(raftkv completion zsh)",
    )
    parser.add_argument("shell", choices=["bash", "zsh"])
    return parser


def main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv completion SHELL`` and returns the exit code."""
    try:
        args = make_parser().parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    print(script(args.shell), end="")
    return 0


def script(shell: str) -> str:
    """Returns the completion script for bash or zsh."""
    cases = "\n".join(
        f"    '{path}') REPLY='{' '.join(words)}' ;;" for path, words in sorted(completion_table().items())
    )
    return _WORDS.format(cases=cases) + (_BASH if shell == "bash" else _ZSH)


def _names() -> list[str]:
    from raftkv_node.cli import GROUP, OWN_COMMANDS

    installed = {point.name for point in entry_points(group=GROUP) if re.fullmatch(r"[\w.-]+", point.name)}
    return sorted({*OWN_COMMANDS, *installed})


def completion_table() -> dict[str, list[str]]:
    """Returns a map from each command path to the words that may follow it.

    A path is a sequence of words, each preceded by a space. A command is followed by its subcommands and flags, and a
    flag by its allowed values.
    """
    names = _names()
    found = {
        "": [*names, "help", "--help", "--version"],
        " help": names,
        " node": [*(f"--{flag.name}" for flag in FLAGS), *(f"--{action}" for action in ACTIONS)],
    }
    for path, factory in PARSERS.items():
        if path.partition(" ")[0] not in names:
            continue
        above, _, name = f" {path}".rpartition(" ")
        if above:
            found.setdefault(above, []).append(name)
        with contextlib.suppress(ImportError):  # the command's package is not installed
            for inner, words in _parser_words(f" {path}", resolve_name(factory)()):
                found.setdefault(inner, []).extend(words)
    return found


def _parser_words(path: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, list[str]]]:
    inner = subcommands(parser)
    yield path, [*inner, *flags(parser), "--version"]
    for action in parser._actions:
        if action.choices is not None and not isinstance(action, argparse._SubParsersAction):
            for place in [f"{path} {flag}" for flag in action.option_strings] or [path]:
                yield place, [str(choice) for choice in action.choices]
    for name, subparser in inner.items():
        yield from _parser_words(f"{path} {name}", subparser)
