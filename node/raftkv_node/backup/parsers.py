"""The argument parsers of ``raftkv snapshot``. Help and completion import no command code."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from raftkv_node.config.table import FLAGS
from raftkv_node.remote import flags
from raftkv_node.util.units import parse_time
from raftkv_node.util.usage import add_json

FLAG: Final = "--encryption-key-file"
RECIPIENTS_FLAG: Final = "--recipients-file"
MAX_RESULT_FILES: Final = 20
"""Kubernetes truncates a termination message at 4 KiB."""
NODE_FLAGS = {flag.name: flag for flag in FLAGS}
SHARED_FLAG_NAMES = ("name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls")
_SKIP_HASH_CHECK = "accept a file whose SHA-256 is missing or wrong, such as a db file copied from a data directory"


def add_key_file(parser: argparse.ArgumentParser, *, writes: bool = False) -> None:
    """Adds the key flags, from which `run_command` sets `keys`, and `--compress` for a command that writes backups."""
    text = "encrypt with the first age key in this file" if writes else "age keys that decrypt an encrypted backup"
    parser.add_argument(FLAG, dest="key_file", metavar="FILE", help=text)
    if writes:
        parser.add_argument(RECIPIENTS_FLAG, metavar="FILE", help="encrypt to all age public keys in this file")
        parser.add_argument("--compress", action="store_true", help="compress snapshots with zstd")


def add_reader_flags(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of every command that reads a backup."""
    add_key_file(parser)
    parser.add_argument("--skip-hash-check", action="store_true", help=_SKIP_HASH_CHECK)


def add_owner(parser: argparse.ArgumentParser, purpose: str) -> None:
    """Adds the flags that `owners.owner_from` reads."""
    parser.add_argument("--namespace", default="", help=f"with --cluster-name: {purpose}")
    parser.add_argument("--cluster-name", default="", help="name of the RaftKVCluster")


def add_recorded_owner(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of a command that writes an owner record."""
    add_owner(parser, "record this cluster as the owner, so that a restore can find its newest state")
    parser.add_argument(
        "--afresh",
        action="store_true",
        help="record that the cluster started empty on purpose, and replaces earlier clusters of that name",
    )


def time_argument(text: str) -> int:
    """Parses a flag's time into Unix milliseconds. 0 is never returned, because it means the newest state."""
    try:
        return max(1, parse_time(text))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a time such as 2026-12-22T10:00:00Z") from None


def save_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot save``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot save",
        description="Saves a snapshot of a RaftKV or etcd cluster, from the first endpoint that can provide one. "
        "The file gets its final name only when it is complete.",
    )
    parser.add_argument("file", metavar="PLACE", help="a file, or s3://BUCKET/PATH")
    flags.add_endpoints(parser)
    parser.add_argument(
        "--stop-writes",
        action="store_true",
        help="make the cluster reject writes before the snapshot is taken, until you run etcdctl alarm disarm",
    )
    parser.add_argument(
        "--verify",
        action="store_true",
        help="restore the snapshot in TMPDIR before it is compressed, encrypted and given its final name",
    )
    parser.add_argument(
        "--unless-exists",
        default="",
        metavar="GLOB",
        help="save nothing and exit 1 if a file in PLACE's directory matches this pattern",
    )
    parser.add_argument("--result-file", type=Path, metavar="FILE", help="also write the result here, as JSON")
    add_recorded_owner(parser)
    add_key_file(parser, writes=True)
    flags.add_credentials(parser)
    flags.add_admin_token(parser, "--token-file")
    add_json(parser)
    return parser


def status_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot status``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot status",
        description="Checks a snapshot's digest and reads every record in it. For exit codes, see "
        "docs/reference/exit-codes.md.",
    )
    parser.add_argument("file", metavar="PLACE", help="a file, or s3://BUCKET/PATH")
    add_reader_flags(parser)
    add_json(parser)
    return parser


def restore_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot restore``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot restore",
        description="Creates the data directory of one member of a new cluster from an etcd or RaftKV snapshot. "
        "Run it for each member with the same file, and then start raftkv node with the same flags.",
    )
    _add_source_arguments(parser)
    for name in SHARED_FLAG_NAMES:
        flag = NODE_FLAGS[name]
        parser.add_argument(f"--{name}", default=flag.default or "", help=flag.help)
    parser.add_argument(
        "--wal-dir", default="", help="empty directory for the member's log segments (default: wal in --data-dir)"
    )
    parser.add_argument(
        "--bump-revision",
        type=int,
        metavar="N",
        help="amount added to the revision, which can repeat the revisions of another restore (default: derive the "
        "revision from the clock). Older revisions are marked compacted. 0 keeps the revision and the history, for "
        "inspection",
    )
    parser.add_argument(
        "--mark-compacted",
        action="store_true",
        help="accepted for etcdutl's sake; every bump marks older revisions as compacted",
    )
    parser.add_argument(
        "--served-revision",
        type=int,
        default=0,
        metavar="N",
        help="last revision of the previous cluster, above which the new cluster continues",
    )
    parser.add_argument(
        "--allow-empty",
        action="store_true",
        help="create a member without data if PLACE is a directory that holds no backup of the cluster",
    )
    parser.add_argument(
        "--afresh",
        action="store_true",
        help="with --allow-empty, ignore the backups of clusters with this name in other namespaces",
    )
    add_json(parser)
    issued = parser.add_argument_group("flags that the operator uses instead of the standalone flags")
    issued.add_argument(
        "--bootstrap", metavar="JSON", help="the first member's BootstrapRequest, with its IDs and disk UUID"
    )
    issued.add_argument(
        "--formatted",
        action="store_true",
        help="require a data directory that a member has already initialized with that disk UUID",
    )
    issued.add_argument(
        "--origin",
        default="",
        metavar="WORDS",
        help="text that identifies the backup; a repeated restore of this member must use the same text",
    )
    return parser


def verify_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot verify``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot verify",
        description="Restores a snapshot or archive into a temporary database in TMPDIR, and reports its contents. "
        "For exit codes, see docs/reference/exit-codes.md.",
    )
    _add_source_arguments(parser)
    parser.add_argument(
        "--result-file",
        type=Path,
        metavar="FILE",
        help='also write the result here, as JSON like that of snapshot save, or {"missing": true}',
    )
    add_json(parser)
    return parser


def _add_source_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the arguments that select the snapshot or archive, and the point in an archive to restore."""
    parser.add_argument(
        "file",
        metavar="PLACE",
        help="a snapshot file, an archive or a cluster's directory, as a local path or s3://BUCKET/PATH",
    )
    add_owner(parser, "if PLACE is a directory of backups, use the newest state of this cluster")
    parser.add_argument(
        "--owner",
        metavar="NAMESPACE/NAME",
        help="if PLACE is a directory of backups, use the newest state of this other cluster, which may be running",
    )
    add_reader_flags(parser)
    point = parser.add_argument_group("point in an archive").add_mutually_exclusive_group()
    point.add_argument(
        "--to-revision", type=int, default=0, metavar="N", help="restore this revision (default: the newest)"
    )
    point.add_argument(
        "--to-time",
        type=time_argument,
        default=0,
        metavar="TIME",
        help="restore the state at this time, for example 2026-12-22T10:00:00+01:00; the time zone defaults to UTC",
    )


def list_parser() -> argparse.ArgumentParser:
    """Returns the command's parser."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot list",
        description="Lists the snapshots and archives in a directory, newest first. A missing directory is empty.",
    )
    parser.add_argument("folder", metavar="PLACE", help="a directory, or s3://BUCKET/PREFIX")
    parser.add_argument(
        "--match",
        default=flags.Default("*.db"),
        metavar="GLOB",
        help="print only the names of the files that match this pattern",
    )
    add_owner(parser, "list only the backups of this cluster")
    add_json(parser)
    parser.add_argument(
        "--result-file", type=Path, metavar="FILE", help=f"also write the first {MAX_RESULT_FILES} names here, as JSON"
    )
    return parser


def delete_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot delete``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot delete",
        description="Deletes snapshots and any partial files left by an interrupted save. A missing snapshot is "
        "not an error.",
    )
    parser.add_argument("files", metavar="PLACE", nargs="+", help="a file NAME.db, or s3://BUCKET/PATH/NAME.db")
    return parser
