"""The argument parsers of ``raftkv archive``. Help and completion import no command code."""

from __future__ import annotations

import argparse

from raftkv_node.backup.parsers import add_key_file, add_recorded_owner
from raftkv_node.remote import flags
from raftkv_node.util.listen import listen_address
from raftkv_node.util.units import parse_duration
from raftkv_node.util.usage import add_json


def _seconds(text: str) -> float:
    try:
        seconds = parse_duration(text, days=True)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not seconds:
        raise argparse.ArgumentTypeError(f"{text!r} must be above 0")
    return seconds


def _count(text: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number")
    return int(text)


def make_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv archive``."""
    parser = argparse.ArgumentParser(
        prog="raftkv archive",
        description="Continuously stores snapshots and log entries of a running cluster, so that any revision or "
        "point in time can be restored. It can safely be killed and restarted. To list the restorable ranges, run "
        "raftkv archive status FROM.",
    )
    parser.add_argument("place", metavar="TO", help="a directory, or s3://BUCKET/PREFIX (docs/reference/storage.md)")
    flags.add_endpoints(parser)
    flags.add_credentials(parser)
    flags.add_admin_token(parser, "--token-file")
    add_recorded_owner(parser)
    add_key_file(parser, writes=True)
    parser.add_argument("--every", type=_seconds, default=5.0, help="how often new entries are stored (default 5s)")
    parser.add_argument(
        "--snapshot-every", type=_seconds, default=86400.0, help="how often a snapshot is taken (default 1d)"
    )
    parser.add_argument(
        "--keep", type=_seconds, default=7 * 86400.0, help="how long every point in time stays restorable (default 7d)"
    )
    parser.add_argument(
        "--keep-snapshots", type=_count, default=0, help="maximum number of snapshots to keep (default: no maximum)"
    )
    parser.add_argument(
        "--drill-every",
        type=_seconds,
        default=0.0,
        help="how often to restore the archive in TMPDIR and compare it with the cluster (default: never)",
    )
    parser.add_argument("--listen", type=listen_address, metavar="HOST:PORT", help="address for /metrics and /status")
    return parser


def status_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv archive status``."""
    parser = argparse.ArgumentParser(
        prog="raftkv archive status", description="Lists the restorable ranges of an archive."
    )
    parser.add_argument("place", metavar="FROM", help="a directory, or s3://BUCKET/PREFIX")
    add_json(parser)
    return parser
