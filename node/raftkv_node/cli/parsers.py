"""The argument parsers of this package's commands. Help and completion import no command code."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from raftkv_node.config import values
from raftkv_node.remote import flags
from raftkv_node.util.usage import add_json, key_argument

MAX_LIMIT: Final = (1 << 63) - 1


def _limit(text: str, number: int) -> int:
    if not 0 < number <= MAX_LIMIT:
        raise argparse.ArgumentTypeError(f"{text!r} is not from 1 to {MAX_LIMIT}; omit the flag for no limit")
    return number


def _bytes_limit(text: str) -> int:
    try:
        return _limit(text, values.size(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _keys_limit(text: str) -> int:
    try:
        return _limit(text, values.integer(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def quota_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv quota``."""
    command = argparse.ArgumentParser(
        prog="raftkv quota",
        description="Limits the number and the size of the live keys under a prefix. History does not count.",
    )
    commands = command.add_subparsers(dest="command", required=True, metavar="COMMAND")
    setting = commands.add_parser("set", help="create a prefix's quota, or replace both of its limits")
    deleting = commands.add_parser("delete", help="delete a prefix's quota and keep its keys")
    listing = commands.add_parser("list", help="show all quotas with their usage")
    for subcommand in (setting, deleting):
        subcommand.add_argument(
            "prefix",
            type=key_argument,
            metavar="PREFIX",
            help=r"key prefix; write any byte as \xNN and a backslash as \\",
        )
    setting.add_argument(
        "--max-bytes",
        type=_bytes_limit,
        default=0,
        metavar="SIZE",
        help="maximum total size of the keys and their current values, for example 100Mi (default: no limit)",
    )
    setting.add_argument(
        "--max-keys", type=_keys_limit, default=0, metavar="N", help="maximum number of keys (default: no limit)"
    )
    for subcommand in (setting, deleting, listing):
        flags.add_endpoints(subcommand)
        flags.add_credentials(subcommand)
        flags.add_admin_token(subcommand)
    for subcommand in (setting, listing):
        add_json(subcommand)
    return command


def _positive_integer(text: str) -> int:
    value = int(text.replace(",", "").replace("_", ""))
    if not 1 <= value < 1 << 31:
        raise ValueError
    return value


def contents_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv contents``."""
    command = argparse.ArgumentParser(
        prog="raftkv contents",
        description="Reports the space used by each key prefix, the writes of each user, and the watched prefixes. "
        "It reads the whole store. Watches are counted only on the members in --endpoints.",
    )
    flags.add_endpoints(command)
    command.add_argument(
        "--depth", type=_positive_integer, default=2, metavar="N", help="path segments in a prefix (default 2)"
    )
    command.add_argument(
        "--top", type=_positive_integer, default=15, metavar="N", help="rows in each table (default 15)"
    )
    command.add_argument(
        "--by", choices=("size", "old", "keys", "writes"), default="size", help="sort order of prefixes (default size)"
    )
    command.add_argument(
        "--latest",
        type=_positive_integer,
        default=100_000,
        metavar="N",
        help="count writes in the last N revisions (default 100,000)",
    )
    flags.add_credentials(command)
    flags.add_admin_token(command)
    add_json(command)
    return command


def dispute_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv dispute``."""
    command = argparse.ArgumentParser(
        prog="raftkv dispute",
        description="Shows which members hold different data, and chooses the data to keep. Requires no quorum.",
    )
    commands = command.add_subparsers(dest="command", required=True, metavar="COMMAND")
    status = commands.add_parser("status", help="show the groups of members that hold the same data")
    resolve = commands.add_parser("resolve", help="keep one member's data, and discard all data that differs from it")
    resolve.add_argument("dispute", metavar="ID", help="the dispute's ID, which raftkv dispute status shows")
    resolve.add_argument("--keep", required=True, metavar="MEMBER", help="name or ID of the member whose data is kept")
    for subcommand in (status, resolve):
        flags.add_endpoints(subcommand)
        flags.add_credentials(subcommand)
        flags.add_admin_token(subcommand)
        add_json(subcommand)
    return command


def identity_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv identity``."""
    command = argparse.ArgumentParser(
        prog="raftkv identity",
        description="Shows the cluster and member that a data directory belongs to, and changes nothing. "
        "Exits with 1 if the directory is neither a member's nor empty, or cannot be read.",
    )
    command.add_argument("data_dir", type=Path, help="the member's --data-dir")
    command.add_argument("--result-file", type=Path, metavar="FILE", help="also write the result here, as JSON")
    add_json(command)
    return command


def add_log_arguments(command: argparse.ArgumentParser) -> None:
    """Adds the arguments of a command that reads a member's files."""
    command.add_argument("data_dir", type=Path, help="the member's --data-dir")
    command.add_argument(
        "--adr-path", type=Path, help="directory of the log buffer (default: the one recorded in the manifest)"
    )
    command.add_argument("--adr-drain-dir", type=Path, help="directory of the log segments, if it is not the default")
    add_json(command)


def verify_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv verify``."""
    command = argparse.ArgumentParser(
        prog="raftkv verify",
        description="Verifies the log and the database of a stopped member, and changes nothing. "
        "Exits with 67 if either is damaged.",
    )
    add_log_arguments(command)
    return command


def salvage_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv salvage``."""
    command = argparse.ArgumentParser(
        prog="raftkv salvage",
        description="Writes a snapshot of the intact data in a stopped member's damaged files, and reports the "
        "losses. It changes none of these files. See docs/salvage.md.",
    )
    add_log_arguments(command)
    command.add_argument("output", type=Path, metavar="OUTPUT", help="the snapshot file to create")
    command.add_argument(
        "--accept-data-loss", action="store_true", help="write the snapshot even if current data may be affected"
    )
    return command


def adr_parser() -> argparse.ArgumentParser:
    """Builds the argument parser of ``raftkv adr``."""
    parser = argparse.ArgumentParser(
        prog="raftkv adr",
        description="Checks a directory's durability level, or inspects a member's log. For exit codes, see "
        "docs/internals/durability-rules.md.",
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    probing = commands.add_parser("probe", help="report the durability level of a directory, and the reason for it")
    probing.add_argument("folder", type=Path, metavar="DIR", help="directory to check")
    add_json(probing)
    for name, text in (
        ("inspect", "show the manifest, log buffers and segments without changing them"),
        ("verify", "read a stopped member's log, and report the recoverable entries or the first damaged record"),
        (
            "drain",
            "copy a stopped member's log buffer to disk and mark it clean, so that the disk can move to another host",
        ),
    ):
        add_log_arguments(commands.add_parser(name, help=text))
    return parser
