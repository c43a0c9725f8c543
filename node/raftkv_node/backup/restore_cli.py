"""``raftkv snapshot restore`` and ``verify``, with etcdutl-compatible flags and text or JSON output."""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from google.protobuf import json_format

from raftkv_node.backup.archive.replay import Point
from raftkv_node.backup.command import run_command
from raftkv_node.backup.keys import add_key_file
from raftkv_node.backup.restore import IssuedMember, NewMember, is_restored, restore, restore_issued
from raftkv_node.backup.sources import holds_archive, open_source, time_argument
from raftkv_node.backup.storage import NotStored
from raftkv_node.backup.stored import describe, write_result
from raftkv_node.backup.verify import verify
from raftkv_node.config import FLAGS, ConfigError
from raftkv_node.pb import admin_pb2
from raftkv_node.util.usage import add_json

_NODE_FLAGS = {flag.name: flag for flag in FLAGS}
_SHARED_FLAG_NAMES = ("name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls")
_SKIP_HASH_CHECK = "accept a file whose SHA-256 is missing or wrong, such as a db file copied from a data directory"


def restore_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot restore ARGUMENTS`` and returns the exit code."""
    return run_command(restore_parser(), arguments, _restore)


def restore_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot restore``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot restore",
        description="Creates the data directory of one member of a new cluster from an etcd or RaftKV snapshot. "
        "Run it for each member with the same file, and then start raftkv node with the same flags.",
    )
    _add_source_arguments(parser)
    for name in _SHARED_FLAG_NAMES:
        flag = _NODE_FLAGS[name]
        parser.add_argument(f"--{name}", default=flag.default or "", help=flag.help)
    parser.add_argument(
        "--wal-dir", default="", help="empty directory for the member's log segments (default: wal in --data-dir)"
    )
    parser.add_argument("--skip-hash-check", action="store_true", help=_SKIP_HASH_CHECK)
    parser.add_argument(
        "--bump-revision",
        type=int,
        default=0,
        metavar="N",
        help="amount added to the snapshot's revision; requires --mark-compacted",
    )
    parser.add_argument(
        "--mark-compacted",
        action="store_true",
        help="with --bump-revision: mark all older revisions as compacted, which forces watchers to resync",
    )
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
    issued.add_argument(
        "--served-revision",
        type=int,
        default=0,
        metavar="N",
        help="last revision of the previous cluster; if the snapshot is older, --bump-revision is added to "
        "this instead",
    )
    issued.add_argument("--namespace", default="", help="namespace of the RaftKVCluster")
    issued.add_argument("--cluster-name", default="", help="name of the RaftKVCluster")
    return parser


def verify_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot verify ARGUMENTS`` and returns the exit code."""
    return run_command(verify_parser(), arguments, _verify)


def verify_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot verify``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot verify",
        description="Restores a snapshot or archive into a temporary database in TMPDIR, and reports its contents. "
        "For exit codes, see docs/reference/exit-codes.md.",
    )
    _add_source_arguments(parser)
    parser.add_argument("--skip-hash-check", action="store_true", help=_SKIP_HASH_CHECK)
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
        "file", metavar="PLACE", help="a snapshot file or an archive, as a local path or s3://BUCKET/PATH"
    )
    add_key_file(parser)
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


def _restore(args: argparse.Namespace) -> None:
    if args.bump_revision < 0 or bool(args.bump_revision) != args.mark_compacted:
        raise ConfigError(
            "--bump-revision and --mark-compacted must be set together, and --bump-revision must be positive"
        )
    if args.served_revision and not args.bump_revision:
        raise ConfigError("--served-revision requires --bump-revision")
    if args.wal_dir and args.bootstrap:
        raise ConfigError("--wal-dir and --bootstrap must not be set together")
    member = _issued_member(args) if args.bootstrap else _new_member(args)
    if isinstance(member, IssuedMember) and is_restored(member):
        print(f"{member.data_dir}: member {member.request.identity.member_id:x} is already restored")
        return
    with open_source(args.file, Point(args.to_revision, args.to_time), args.keys, args.skip_hash_check) as source:
        missed = max(0, args.served_revision - source.revision)
        member = replace(member, bump_revision=member.bump_revision + missed)
        identity = restore(source, member) if isinstance(member, NewMember) else restore_issued(source, member)
        revision = source.revision + member.bump_revision
    print(
        f"{member.data_dir}: member {identity.member_id:x} of the new cluster {identity.cluster_id:x}, at revision "
        f"{revision}"
    )


def _new_member(args: argparse.Namespace) -> NewMember:
    given = {}
    for name in _SHARED_FLAG_NAMES:
        flag = _NODE_FLAGS[name]
        try:
            given[flag.field] = flag.parse(getattr(args, flag.field))
        except ValueError as error:
            raise ConfigError(f"--{name}: {error}") from None
    name, urls = given["name"], given["initial_advertise_peer_urls"]
    if not name or not urls:
        raise ConfigError("--name and --initial-advertise-peer-urls must not be empty")
    return NewMember(
        data_dir=given["data_dir"] if args.data_dir else Path(f"{name}.raftkv"),
        name=name,
        peer_urls=urls,
        initial_cluster=given["initial_cluster"] or ((name, tuple(url.url for url in urls)),),
        token=given["initial_cluster_token"],
        wal_dir=Path(args.wal_dir) if args.wal_dir else None,
        bump_revision=args.bump_revision,
    )


def _issued_member(args: argparse.Namespace) -> IssuedMember:
    try:
        request = json_format.Parse(args.bootstrap, admin_pb2.BootstrapRequest())
    except json_format.ParseError as error:
        raise ConfigError(f"--bootstrap: {error}") from None
    issued = request.identity
    if not (args.data_dir and issued.cluster_id and issued.member_id and len(issued.disk_uuid) == 16):
        raise ConfigError(
            "--bootstrap requires --data-dir, and must contain cluster_id, member_id and a disk_uuid of 16 bytes"
        )
    return IssuedMember(
        Path(args.data_dir),
        request,
        args.namespace,
        args.cluster_name,
        bump_revision=args.bump_revision,
        formatted=args.formatted,
        origin=args.origin,
    )


def _verify(args: argparse.Namespace) -> None:
    stored = {}
    if args.result_file is not None and not holds_archive(args.file):
        try:
            stored = describe(args.file)
        except NotStored:
            write_result(args.result_file, {"missing": True})
            raise
    with open_source(args.file, Point(args.to_revision, args.to_time), args.keys, args.skip_hash_check) as source:
        found = asdict(verify(source)) | ({"disputed": True} if source.is_disputed else {})
    write_result(args.result_file, stored | found)
    if args.json:
        print(json.dumps(found))
        return
    for name, value in found.items():
        print(f"{name.replace('_', ' ')}: {value}")
