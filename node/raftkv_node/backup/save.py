"""``raftkv snapshot save`` and ``status``: saves a snapshot of a running etcd or RaftKV cluster, or summarizes one."""

from __future__ import annotations

import argparse
import getpass
import json
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import current_thread, main_thread
from typing import Any, NoReturn

import grpc
import lmdb

from raftkv_node.adr import EXIT_UNUSABLE, os_errors
from raftkv_node.config import EXIT_USAGE
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote import flags
from raftkv_node.remote.client import CALL_SECONDS, Access, Metadata, Remote, RemoteError, stub
from raftkv_node.remote.fence import FENCE_MEMBER_ID, fences, lift_fence, raise_fence
from raftkv_node.remote.streams import SNAPSHOT_STALL_SECONDS, responses
from raftkv_node.store import StoreCorrupt, StoreError
from raftkv_node.util.scans import scan_timeout_seconds
from raftkv_node.util.secret_files import read_password
from raftkv_node.util.usage import add_json

from .errors import Kind, SnapshotFileError
from .etcd_file import SnapshotFile
from .storage import StorageError, check_file, downloaded, is_remote, make_folder, split_file, upload
from .stored import INCOMPLETE_WARNING, MAX_RESULT_FILES, is_incomplete, mark_incomplete, matching, write_result
from .verify import verify

EXIT_REFUSED = 1
PART = ".part"
"""Suffix of the snapshot's file name until the file is complete."""
Saved = dict[str, Any]
"""The result of a save: `bytes`, `revision` and `quorum`, plus the fields of `verify.Contents` if it was verified."""


def save_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot save ARGUMENTS`` and returns the exit code."""
    return run_command(save_parser(), arguments, _save)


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
        help="verify the snapshot, as raftkv snapshot verify does, before the file gets its final name",
    )
    parser.add_argument(
        "--unless-exists",
        default="",
        metavar="GLOB",
        help="save nothing and exit 1 if a file in PLACE's directory matches this pattern",
    )
    parser.add_argument("--result-file", type=Path, metavar="FILE", help="also write the result here, as JSON")
    flags.add_root_user(parser, inline_password=True)
    flags.add_admin_token(parser, "--token-file")
    flags.add_tls(parser)
    return parser


def status_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot status ARGUMENTS`` and returns the exit code."""
    return run_command(status_parser(), arguments, _status)


def status_parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv snapshot status``."""
    parser = argparse.ArgumentParser(
        prog="raftkv snapshot status",
        description="Checks a snapshot's digest and reads every record in it. For exit codes, see "
        "docs/reference/exit-codes.md.",
    )
    parser.add_argument("file", metavar="PLACE", help="a file, or s3://BUCKET/PATH")
    add_json(parser)
    return parser


def run_command(parser: argparse.ArgumentParser, arguments: Sequence[str], run: Any) -> int:
    """Parses the arguments, calls `run`, and returns the exit code. Expected errors are printed as one line."""
    try:
        args = parser.parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    try:
        run(args)
        return 0
    except (SnapshotFileError, StorageError) as error:
        text, code = str(error), error.exit_code
    except grpc.RpcError as error:
        text, code = _error_text(error), EXIT_REFUSED
    except RemoteError as error:
        text, code = str(error), EXIT_REFUSED
    except ValueError as error:
        text, code = str(error), EXIT_USAGE
    except StoreCorrupt as error:
        text, code = f"the snapshot's digest is valid, but its data cannot be restored: {error}", Kind.CHANGED.value
    except (lmdb.Error, StoreError) as error:
        text, code = f"cannot write the temporary database for verifying the snapshot: {error}", EXIT_UNUSABLE
    except BrokenPipeError:
        raise  # the reader of standard output has exited
    except OSError as error:
        text, code = os_errors.describe_error(error), EXIT_UNUSABLE
    print(f"{parser.prog}: {text}", file=sys.stderr)
    return code


def _error_text(error: grpc.RpcError) -> str:
    return str(error.details() or error.code().name)


def _save(args: argparse.Namespace) -> None:
    endpoints = flags.split_endpoints(args.endpoints)
    if not endpoints:
        raise ValueError("--endpoints is empty")
    if args.unless_exists:
        _fail_if_existing(args)
    login = _login(args)
    if current_thread() is main_thread():
        signal.signal(signal.SIGTERM, _exit_on_signal)
    with _writes_fenced(args, endpoints, login) if args.stop_writes else nullcontext(0) as last:
        found = _save_to(args, endpoints, login, last)
    write_result(args.result_file, found)
    print(f"{args.file}: {found['bytes']} bytes, at revision {found['revision']}")


def _fail_if_existing(args: argparse.Namespace) -> None:
    names = matching(split_file(args.file)[0], args.unless_exists)
    if names:
        write_result(args.result_file, {"files": names[:MAX_RESULT_FILES]})
        raise RemoteError(f"{names[0]} already exists and matches --unless-exists: nothing was saved")


def _exit_on_signal(number: int, _frame: object) -> NoReturn:
    """Handles SIGTERM by raising `SystemExit`, so that a partly saved file is deleted.

    A handler is also required because PID 1 of a container ignores signals that it does not handle.
    """
    sys.exit(128 + number)


@contextmanager
def _writes_fenced(args: argparse.Namespace, endpoints: list[str], login: tuple[str, str]) -> Iterator[int]:
    """Fences the cluster against writes, and yields its final revision. On success, the fence stays active.

    On failure, the fence is lifted unless it was already active before. In that case an earlier snapshot may already be
    in use.
    """
    remote = _remote(endpoints, login, args)
    try:
        already_fenced = FENCE_MEMBER_ID in fences(remote)
        try:
            raise_fence(remote)
            yield remote.read_header().revision
        except BaseException:
            if not already_fenced:
                lift_fence(remote)
            raise
    finally:
        remote.close()


def _save_to(args: argparse.Namespace, endpoints: list[str], login: tuple[str, str], last: int) -> Saved:
    """Saves a snapshot to a local file or to S3, and returns the result.

    Raises `RemoteError` if the snapshot's revision is lower than `last`.
    """
    if is_remote(args.file):
        with TemporaryDirectory(prefix="raftkv-save-") as temporary:
            path = Path(temporary) / "snapshot.db"
            check_file(args.file)
            found = _save_locally(path, endpoints, login, args, last)
            with _marked(args.file, found["quorum"]):
                upload(path, args.file)
            return found
    return _save_locally(Path(args.file), endpoints, login, args, last)


@contextmanager
def _marked(place: str, quorum: bool) -> Iterator[None]:
    """Updates the marker around the step that publishes a file, so that an incomplete file is never without it."""
    if not quorum:
        mark_incomplete(place, True)
    yield
    if quorum:
        with suppress(StorageError):  # Credentials may allow only uploads. A stale marker merely causes a warning.
            mark_incomplete(place, False)


def _save_locally(
    path: Path, endpoints: list[str], login: tuple[str, str], args: argparse.Namespace, last: int
) -> Saved:
    """Saves a snapshot to a local file, which gets its final name only after the checks. Returns the result."""
    part = path.with_name(path.name + PART)
    make_folder(path.parent)
    try:
        endpoint, quorum = _fetch_first(endpoints, part, login, args)
        found = SnapshotFile(part, has_digest=True)
        if found.revision < last:  # the snapshot came from a member that is cut off from the others
            raise RemoteError(
                f"the cluster is at revision {last}, but {endpoint} is only at {found.revision}; list another "
                "member first in --endpoints"
            )
        contents = asdict(verify(found)) if args.verify else {"revision": found.revision}
        with _marked(str(path), quorum):
            part.replace(path)
            _sync(path.parent)
    finally:
        part.unlink(missing_ok=True)
    return {"bytes": path.stat().st_size, "quorum": quorum, **contents}


def _fetch_first(
    endpoints: list[str], part: Path, login: tuple[str, str], args: argparse.Namespace
) -> tuple[str, bool]:
    """Saves a snapshot of the first member that has a quorum, or else of the survivor that has applied the most.

    Returns the member's endpoint, and whether it had a quorum."""
    without_quorum: dict[str, int] = {}
    failure = grpc.RpcError()
    for endpoint in endpoints:
        try:
            with closing(_remote([endpoint], login, args)) as remote:
                return endpoint, fetch(remote, part, False)
        except NoQuorumError as error:
            without_quorum[endpoint] = error.applied_index
        except grpc.RpcError as error:
            failure = error
            if without_quorum or endpoint != endpoints[-1]:
                print(f"{endpoint}: {_error_text(error)}", file=sys.stderr)
    for endpoint in sorted(without_quorum, key=lambda endpoint: -without_quorum[endpoint]):
        try:
            with closing(_remote([endpoint], login, args)) as remote:
                return endpoint, fetch(remote, part, True)
        except grpc.RpcError as error:
            failure = error
            print(f"{endpoint}: {_error_text(error)}", file=sys.stderr)
    raise failure


def _login(args: argparse.Namespace) -> tuple[str, str]:
    user, colon, password = args.user.partition(":")
    if args.password_file is not None:
        password = read_password(args.password_file)
    elif user and not colon:
        password = getpass.getpass(f"Password for {user}: ")
    return user, password


def _remote(endpoints: list[str], login: tuple[str, str], args: argparse.Namespace) -> Remote:
    urls = tuple(_url(endpoint, args) for endpoint in endpoints)
    return Remote(Access("the cluster", urls, args.cacert, args.cert, args.key, *login, args.token_file))


def _url(endpoint: str, args: argparse.Namespace) -> str:
    scheme = endpoint.rpartition("://")[0]
    if scheme not in ("", "http", "https"):
        raise ValueError(f"--endpoints: {endpoint} is neither HOST:PORT nor a URL")
    secure = any((args.cacert, args.cert, args.key))
    return endpoint if scheme else f"{'https' if secure else 'http'}://{endpoint}"


class NoQuorumError(Exception):
    """A member has no quorum, so its data may lack newer writes."""

    def __init__(self, applied_index: int = 0) -> None:
        super().__init__()
        self.applied_index = applied_index


def fetch(remote: Remote, path: Path, without_quorum: bool) -> bool:
    """Downloads a member's snapshot to `path`, syncs the file, and returns whether the member had a quorum.

    If `without_quorum` is false, a member without a quorum raises `NoQuorumError`. After `grpc.RpcError` or
    `OSError`, the file is incomplete.
    """

    def download(channel: grpc.Channel, metadata: Metadata) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            call = stub("Maintenance", channel).Snapshot(rpc_pb2.SnapshotRequest(), metadata=metadata)
            for message in responses(call, scan_timeout_seconds(SNAPSHOT_STALL_SECONDS, status.dbSize)):
                file.write(message.blob)
            file.flush()
            os.fsync(descriptor)

    # Unlike the download, this call has a short timeout, so an unreachable member is skipped soon.
    status = remote.call_once(
        lambda channel, metadata: stub("Maintenance", channel).Status(
            rpc_pb2.StatusRequest(), timeout=CALL_SECONDS, metadata=metadata
        )
    )
    quorum = bool(status.leader) and not _lost_quorum(remote)
    if not quorum:
        if not without_quorum:
            raise NoQuorumError(status.raftAppliedIndex)
        print(
            "warning: the member has no quorum, so newer writes may be missing; list another member first in "
            "--endpoints",
            file=sys.stderr,
        )
    remote.call_once(download)
    return quorum


def _lost_quorum(remote: Remote) -> bool:
    """Returns whether a linearizable read fails. A member still names a leader for a while after losing the quorum."""
    request = rpc_pb2.MemberListRequest(linearizable=True)
    try:
        remote.call_once(
            lambda channel, metadata: stub("Cluster", channel).MemberList(
                request, timeout=CALL_SECONDS, metadata=metadata
            )
        )
    except grpc.RpcError as error:
        # A learner rejects the call, and so does a 0.2.0 member for the admin token. Neither proves a lost quorum.
        failed = error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
        return failed and "learner" not in _error_text(error)
    return False


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _status(args: argparse.Namespace) -> None:
    with downloaded(args.file) as path:
        summary = _contents(path)
    warn_if_incomplete(args.file)
    if args.json:
        print(json.dumps(summary))
        return
    for name, value in summary.items():
        print(f"{name.replace('_', ' ')}: {value}")


def warn_if_incomplete(place: str) -> None:
    """Prints a warning if the snapshot was taken without a quorum."""
    with suppress(StorageError):  # Credentials for a restore may be limited to the one file.
        if is_incomplete(place):
            print(f"warning: {INCOMPLETE_WARNING}", file=sys.stderr)


def _contents(path: Path) -> dict[str, int | str]:
    found = SnapshotFile(path)
    accounts = found.accounts()
    return {
        "bytes": path.stat().st_size,
        "digest": "right" if found.has_digest else "none",
        "revision": found.revision,
        "compact_revision": found.compact_revision,
        "records": sum(1 for _ in found.records()),
        "leases": sum(1 for _ in found.leases()),
        "users": sum(key[:1] == b"u" for key in accounts),
        "roles": sum(key[:1] == b"r" for key in accounts),
    }
