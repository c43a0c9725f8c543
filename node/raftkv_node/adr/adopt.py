"""Transfers a cleanly closed log to another member ID, for `--force-new-cluster` and `--found-anew`.

The IDs are stored in every segment header, in the manifest and in the log buffer's header. A clean log does not need
its log buffer, so only the segments and the manifest are rewritten. The segments come first, each replaced atomically,
and the manifest comes last. An interrupted transfer is run again and skips the segments that are already rewritten. The
log must not be opened in between, because its files then belong to two different members.
"""

from __future__ import annotations

import dataclasses
import fcntl
import os
from functools import partial
from typing import Any

from raftkv_node.adr.errors import Owned, Refusal, Refused
from raftkv_node.adr.files import make_directory, replace_file
from raftkv_node.adr.manifest import ManifestInvalid, Mode, State, read_manifest, write_manifest
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.segments import (
    READ_CHUNK_BYTES,
    SEGMENT_HEADER_BYTES,
    SEGMENT_SUFFIX,
    decode_header,
    encode_header,
)


def adopt_log(options: LogOptions, new: Identity) -> None:
    """Transfers the clean log of `options.identity` to the identity `new`. Idempotent.

    Raises `Refused` if the log was not closed cleanly or belongs to neither identity, and `Owned` if another process
    uses the data directory.
    """
    fd = os.open(options.data_dir, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise Owned(f"another process uses the data directory {options.data_dir}: stop it first") from error
        _adopt(options, new)
    finally:
        os.close(fd)


def adoption_begun(options: LogOptions, new: Identity) -> bool:
    """Returns whether an earlier `adopt_log` has rewritten any file for `new`.

    If so, the log must not be opened until the remaining files are rewritten too.
    """
    manifest = read_manifest(options.data_dir)
    if manifest is not None and manifest.member_id == f"{new.member_id:016x}":
        return True
    for path in options.segment_folder.glob("*" + SEGMENT_SUFFIX):
        with path.open("rb") as file:
            header = decode_header(file.read(SEGMENT_HEADER_BYTES), path)
        if header is not None and header[0] == new.member:
            return True
    return False


def recorded_owner(options: LogOptions) -> tuple[str, str] | None:
    """Returns the namespace and name of the cluster that last used this disk, or None without a valid manifest."""
    try:
        manifest = read_manifest(options.data_dir)
    except ManifestInvalid:
        return None  # `Log.open` reports the damage
    return None if manifest is None else (manifest.namespace, manifest.cluster_name)


def forget_ring(options: LogOptions) -> None:
    """Removes the manifest's references to log buffers, so that a copy of a disk can be opened without one.

    The referenced log buffer belongs to the original disk. The copy lacks the records that were not yet drained when it
    was made, and contains all others.
    """
    manifest = read_manifest(options.data_dir)
    if manifest is None or (not manifest.adr_path and not manifest.old_places):
        return
    changes: dict[str, Any] = {"adr_path": "", "old_places": ()}
    if manifest.mode == Mode.RING:
        changes.update(mode=Mode.DISK, state=State.CLEAN, ring_file="", ring_size_bytes=0)
    write_manifest(options.files, options.data_dir, manifest.replace(**changes))


def _adopt(options: LogOptions, new: Identity) -> None:
    manifest = read_manifest(options.data_dir)
    old = options.identity
    ids = [(f"{identity.cluster_id:016x}", f"{identity.member_id:016x}") for identity in (old, new)]
    if manifest is None or (manifest.cluster_id, manifest.member_id) not in ids:
        raise Refused(
            Refusal.MISMATCH, f"the log in {options.data_dir} belongs to neither the old nor the new member ID"
        )
    if (manifest.cluster_id, manifest.member_id) == ids[1]:
        return  # the manifest is rewritten last, so the transfer is complete
    if manifest.state != State.CLEAN:
        raise Refused(Refusal.MISMATCH, f"the log in {options.data_dir} was not closed cleanly")
    make_directory(options.files, options.segment_folder)
    for path in sorted(options.segment_folder.glob("*" + SEGMENT_SUFFIX)):
        with path.open("rb") as file:
            header = decode_header(file.read(SEGMENT_HEADER_BYTES), path)
            if header is None or header[0] not in (old.member, new.member):
                raise Refused(Refusal.CORRUPT, f"segment {path} has no valid header, or belongs to another member")
            owner, generation, start_lsn = header
            if owner != new.member:
                stamped = encode_header(new.member, generation, start_lsn)
                replace_file(options.files, path, stamped, iter(partial(file.read, READ_CHUNK_BYTES), b""))
    stamped_manifest = dataclasses.replace(
        manifest,
        cluster_id=ids[1][0],
        member_id=ids[1][1],
        disk_uuid=new.disk_uuid.hex(),
        namespace=new.namespace,
        cluster_name=new.cluster_name,
    )
    write_manifest(options.files, options.data_dir, stamped_manifest)
