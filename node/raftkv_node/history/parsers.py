"""The argument parsers of ``raftkv history``, ``diff`` and ``revert``. Help and completion import no command code."""

from __future__ import annotations

import argparse
from typing import Final

from raftkv_node.backup.parsers import add_reader_flags, time_argument
from raftkv_node.remote import flags
from raftkv_node.util.usage import add_json, key_argument

LIMITS: Final = (
    "A revert is not atomic. It restores values, but not revisions, versions, leases, users, roles or quotas."
)
PLACE_HELP = "a snapshot or an archive, as a local path or s3://BUCKET/PATH (default: the cluster)"


def revision_argument(text: str) -> int:
    """Parses a revision. 0 is rejected, because the API would take it for the current revision."""
    if not (text.isascii() and text.isdigit() and 0 < int(text) < 1 << 63):
        raise argparse.ArgumentTypeError(f"{text!r} is not a revision of 1 or more")
    return int(text)


def new_parser(name: str, description: str, key_name: str = "PREFIX") -> argparse.ArgumentParser:
    """Returns a parser with the arguments of all three commands, except for ``--endpoints``."""
    parser = argparse.ArgumentParser(prog=f"raftkv {name}", description=description)
    count: int | str = 1 if key_name == "KEY" else "+"
    parser.add_argument(
        "names", nargs=count, type=key_argument, metavar=key_name, help=r"write any byte as \xNN, a backslash as \\"
    )
    parser.add_argument("--from", dest="place", metavar="PLACE", help=PLACE_HELP)
    parser.add_argument("--values", action="store_true", help="list every key, and show the values")
    add_json(parser)
    add_reader_flags(parser)
    flags.add_credentials(parser.add_argument_group("credentials"))
    return parser


def add_modes(parser: argparse.ArgumentParser) -> None:
    """Adds the flags that change the meaning of PREFIX."""
    modes = parser.add_mutually_exclusive_group()
    for flag, text in (
        ("--exact", "select only the key with exactly this name"),
        ("--glob", "treat PREFIX as a shell pattern for whole keys, in which * also matches /"),
    ):
        modes.add_argument(flag, dest="mode", action="store_const", const=flag, default="", help=text)


def add_point(parser: argparse.ArgumentParser, side: str, state: str) -> None:
    """Adds ``--SIDE-revision`` and ``--SIDE-time``."""
    point = parser.add_mutually_exclusive_group()
    point.add_argument(
        f"--{side}-revision",
        type=revision_argument,
        default=0,
        metavar="N",
        help=f"revision of {state} (default: newest)",
    )
    point.add_argument(
        f"--{side}-time",
        type=time_argument,
        default=0,
        metavar="TIME",
        help=f"time of {state} in an archive, for example 2026-12-22T10:00:00Z",
    )


def add_source_cluster(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of a second cluster, named as in `raftkv follow`."""
    group = parser.add_argument_group("another running cluster, instead of --from")
    group.add_argument("--source", metavar="URLS", help="endpoints of that cluster")
    flags.add_credentials(group, "source-", "that cluster")


def history_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv history``."""
    command = new_parser(
        "history", "Lists the changes of a key, oldest first. An archive adds the time and the user.", "KEY"
    )
    flags.add_endpoints(command)
    command.add_argument("--prefix", action="store_true", help="list all keys that start with KEY")
    start = command.add_mutually_exclusive_group()
    start.add_argument("--from-revision", type=revision_argument, default=1, metavar="N", help="first revision")
    start.add_argument(
        "--from-time",
        type=time_argument,
        default=0,
        metavar="TIME",
        help="earliest time in an archive, for example 2026-12-22T10:00:00Z",
    )
    return command


def diff_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv diff``."""
    command = new_parser(
        "diff",
        "Compares the keys under a prefix between two states. Each is a cluster, a snapshot or an archive. The second "
        "state defaults to the cluster's current keys.",
    )
    flags.add_endpoints(command)
    add_modes(command)
    add_point(command, "from", "the first state")
    command.add_argument("--to", metavar="PLACE", help=f"the second state: {PLACE_HELP}")
    add_point(command, "to", "the second state")
    add_source_cluster(command)
    return command


def revert_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv revert``."""
    command = new_parser(
        "revert",
        f"Returns keys or prefixes to an earlier state. Without --apply, it only prints its plan. {LIMITS}",
    )
    command.add_argument(
        "--endpoints", required=True, help="comma-separated HOST:PORT or URLs of the cluster to change"
    )
    add_modes(command)
    add_point(command, "to", "the state to return to")
    command.add_argument(
        "--plan",
        metavar="FILE",
        help="local file for the plan and the replaced values; an existing plan is continued with its original guards",
    )
    for flag, text in (
        ("--apply", "write the changes; requires --plan"),
        ("--undo", "restore the values that the plan has replaced"),
        ("--delete", "also delete the keys that the source does not have"),
        ("--create-only", "only create the missing keys, and change no existing key"),
        ("--allow-recreated", "replace re-created Kubernetes objects; Kubernetes then deletes their volumes"),
        ("--allow-empty-source", "accept a source that has no key under PREFIX"),
        ("--allow-empty-prefix", "accept an empty PREFIX, which selects all keys"),
        ("--allow-other-cluster", "accept a source that may come from another cluster"),
    ):
        command.add_argument(flag, action="store_true", help=text)
    add_source_cluster(command)
    return command
