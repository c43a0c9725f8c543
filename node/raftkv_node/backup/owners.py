"""Owner records, which state the cluster that a backup or an archive belongs to (docs/formats/owner-record.md).

A cluster ID is lost with its cluster. The namespace and the name are in the user's manifests, so a restore can find its
files by them. The records are separate files, because a snapshot has etcd's format and may be encrypted.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from typing import Final, NamedTuple

from raftkv_node.adr.files import decode_document, encode_document
from raftkv_node.backup.storage.storage import NotStored, Storage
from raftkv_node.config.errors import ConfigError

FORMAT: Final = 1
ARCHIVE_RECORD: Final = "owner.json"
RECORD_SUFFIX: Final = f".{ARCHIVE_RECORD}"
"""Appended to a snapshot's name."""


class Owner(NamedTuple):
    """The namespace and the name of a cluster."""

    namespace: str
    cluster_name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.cluster_name}"


def owner_from(args: argparse.Namespace) -> Owner | None:
    """Returns the owner that a command's flags name. Raises `ConfigError` if only one of the flags is set."""
    if bool(args.namespace) != bool(args.cluster_name):
        raise ConfigError("--namespace and --cluster-name must be set together")
    if getattr(args, "afresh", False) and not args.namespace:
        raise ConfigError("--afresh requires --namespace and --cluster-name")
    return Owner(args.namespace, args.cluster_name) if args.namespace else None


def source_owner_from(args: argparse.Namespace) -> Owner | None:
    """Returns the owner whose newest state a command reads: the value of `--owner`, or else the cluster itself."""
    if args.owner is None:
        return owner_from(args)
    parts = args.owner.split("/")
    if len(parts) != len(Owner._fields) or not all(parts):
        raise ConfigError(f"--owner must be NAMESPACE/NAME, for example shop/orders, not {args.owner!r}")
    return Owner(*parts)


@dataclass(frozen=True, slots=True)
class Record:
    """The cluster that wrote a snapshot or an archive, and its revision at `time` (Unix milliseconds)."""

    owner: Owner | None
    """None for an archive that clusters of different owners have written."""
    cluster_id: int
    revision: int
    time: int
    is_afresh: bool = False
    """Whether the cluster started empty on purpose, and so replaces the owner's earlier clusters."""
    is_disputed: bool = False
    every_seconds: float = 0.0
    """The interval at which the archiver stores the log. 0 for a snapshot."""


def write_record(storage: Storage, name: str, record: Record) -> None:
    """Stores a record as the file `name`."""
    document = {
        "format": FORMAT,
        **(record.owner or Owner("", ""))._asdict(),
        "cluster_id": f"{record.cluster_id:x}",
        "revision": record.revision,
        "time": record.time,
        "afresh": record.is_afresh,
        "disputed": record.is_disputed,
        "every_seconds": record.every_seconds,
    }
    storage.put_bytes(name, encode_document(document))


def read_record(storage: Storage, name: str) -> Record | None:
    """Returns the record in the file `name`, or None if it is missing, damaged or of a newer format."""
    try:
        found = decode_document(storage.get_bytes(name))
        if found["format"] != FORMAT:
            return None
        owner = Owner(found["namespace"], found["cluster_name"])
        return Record(
            owner if all(owner) else None,
            int(found["cluster_id"], 16),
            found["revision"],
            found["time"],
            found["afresh"],
            found["disputed"],
            found["every_seconds"],
        )
    except (NotStored, ValueError, KeyError):
        return None
