"""Who this node is: the identity file, and ids as etcd derives them for members started by hand (M1, M6).

An empty node gives its disk a random uuid and writes it down before anything else. Under the operator it then waits:
ids are issued by ``Bootstrap`` or ``Join``, once, and are never derived. By hand they follow from the flags as with
etcd: a member's id from its peer URLs and the token, the cluster's from the members' ids.

The file is one line ``raftkv-identity VERSION CRC32`` and a JSON object; it is replaced atomically (write, fsync,
rename, fsync of the folder). Once issued, ids never change: :meth:`Identity.issue` accepts the same content again and
refuses any other.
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

from raftkv_node.adr import EXIT_CORRUPT, Newer
from raftkv_node.adr.files import Files, replace_file
from raftkv_node.adr.manifest import MANIFEST_FILE
from raftkv_node.adr.options import SEGMENT_FOLDER
from raftkv_node.config import EXIT_USAGE
from raftkv_node.store import install

FILE_NAME = "identity"
FILE_VERSION = 1
RESTORING = "restoring"
"""A folder that is there while a data folder is made from a backup (`backup/restore.py`)."""
DISOWNED = (
    "this member's disk is older than one that it has shown, or a copy: was a volume restored? Replace the member"
)
_OF_A_MEMBER = frozenset(
    {MANIFEST_FILE, SEGMENT_FOLDER, install.BACKEND, install.REPLACED, install.WHOLE, install.PARTIAL}
)
"""Names in a data folder that tell of a member, whatever has become of its identity."""
_HEAD = re.compile(rb"raftkv-identity (\d+) ([0-9a-f]{8})\n")


class IdentityError(Exception):
    """The identity file is damaged, or contradicts what is asked of the node."""

    exit_code = EXIT_CORRUPT


class IdentityTooNew(Newer, IdentityError):
    """A newer release wrote the file. Its first line, with the checksum of all behind it, is as in this version."""


class ForeignFolder(IdentityError):
    """The folder is somebody else's: another one is to be given, and nothing of it is damaged or lost."""

    exit_code = EXIT_USAGE


def member_id(peer_urls: Iterable[str], token: str, unix_seconds: int | None = None) -> int:
    """etcd's id of a member: from its peer URLs, the cluster's token and, when it is added later, the time."""
    text = "".join(sorted(peer_urls)) + token + ("" if unix_seconds is None else str(unix_seconds))
    return int.from_bytes(hashlib.sha1(text.encode()).digest()[:8], "big")


def cluster_id(member_ids: Iterable[int]) -> int:
    """etcd's id of a cluster: from the ids of its first members."""
    digest = hashlib.sha1(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))
    return int.from_bytes(digest.digest()[:8], "big")


@dataclass(frozen=True, slots=True)
class Peer:
    """Another member as known when the identity was issued: enough to find it."""

    member_id: int
    peer_url: str
    disk_uuid: bytes = b""


@dataclass(frozen=True, slots=True)
class Identity:
    """The content of the identity file. Without ids (0) the node waits for them."""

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
    """The encoded first configuration for a member that founds the cluster; empty for one that joins."""
    peers: tuple[Peer, ...] = ()
    """Members known at the time; later ones are found in the replicated configuration."""
    bindings: Mapping[int, bytes] = field(default_factory=lambda: MappingProxyType({}))
    """By hand: the disk uuids that other members have shown (M6). The node votes once it has all founders'."""
    begun: bool = False
    """The member's log was opened once. A disk that has only this file left has lost a log: it never starts empty."""
    began_level: int = 0
    """The highest feature level that the release could do which opened it first (L3); 0: an older release did."""
    disowned: bool = False
    """A member has said that this disk is older than one that it had seen (M5): a person must look (D10)."""
    forcing: tuple[int, int] | None = None
    """The cluster id and member id that this disk is being given (`--force-new-cluster`, force.py)."""
    forcing_disk: bytes = b""
    """Besides, the disk's new uuid, where the operator has issued the ids (anew.py); empty by hand."""
    forced_from: int = 0
    """The cluster that this one was made of so; 0: of none."""
    origin: str = ""
    """What the first member of an operated cluster was made of, in the operator's words; empty: of nothing."""
    retired: bool = False
    """The operator has ordered the wipe of ring and disk; it may have been interrupted (M10)."""

    @property
    def issued(self) -> bool:
        return self.member_id != 0

    def issue(self, wanted: Identity) -> Identity:
        """This identity with the ids of ``wanted``: idempotent for the same content, refused for any other (M1)."""
        if wanted.disk_uuid != self.disk_uuid:
            raise IdentityError(f"this disk is {self.disk_uuid.hex()}, not {wanted.disk_uuid.hex()}")
        if not wanted.cluster_id or not wanted.member_id:
            raise IdentityError("an identity needs a cluster id and a member id")
        if self.number and wanted.number != self.number:
            raise IdentityError(f"this node has number {self.number}, not {wanted.number}")
        if self.retired:
            raise IdentityError("this node is being wiped")
        if not self.issued:
            return replace(wanted, bindings=self.bindings)
        same = replace(
            wanted,
            peers=self.peers,
            bindings=self.bindings,
            begun=self.begun,
            began_level=self.began_level,
            disowned=self.disowned,
        )
        if same != self:
            raise IdentityError(
                f"this node already is member {self.member_id:x} of cluster {self.cluster_id:x}"
                + (", with other content" if same.member_id == self.member_id else "")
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
                "peers": [[f"{one.member_id:016x}", one.peer_url, one.disk_uuid.hex()] for one in self.peers],
                "bindings": {f"{member:016x}": disk.hex() for member, disk in sorted(self.bindings.items())},
                "begun": self.begun,
                "began_level": self.began_level,
                "disowned": self.disowned,
                "forcing": [f"{one:016x}" for one in self.forcing or ()],
                "forcing_disk": self.forcing_disk.hex(),
                "forced_from": f"{self.forced_from:016x}",
                "origin": self.origin,
                "retired": self.retired,
            },
            indent=1,
        ).encode()
        return b"raftkv-identity %d %08x\n" % (FILE_VERSION, zlib.crc32(body)) + body

    @classmethod
    def decode(cls, data: bytes) -> Identity:
        """Parse what ``encode`` gave. Raises :class:`IdentityError` for anything else."""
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
            disowned=bool(fields.get("disowned", False)),
            forcing=_pair(fields.get("forcing", [])),
            forcing_disk=bytes.fromhex(fields.get("forcing_disk", "")),
            forced_from=int(fields.get("forced_from", "0"), 16),
            origin=str(fields.get("origin", "")),
            retired=bool(fields["retired"]),
        )


def _release(body: bytes) -> str:
    """The release that wrote the file, where it says so in a way that this one understands."""
    try:
        return str(json.loads(body)["release"])
    except (ValueError, KeyError, TypeError, RecursionError):
        return ""


def _pair(ids: list[str]) -> tuple[int, int] | None:
    if not ids:
        return None
    cluster, member = ids
    return int(cluster, 16), int(member, 16)


def save(folder: Path, identity: Identity) -> None:
    """Replace the identity file atomically and durably."""
    replace_file(Files(), folder / FILE_NAME, identity.encode())


def _not_ours(folder: Path, names: list[str]) -> IdentityError:
    """What is to be said of a folder that holds these, and no identity."""
    if RESTORING in names:
        return ForeignFolder(
            f"a restore to {folder} was cut off or has failed: run `raftkv snapshot restore` again, or empty the folder"
        )
    if any((root / "snap" / "db").exists() or any(root.glob("wal/*.wal")) for root in (folder, folder / "member")):
        return ForeignFolder(
            f"{folder} is etcd's data folder, which RaftKV does not read (nothing was changed): start with an empty "
            "--data-dir and bring the data over with `raftkv follow`, or `raftkv snapshot save` and `restore`"
        )
    holds = f"{folder} holds {', '.join(names[:3])} but no identity file"
    if _OF_A_MEMBER.isdisjoint(names):
        return ForeignFolder(f"{holds}: it is no member's data folder (nothing was changed); give an empty --data-dir")
    return IdentityError(holds)


def holds_member(folder: Path) -> bool:
    """Whether a member already exists in the data directory, so that a start does not bootstrap. Writes nothing."""
    try:
        return Identity.decode((folder / FILE_NAME).read_bytes()).issued
    except (FileNotFoundError, NotADirectoryError):
        return False
    except (IdentityError, OSError):
        return True  # The start reports why the file is unusable.


def load_or_format(folder: Path, number: int, name: str, ignored: Collection[str] = ()) -> Identity:
    """The identity in the folder; an empty folder is formatted with a random disk uuid first.

    Entries named in `ignored` do not count as content.

    Raises :class:`IdentityError` for a damaged file, or for a folder that has content but no identity (its content
    belongs to somebody, and an identity is never guessed); :class:`ForeignFolder` where that is no member of RaftKV.
    """
    path = folder / FILE_NAME
    try:
        return Identity.decode(path.read_bytes())
    except FileNotFoundError:
        pass
    others = sorted({entry.name for entry in folder.iterdir()} - {"lost+found", f"{FILE_NAME}.tmp", *ignored})
    if others:
        raise _not_ours(folder, others)
    identity = Identity(disk_uuid=os.urandom(16), number=number, name=name)
    save(folder, identity)
    return identity
