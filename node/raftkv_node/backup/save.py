"""``raftkv snapshot save``: saves a snapshot of a running etcd or RaftKV cluster."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import asdict, replace
from pathlib import Path
from time import time
from typing import Any, NamedTuple

import grpc

from raftkv_node.backup.command import run_command
from raftkv_node.backup.errors import writing_to
from raftkv_node.backup.parsers import MAX_RESULT_FILES, save_parser
from raftkv_node.backup.storage.locations import is_remote, local_path, open_storage, split_file
from raftkv_node.backup.storage.storage import Storage, StorageError
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import CALL_SECONDS, Access, Metadata, Remote, RemoteError, stub
from raftkv_node.remote.connection import access_from
from raftkv_node.remote.failures import explain
from raftkv_node.remote.fence import FENCE_MEMBER_ID, fences, lift_fence, raise_fence
from raftkv_node.remote.streams import SNAPSHOT_STALL_SECONDS, responses
from raftkv_node.util import signals
from raftkv_node.util.progress import Progress, shown_progress
from raftkv_node.util.scans import scan_timeout_seconds
from raftkv_node.util.scratch import scratch_directory
from raftkv_node.util.usage import print_error

from .etcd_file import SnapshotFile
from .owners import RECORD_SUFFIX, Record, owner_from, write_record
from .packing import packing_meanwhile
from .stored import (
    DISPUTED,
    INCOMPLETE,
    NO_QUORUM,
    mark_incomplete,
    matching,
    warn_if_disputed,
    write_result,
)

Saved = dict[str, Any]
"""The result of a save: `bytes`, `revision` and `quorum`, plus the fields of `verify.Contents` if it was verified."""
_SPARED_FROM_DISPUTE = (
    f"the members hold different data, so the snapshot was saved as {{place}}{DISPUTED} instead of replacing "
    "{place}: see raftkv dispute status"
)
_SPARED_WITHOUT_QUORUM = (
    f"no member has a quorum, so the snapshot was saved as {{place}}{NO_QUORUM} instead of replacing {{place}}, which "
    "may be newer: compare them with raftkv snapshot status"
)


class Origin(NamedTuple):
    """The member that provided a snapshot."""

    endpoint: str
    cluster_id: int
    quorum: bool


def save_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot save ARGUMENTS`` and returns the exit code."""
    return run_command(save_parser(), arguments, _save)


def _save(args: argparse.Namespace) -> None:
    directory, name = split_file(args.file)
    storage = open_storage(directory)
    access, owner = access_from(args), owner_from(args)
    if args.keys is not None:
        args.keys.recipients()  # An unusable key must fail before writes are stopped.
        key_files = {Path(path).resolve() for path in (args.key_file, args.recipients_file) if path}
        if not is_remote(args.file) and local_path(args.file).resolve() in key_files:
            raise ValueError(f"{args.file} is the key file, which the snapshot would replace; choose another name")
    if args.unless_exists:
        _fail_if_existing(args)
    with (
        signals.handled(cleanup_seconds=signals.FENCE_CLEANUP_SECONDS) if args.stop_writes else nullcontext(),
        _writes_fenced(access) if args.stop_writes else nullcontext(0) as last,
    ):
        began = int(time() * 1000)
        origin, found = _save_to(storage, name, access, args, last)
        if owner is not None:  # The record comes last, so that a retry overwrites nothing in a locked bucket.
            record = Record(owner, origin.cluster_id, found["revision"], began, args.afresh, "disputed" in found)
            write_record(storage, name + RECORD_SUFFIX, record)
    write_result(args.result_file, found)
    cluster_id = f"{origin.cluster_id:x}"
    if args.verify:
        stage = " before encryption. Decryption was not tested" if args.keys else ""
        print_error(f"verified the digest and restored {found['keys']:,} keys{stage}")
    if args.json:
        print(json.dumps({"file": args.file, "endpoint": origin.endpoint, "cluster_id": cluster_id, **found}))
        return
    print_error(f"saved cluster {cluster_id} from {origin.endpoint}")  # Scripts parse the line on standard output.
    print(f"{args.file}: {found['bytes']} bytes, at revision {found['revision']}")


def _fail_if_existing(args: argparse.Namespace) -> None:
    names = matching(split_file(args.file)[0], args.unless_exists)
    if names:
        write_result(args.result_file, {"files": names[:MAX_RESULT_FILES]})
        raise RemoteError(f"{names[0]} already exists and matches --unless-exists: nothing was saved")


@contextmanager
def _writes_fenced(access: Access) -> Iterator[int]:
    """Fences the cluster against writes, and yields its final revision. On success, the fence stays active.

    On failure, the fence is lifted unless it was already active before. In that case an earlier snapshot may already be
    in use.
    """
    remote = Remote(access)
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


def _save_to(storage: Storage, name: str, access: Access, args: argparse.Namespace, last: int) -> tuple[Origin, Saved]:
    """Saves a snapshot, which gets its name only after the checks.

    Raises `RemoteError` if the snapshot's revision is lower than `last`.
    """
    with shown_progress(in_place=True) as progress, storage.staged(name) as part, ExitStack() as cleanup:
        # Plaintext never reaches the destination, not even as a temporary file.
        is_packed = args.keys is not None or args.compress
        plain = cleanup.enter_context(scratch_directory("save")) / "snapshot.db" if is_packed else part
        origin = _fetch_first(access, plain, progress)
        progress.begin("checking the snapshot")
        is_local = not is_remote(args.file)
        with packing_meanwhile(plain, part, args.keys, args.compress, is_local) if is_packed else nullcontext():
            found = SnapshotFile(plain, has_digest=True)
            if found.revision < last:  # the snapshot came from a member that is cut off from the others
                raise RemoteError(
                    f"the cluster is at revision {last}, but {origin.endpoint} is only at {found.revision}; list "
                    "another member first in --endpoints"
                )
            contents = {"revision": found.revision}
            if args.verify:
                from .verify import verify  # It imports the whole store.

                contents = asdict(verify(found))
        progress.begin("storing the snapshot")
        saved = {"bytes": part.stat().st_size, "quorum": origin.quorum, **contents}
        if found.is_disputed:
            if _exists(storage, name):
                _store_beside(storage, name + DISPUTED, part)
                raise RemoteError(_SPARED_FROM_DISPUTE.format(place=args.file))
            warn_if_disputed(True)
            saved["disputed"] = True
        if not origin.quorum:  # The marker comes first, so that an incomplete file is never without it.
            # Credentials that cannot list also report the marker, so a new name stays usable with them.
            has_complete_file = _exists(storage, name) and not _exists(storage, name + INCOMPLETE)
            if has_complete_file:
                mark_incomplete(args.file + NO_QUORUM, True)
                _store_beside(storage, name + NO_QUORUM, part)
                raise RemoteError(_SPARED_WITHOUT_QUORUM.format(place=args.file))
            mark_incomplete(args.file, True)
    if origin.quorum:
        with suppress(StorageError):  # Credentials may allow only uploads. A stale marker merely causes a warning.
            mark_incomplete(args.file, False)
    return origin, saved


def _exists(storage: Storage, name: str) -> bool:
    with suppress(StorageError):  # Credentials may allow only uploads. The name may then be taken.
        return storage.find(name) is not None
    return True


def _store_beside(storage: Storage, name: str, snapshot: Path) -> None:
    """Stores a doubtful snapshot under another name, so that it replaces no trusted one (D22)."""
    with snapshot.open("rb") as file:
        storage.put(name, file, snapshot.stat().st_size)


def _fetch_first(access: Access, part: Path, progress: Progress) -> Origin:
    """Saves a snapshot of the first member that has a quorum, or else of the survivor that has applied the most."""
    endpoints = access.endpoints
    without_quorum: dict[str, int] = {}
    failure = grpc.RpcError()
    for endpoint in endpoints:
        try:
            with closing(Remote(replace(access, endpoints=(endpoint,)))) as remote:
                return fetch(remote, part, False, progress)
        except NoQuorumError as error:
            without_quorum[endpoint] = error.applied_index
        except grpc.RpcError as error:
            failure = error
            if without_quorum or endpoint != endpoints[-1]:
                print(f"{endpoint}: {explain(error)}", file=sys.stderr)
    for endpoint in sorted(without_quorum, key=lambda endpoint: -without_quorum[endpoint]):
        try:
            with closing(Remote(replace(access, endpoints=(endpoint,)))) as remote:
                return fetch(remote, part, True, progress)
        except grpc.RpcError as error:
            failure = error
            print(f"{endpoint}: {explain(error)}", file=sys.stderr)
    raise failure


class NoQuorumError(Exception):
    """A member has no quorum, so its data may lack newer writes."""

    def __init__(self, applied_index: int = 0) -> None:
        super().__init__()
        self.applied_index = applied_index


def fetch(remote: Remote, path: Path, without_quorum: bool, progress: Progress) -> Origin:
    """Downloads a member's snapshot to `path`.

    If `without_quorum` is false, a member without a quorum raises `NoQuorumError`. After `grpc.RpcError` or
    `OSError`, the file is incomplete.
    """

    def download(channel: grpc.Channel, metadata: Metadata) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        progress.begin("receiving bytes")
        with writing_to(path), os.fdopen(descriptor, "wb") as file:
            call = stub("Maintenance", channel).Snapshot(rpc_pb2.SnapshotRequest(), metadata=metadata)
            for message in responses(call, scan_timeout_seconds(SNAPSHOT_STALL_SECONDS, status.dbSize)):
                file.write(message.blob)
                progress.count += len(message.blob)
                progress.total = progress.count + message.remaining_bytes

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
    return Origin(remote.endpoint, status.header.cluster_id, quorum)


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
        # A learner rejects the call, which does not prove a lost quorum.
        failed = error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
        return failed and "learner" not in explain(error)
    return False
