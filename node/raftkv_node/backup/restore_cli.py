"""``raftkv snapshot restore`` and ``verify``, with etcdutl-compatible flags and text or JSON output."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import lmdb
from google.protobuf import json_format

from raftkv_node.adr import EXIT_UNUSABLE, LogError, os_errors
from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.archiver import is_archive
from raftkv_node.backup.archive.replay import Point, parse_time, restored
from raftkv_node.backup.errors import Kind, SnapshotFileError
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.backup.restore import IssuedMember, NewMember, Source, is_there, restore, restore_issued
from raftkv_node.backup.save import warn_if_incomplete
from raftkv_node.backup.storage import NotStored, StorageError, downloaded, is_remote, open_storage
from raftkv_node.backup.stored import describe, write_result
from raftkv_node.backup.verify import verify
from raftkv_node.config import EXIT_USAGE, FLAGS, ConfigError
from raftkv_node.pb import admin_pb2
from raftkv_node.server.datadir.identity import IdentityError
from raftkv_node.store import StoreCorrupt, StoreError
from raftkv_node.util.usage import add_json

_OF_THE_NODE = {flag.name: flag for flag in FLAGS}
_FROM_NODE = ("name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls")
_SWITCHES = ("--skip-hash-check", "--mark-compacted", "--json")
_SKIP_HASH_CHECK = "take the file although its SHA-256 is missing or another one, as for a copy of a data folder's db"
_DATA_FOLDER = (
    "{} belongs to etcd's data folder, whose newest writes may be in its log only: start etcd on the folder and take a "
    "snapshot of it (`etcdctl snapshot save`)"
)


def restore_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot restore ARGUMENTS`` and returns the exit code."""
    return _answer(restore_parser(), arguments, _restore)


def restore_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot restore``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot restore",
        description="Makes the data folder of one member of a new cluster from a snapshot of etcd or RaftKV. Run it "
        "for each member, with the same file; then start raftkv node with the same flags.",
    )
    _add_place(parser)
    for name in _FROM_NODE:
        flag = _OF_THE_NODE[name]
        parser.add_argument(f"--{name}", default=flag.default or "", help=flag.help)
    parser.add_argument("--skip-hash-check", action="store_true", help=_SKIP_HASH_CHECK)
    parser.add_argument(
        "--bump-revision",
        type=int,
        default=0,
        metavar="N",
        help="let revisions go on so far above the snapshot's; needs --mark-compacted",
    )
    parser.add_argument(
        "--mark-compacted",
        action="store_true",
        help="with --bump-revision: all older revisions are compacted, so that watchers begin anew",
    )
    issued = parser.add_argument_group("for an operator, instead of the flags of a cluster that is started by hand")
    issued.add_argument(
        "--bootstrap", metavar="JSON", help="the BootstrapRequest of the first member, with ids and the disk's uuid"
    )
    issued.add_argument(
        "--formatted",
        action="store_true",
        help="the data folder must be one in which a node waits under that uuid",
    )
    issued.add_argument(
        "--origin", default="", metavar="WORDS", help="for what it is made of: once made, it is never made of others"
    )
    issued.add_argument(
        "--served-revision",
        type=int,
        default=0,
        metavar="N",
        help="what the cluster before has come to: --bump-revision counts from there, if the snapshot is older",
    )
    issued.add_argument("--namespace", default="")
    issued.add_argument("--cluster-name", default="")
    return parser


def verify_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot verify ARGUMENTS`` and returns the exit code."""
    return _answer(verify_parser(), arguments, _verify)


def verify_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot verify``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot verify",
        description="Makes a member's database of a snapshot, in a folder that goes again (in TMPDIR), and says what "
        "is in it. Exit codes: docs/reference/exit-codes.md.",
    )
    _add_place(parser)
    parser.add_argument("--skip-hash-check", action="store_true", help=_SKIP_HASH_CHECK)
    parser.add_argument(
        "--result-file",
        type=Path,
        metavar="FILE",
        help='also write the result here, as JSON like that of snapshot save, or {"missing": true}',
    )
    add_json(parser)
    return parser


def _time(text: str) -> int:
    try:
        return parse_time(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is no time like 2026-12-22T10:00:00Z") from None


def _add_place(parser: argparse.ArgumentParser) -> None:
    """Adds the arguments that select the snapshot or archive, and the point in an archive to restore."""
    parser.add_argument(
        "file", metavar="PLACE", help="a file, or an archive of raftkv archive; also as s3://BUCKET/PATH"
    )
    point = parser.add_argument_group("of an archive").add_mutually_exclusive_group()
    point.add_argument("--to-revision", type=int, default=0, metavar="N", help="as it was then (default: the newest)")
    point.add_argument(
        "--to-time",
        type=_time,
        default=0,
        metavar="TIME",
        help="2026-12-22T10:00:00+01:00, or without a time zone in UTC: nothing that was written later",
    )


def _answer(parser: argparse.ArgumentParser, arguments: Sequence[str], run: Callable[[Any], None]) -> int:
    """Parses the arguments, calls `run`, and returns the exit code. Expected errors are printed as one line."""
    try:
        chosen = parser.parse_args(list(_bare(arguments)))
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    try:
        run(chosen)
        return 0
    except (SnapshotFileError, LogError, IdentityError, StorageError) as error:
        text, code = str(error), error.exit_code
    except ConfigError as error:
        text, code = str(error), EXIT_USAGE
    except StoreCorrupt as error:
        text, code = f"{chosen.file} is whole, but no member could start on what it holds: {error}", Kind.CHANGED.value
    except BrokenPipeError:
        raise  # the reader of standard output has exited
    except OSError as error:
        text, code = os_errors.describe_error(error), EXIT_UNUSABLE
    except (lmdb.Error, StoreError) as error:
        text, code = f"the database cannot be written: {error}", EXIT_UNUSABLE
    print(f"{parser.prog}: {text}", file=sys.stderr)
    return code


def _bare(arguments: Sequence[str]) -> Iterator[str]:
    """Rewrites Go-style boolean flags, such as ``--mark-compacted=true``, into the form that argparse accepts."""
    for argument in arguments:
        name, _, value = argument.partition("=")
        if name not in _SWITCHES or value not in ("true", "false"):
            yield argument
        elif value == "true":
            yield name


def _opened(path: Path, skip_hash_check: bool) -> SnapshotFile:
    """Opens a snapshot file. Raises `ConfigError` if `path` is a directory.

    The `db` file in an etcd data directory is rejected too, unless `skip_hash_check` is set, because its newest writes
    may be only in the WAL.
    """
    if path.is_dir():
        if any((path / db).exists() for db in ("member/snap/db", "snap/db", "db")):
            raise ConfigError(_DATA_FOLDER.format(path))
        raise ConfigError(f"{path} is a folder, and no snapshot")
    if not skip_hash_check and path.name == "db" and path.absolute().parent.with_name("wal").is_dir():
        raise ConfigError(_DATA_FOLDER.format(path))
    return SnapshotFile(path, has_digest=not skip_hash_check)


def _is_archive(place: str) -> bool:
    return (is_remote(place) or Path(place).is_dir()) and is_archive(open_storage(place))


@contextmanager
def _source(chosen: argparse.Namespace) -> Iterator[Source]:
    """Yields the snapshot or the archived state that the arguments select. Temporary files are deleted on exit."""
    place, point = chosen.file, Point(chosen.to_revision, chosen.to_time)
    if _is_archive(place):
        storage = open_storage(place)
        found = catalogue.read(storage)
        with restored(storage, point, found=found) as state:
            last = found.last()
            if point == Point() and last is not None and last.index > state.index:
                print(f"warning: revisions after {state.revision} are lost, because files are missing", file=sys.stderr)
            yield state
        return
    if point != Point():
        raise ConfigError(f"{place} is no archive: --to-revision and --to-time need one")
    with downloaded(place) as path:
        opened = _opened(path, chosen.skip_hash_check)
        warn_if_incomplete(place)
        yield opened


def _restore(chosen: argparse.Namespace) -> None:
    if chosen.bump_revision < 0 or bool(chosen.bump_revision) != chosen.mark_compacted:
        raise ConfigError("--bump-revision, which is a positive number, and --mark-compacted need each other")
    if chosen.served_revision and not chosen.bump_revision:
        raise ConfigError("--served-revision needs --bump-revision")
    wanted = _issued_member(chosen) if chosen.bootstrap else _new_member(chosen)
    if isinstance(wanted, IssuedMember) and is_there(wanted):
        print(f"{wanted.data_dir}: member {wanted.request.identity.member_id:x} is there already")
        return
    with _source(chosen) as source:
        missed = max(0, chosen.served_revision - source.revision)
        wanted = replace(wanted, bump_revision=wanted.bump_revision + missed)
        identity = restore(source, wanted) if isinstance(wanted, NewMember) else restore_issued(source, wanted)
        revision = source.revision + wanted.bump_revision
    print(
        f"{wanted.data_dir}: member {identity.member_id:x} of the new cluster {identity.cluster_id:x}, at revision "
        f"{revision}"
    )


def _new_member(chosen: argparse.Namespace) -> NewMember:
    given = {}
    for name in _FROM_NODE:
        flag = _OF_THE_NODE[name]
        try:
            given[flag.field] = flag.parse(getattr(chosen, flag.field))
        except ValueError as error:
            raise ConfigError(f"--{name}: {error}") from None
    name, urls = given["name"], given["initial_advertise_peer_urls"]
    if not name or not urls:
        raise ConfigError("--name and --initial-advertise-peer-urls must not be empty")
    return NewMember(
        data_dir=given["data_dir"] if chosen.data_dir else Path(f"{name}.raftkv"),
        name=name,
        peer_urls=urls,
        initial_cluster=given["initial_cluster"] or ((name, tuple(one.url for one in urls)),),
        token=given["initial_cluster_token"],
        bump_revision=chosen.bump_revision,
    )


def _issued_member(chosen: argparse.Namespace) -> IssuedMember:
    try:
        request = json_format.Parse(chosen.bootstrap, admin_pb2.BootstrapRequest())
    except json_format.ParseError as error:
        raise ConfigError(f"--bootstrap: {error}") from None
    issued = request.identity
    if not (chosen.data_dir and issued.cluster_id and issued.member_id and len(issued.disk_uuid) == 16):
        raise ConfigError("--bootstrap needs --data-dir, and names cluster_id, member_id and a disk_uuid of 16 bytes")
    return IssuedMember(
        Path(chosen.data_dir),
        request,
        chosen.namespace,
        chosen.cluster_name,
        bump_revision=chosen.bump_revision,
        formatted=chosen.formatted,
        origin=chosen.origin,
    )


def _verify(chosen: argparse.Namespace) -> None:
    stored = {}
    if chosen.result_file is not None and not _is_archive(chosen.file):
        try:
            stored = describe(chosen.file)
        except NotStored:
            write_result(chosen.result_file, {"missing": True})
            raise
    with _source(chosen) as source:
        found = asdict(verify(source))
    write_result(chosen.result_file, stored | found)
    if chosen.json:
        print(json.dumps(found))
        return
    for name, value in found.items():
        print(f"{name.replace('_', ' ')}: {value}")
