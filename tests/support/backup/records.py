"""Records of a key space for the tests, as a backup holds them: made by a store, from commands."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

import bcrypt
from raftkv_node.pb import auth_pb2, rpc_pb2
from raftkv_node.store import Batch, Store, commands
from raftkv_node.store.backend.database import QUOTAS_KEY

LEASE, LEASE_SECONDS = 77, 600


def put(key: bytes, value: bytes, lease: int = 0) -> tuple[int, bytes]:
    return commands.PUT, rpc_pb2.PutRequest(key=key, value=value, lease=lease).SerializeToString()


def delete(key: bytes) -> tuple[int, bytes]:
    return commands.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key).SerializeToString()


def apply(store: Store, *requests: tuple[int, bytes]) -> None:
    """One entry with these commands."""
    index = store.applied_index + 1
    store.apply(index, 3, Batch(1, index, bytes(one[0] for one in requests), [one[1] for one in requests]))


@dataclass
class Content:
    """What a backup holds, in memory."""

    stored: list[tuple[bytes, bytes]]
    revision: int
    compact_revision: int
    granted: list[tuple[int, int, int]] = field(default_factory=list)
    known: dict[bytes, bytes] = field(default_factory=dict)
    stored_quotas: bytes = b""

    def records(self) -> list[tuple[bytes, bytes]]:
        return self.stored

    def leases(self) -> list[tuple[int, int, int]]:
        return self.granted

    def accounts(self) -> dict[bytes, bytes]:
        return self.known

    def quotas(self) -> bytes:
        return self.stored_quotas


def content(store: Store) -> Content:
    """All that a store has committed."""
    store.set_durable_index(store.applied_index)
    while store.backend.commit_now():
        pass
    with store.backend.all_records() as records:
        found = list(records)
    leases = [(one, ttl, 0) for one, ttl in store.leases.ttls.items()]
    accounts, quotas = dict(store.backend.load_accounts()), store.backend.load_meta().get(QUOTAS_KEY, b"")
    return Content(found, store.revision, store.compact_revision, leases, accounts, quotas)


def users(password: str) -> list[tuple[int, bytes]]:
    """root and ann, who may read and write what begins with k; both have that password."""
    hashed = bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode()
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"k", range_end=b"l")
    return [
        (commands.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name="root").SerializeToString()),
        (commands.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name="keys").SerializeToString()),
        (
            commands.ROLE_GRANT_PERMISSION,
            rpc_pb2.AuthRoleGrantPermissionRequest(name="keys", perm=permission).SerializeToString(),
        ),
        *[
            (commands.USER_ADD, rpc_pb2.AuthUserAddRequest(name=name, hashedPassword=hashed).SerializeToString())
            for name in ("root", "ann")
        ],
        *[
            (commands.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role).SerializeToString())
            for name, role in (("root", "root"), ("ann", "keys"))
        ],
        (commands.AUTH_ENABLE, rpc_pb2.AuthEnableRequest().SerializeToString()),
    ]


def example(folder: Path, keys: int = 50, password: str = "secret") -> Content:
    """Keys with history, deletions, a compaction, a lease, and users who have to log in."""
    store = Store.open(folder, start_thread=False)
    try:
        apply(
            store,
            (commands.LEASE_GRANT_WITH_ID, rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=LEASE_SECONDS).SerializeToString()),
        )
        for number in range(2 * keys):
            apply(store, put(b"k%05d" % (number % keys), b"v%d" % number))
        apply(store, delete(b"k00003"), put(b"leased", b"x", LEASE))
        apply(store, (commands.COMPACT, rpc_pb2.CompactionRequest(revision=keys).SerializeToString()))
        while store.compacting:
            store.background()
        apply(store, *users(password))
        return content(store)
    finally:
        store.close(commit=False)
