"""The node's identity file, and etcd's derivation of IDs for standalone members (M1, M6).

An empty node generates a random disk UUID, and saves it before anything else. Under the operator it then waits. Its IDs
are issued once, by ``Bootstrap`` or ``Join``, and are never derived. A standalone member derives them from the flags as
etcd does. The member ID comes from the peer URLs and the cluster token, and the cluster ID comes from the member IDs.

The file consists of the line ``raftkv-identity VERSION CRC32`` and a JSON object. It is replaced atomically (write,
fsync, rename, fsync of the directory). Issued IDs never change: :meth:`Identity.issue` accepts the same content again,
and rejects any other.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import zlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import MappingProxyType
from typing import Any

from raftkv_node.adr.errors import EXIT_CORRUPT, Newer
from raftkv_node.adr.files import Files, replace_file
from raftkv_node.adr.manifest import MANIFEST_FILE
from raftkv_node.adr.options import SEGMENT_DIRECTORY, is_unrelated
from raftkv_node.adr.volume import BALLAST_FILE
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.store.backend import install

FILE_NAME = "identity"
FILE_VERSION = 1
RESTORING = "restoring"
"""A subdirectory that exists while the data directory is being restored from a backup (`backup/restore.py`)."""
STALE_DISK_MESSAGE = (
    "this member's disk is a copy, or older than its peers have seen (was a volume restored?). Replace the member"
)
NEW_CLUSTER_ADVICE = "To create a new cluster instead, first stop the old members, and use an empty data directory"
_MEMBER_FILES = frozenset(
    {MANIFEST_FILE, SEGMENT_DIRECTORY, install.BACKEND, install.REPLACED, install.COMPLETE, install.PARTIAL}
)
"""Entries in a data directory that show that it belongs to a member, even if the identity file is missing."""
_HEAD = re.compile(rb"raftkv-identity (\d+) ([0-9a-f]{8})\n")


class IdentityError(Exception):
    """Raised when the identity file is damaged, or conflicts with what the node is asked to do."""

    exit_code = EXIT_CORRUPT


class IdentityTooNew(Newer, IdentityError):
    """Raised when a newer release wrote the file. All versions share the first line, with the checksum of the rest."""


class ForeignDirectory(IdentityError):
    """Raised when the directory holds data that is not a member's.

    Nothing in it is damaged or lost. The user must specify another directory.
    """

    exit_code = EXIT_USAGE


def member_id(peer_urls: Iterable[str], token: str, unix_seconds: int | None = None) -> int:
    """Derives a member ID as etcd does: from the peer URLs, the cluster token and, if added later, the time."""
    text = "".join(sorted(peer_urls)) + token + ("" if unix_seconds is None else str(unix_seconds))
    return int.from_bytes(hashlib.sha1(text.encode()).digest()[:8], "big")


def cluster_id(member_ids: Iterable[int]) -> int:
    """Derives a cluster ID as etcd does, from the IDs of the initial members."""
    digest = hashlib.sha1(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))
    return int.from_bytes(digest.digest()[:8], "big")


@dataclass(frozen=True, slots=True)
class Peer:
    """The information needed to reach another member, as it was known when the identity was issued."""

    member_id: int
    peer_url: str
    disk_uuid: bytes = b""


@dataclass(frozen=True, slots=True)
class Identity:
    """The content of the identity file. The IDs are 0 while the node waits for them."""

    disk_uuid: bytes
    number: int = 0
    name: str = ""
    cluster_id: int = 0
    member_id: int = 0
    peer_url: str = ""
    client_urls: tuple[str, ...] = ()
    zone: str = ""
    operated: bool = False
    founding: bytes = b""
    """The encoded initial configuration, for a member that bootstraps the cluster. Empty for a member that joins."""
    peers: tuple[Peer, ...] = ()
    """The members known when the identity was issued. Later ones are in the replicated configuration."""
    bindings: Mapping[int, bytes] = field(default_factory=lambda: MappingProxyType({}))
    """For a standalone member, the disk UUIDs that other members have presented (M6). The member votes only once it has
    those of all initial members."""
    begun: bool = False
    """Whether the log has ever been opened. If it has and only this file is left, the log is lost, and the member must
    never start with an empty one."""
    began_level: int = 0
    """The highest feature level of the release that first opened the log (L3). 0 if that release did not record it."""
    checks_peer_addresses: bool = False
    """Whether the source addresses of peers are enforced by default (`server/node/source_addresses.py`)."""
    disowned: bool = False
    """Whether a peer has reported that this disk is older than one it had seen (M5). An administrator must intervene
    (D10)."""
    forcing: tuple[int, int] | None = None
    """The new cluster ID and member ID that this disk is being converted to (`--force-new-cluster`, force.py)."""
    forcing_disk: bytes = b""
    """The new disk UUID that goes with `forcing` if the operator issued the IDs (anew.py). Empty if standalone."""
    forced_from: int = 0
    """ID of the cluster from which this one was created by such a conversion. 0 if there is none."""
    origin: str = ""
    """The operator's description of the data source for a managed cluster's first member. Empty if it started empty."""
    retired: bool = False
    """Whether the operator has ordered a wipe of the log buffer and the disk. The wipe may be incomplete (M10)."""
    removed: tuple[int, int] | None = None
    """The cluster ID and member ID whose removal this member has learned of (M4). It does not apply to the new IDs
    of a cluster that is re-created from this disk."""

    @property
    def issued(self) -> bool:
        return self.member_id != 0

    @property
    def is_removed(self) -> bool:
        return self.removed == (self.cluster_id, self.member_id)

    def with_removal(self) -> Identity:
        """Returns this identity with the record that its member was removed from its cluster."""
        return replace(self, removed=(self.cluster_id, self.member_id))

    def issue(self, requested: Identity) -> Identity:
        """Returns this identity with the IDs of ``requested`` (M1).

        A repeat with the same content is idempotent. Raises :class:`IdentityError` for any other content.
        """
        if requested.disk_uuid != self.disk_uuid:
            raise IdentityError(f"this member's disk UUID is {self.disk_uuid.hex()}, not {requested.disk_uuid.hex()}")
        if not requested.cluster_id or not requested.member_id:
            raise IdentityError("an identity requires a cluster ID and a member ID")
        if self.number and requested.number != self.number:
            raise IdentityError(f"this member has number {self.number}, not {requested.number}")
        if self.retired:
            raise IdentityError("this member is retired and its data is being deleted")
        if not self.issued:
            return replace(requested, bindings=self.bindings)
        repeated = replace(
            requested,
            peers=self.peers,
            bindings=self.bindings,
            begun=self.begun,
            began_level=self.began_level,
            disowned=self.disowned,
            removed=self.removed,
        )
        if repeated != self:
            raise IdentityError(
                f"this process is already member {self.member_id:x} of cluster {self.cluster_id:x}"
                + (", with different identity details" if repeated.member_id == self.member_id else "")
            )
        return self

    def encode(self) -> bytes:
        body = json.dumps(
            {
                "disk_uuid": self.disk_uuid.hex(),
                "number": self.number,
                "name": self.name,
                "cluster_id": f"{self.cluster_id:016x}",
                "member_id": f"{self.member_id:016x}",
                "peer_url": self.peer_url,
                "client_urls": list(self.client_urls),
                "zone": self.zone,
                "operated": self.operated,
                "founding": self.founding.hex(),
                "peers": [[f"{item.member_id:016x}", item.peer_url, item.disk_uuid.hex()] for item in self.peers],
                "bindings": {f"{member:016x}": disk.hex() for member, disk in sorted(self.bindings.items())},
                "begun": self.begun,
                "began_level": self.began_level,
                "checks_peer_addresses": self.checks_peer_addresses,
                "disowned": self.disowned,
                "forcing": [f"{item:016x}" for item in self.forcing or ()],
                "forcing_disk": self.forcing_disk.hex(),
                "forced_from": f"{self.forced_from:016x}",
                "origin": self.origin,
                "retired": self.retired,
                "removed": [f"{item:016x}" for item in self.removed or ()],
            },
            # `indent` would select an encoder with reference cycles, which the event loop can freeze for ever.
            separators=(",\n ", ": "),
        ).encode()
        return b"raftkv-identity %d %08x\n" % (FILE_VERSION, zlib.crc32(body)) + body

    @classmethod
    def decode(cls, data: bytes) -> Identity:
        """Parses the output of ``encode``. Raises :class:`IdentityError` for any other input."""
        head = _HEAD.match(data)
        if head is None:
            raise IdentityError("the identity file has no valid first line")
        body = data[head.end() :]
        if zlib.crc32(body) != int(head[2], 16):
            raise IdentityError("the identity file's checksum is wrong")
        version = int(head[1])
        if version > FILE_VERSION:
            raise IdentityTooNew("the identity file", f"version {version}", _release(body))
        try:
            if version != FILE_VERSION:
                raise ValueError(f"there is no version {version}")
            return cls._from_json(json.loads(body))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise IdentityError(f"the identity file is malformed: {error!r}") from None

    @classmethod
    def _from_json(cls, fields: dict[str, Any]) -> Identity:
        return cls(
            disk_uuid=bytes.fromhex(fields["disk_uuid"]),
            number=int(fields["number"]),
            name=str(fields["name"]),
            cluster_id=int(fields["cluster_id"], 16),
            member_id=int(fields["member_id"], 16),
            peer_url=str(fields["peer_url"]),
            client_urls=tuple(fields["client_urls"]),
            zone=str(fields["zone"]),
            operated=bool(fields["operated"]),
            founding=bytes.fromhex(fields["founding"]),
            peers=tuple(Peer(int(member, 16), url, bytes.fromhex(disk)) for member, url, disk in fields["peers"]),
            bindings=MappingProxyType(
                {int(member, 16): bytes.fromhex(disk) for member, disk in fields["bindings"].items()}
            ),
            begun=bool(fields.get("begun", False)),
            began_level=int(fields.get("began_level", 0)),
            checks_peer_addresses=bool(fields.get("checks_peer_addresses", False)),
            disowned=bool(fields.get("disowned", False)),
            forcing=_pair(fields.get("forcing", [])),
            forcing_disk=bytes.fromhex(fields.get("forcing_disk", "")),
            forced_from=int(fields.get("forced_from", "0"), 16),
            origin=str(fields.get("origin", "")),
            retired=bool(fields["retired"]),
            removed=_pair(fields.get("removed", [])),
        )


def _release(body: bytes) -> str:
    """Returns the release that wrote the file, or an empty string if the file does not name it in a known way."""
    try:
        return str(json.loads(body)["release"])
    except (ValueError, KeyError, TypeError, RecursionError):
        return ""


def _pair(ids: list[str]) -> tuple[int, int] | None:
    if not ids:
        return None
    cluster, member = ids
    return int(cluster, 16), int(member, 16)


def save(data_dir: Path, identity: Identity) -> None:
    """Replaces the identity file atomically and durably."""
    replace_file(Files(), data_dir / FILE_NAME, identity.encode())


def _missing_identity_error(data_dir: Path, names: list[str]) -> IdentityError:
    """Returns the error for a directory that contains `names` but no identity file."""
    if RESTORING in names:
        return ForeignDirectory(
            f"a restore to {data_dir} was interrupted or has failed: run `raftkv snapshot restore` again, or empty "
            "the directory"
        )
    if any((root / "snap" / "db").exists() or any(root.glob("wal/*.wal")) for root in (data_dir, data_dir / "member")):
        return ForeignDirectory(
            f"{data_dir} is an etcd data directory, which RaftKV cannot read (nothing was changed): start with an "
            "empty --data-dir and migrate the data with `raftkv follow`, or `raftkv snapshot save` and `restore`"
        )
    problem = f"{data_dir} contains {', '.join(names[:3])} but no identity file"
    if _MEMBER_FILES.isdisjoint(names):
        return ForeignDirectory(
            f"{problem}: it is not a member's data directory (nothing was changed); use an empty --data-dir"
        )
    return IdentityError(problem)


def has_member(data_dir: Path) -> bool:
    """Whether a member already exists in the data directory, so that a start does not bootstrap. Writes nothing."""
    try:
        return Identity.decode((data_dir / FILE_NAME).read_bytes()).issued
    except (FileNotFoundError, NotADirectoryError):
        return False
    except (IdentityError, OSError):
        return True  # The start reports why the file is unusable.


def load_or_format(data_dir: Path, number: int, name: str, ignored: Collection[str] = ()) -> Identity:
    """Loads the identity in `data_dir`. An empty directory is first initialized with a random disk UUID.

    Entries named in `ignored` do not count as content.

    Raises :class:`IdentityError` if the file is damaged, or if the directory has content but no identity, because an
    identity is never guessed for existing data. The error is a :class:`ForeignDirectory` if the content is not a RaftKV
    member's.
    """
    path = data_dir / FILE_NAME
    try:
        return Identity.decode(path.read_bytes())
    except FileNotFoundError:
        pass
    names = {entry.name for entry in data_dir.iterdir() if not is_unrelated(entry.name)}
    others = sorted(names - {f"{FILE_NAME}.tmp", BALLAST_FILE, *ignored})
    if others:
        raise _missing_identity_error(data_dir, others)
    identity = Identity(disk_uuid=os.urandom(16), number=number, name=name)
    save(data_dir, identity)
    return identity
