"""Writes all kinds of replicated state to a cluster, and compares a member's responses with a model of that state."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
from raftkv_node.backup.etcd_file import SnapshotFile, SnapshotFileError
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, kv_pb2, rpc_pb2, rpc_pb2_grpc

KEYS = 150
KEPT_REVISIONS = 30
CALL_SECONDS = 3.0
EVERYTHING: Any = {"key": b"\0", "range_end": b"\0"}
LEASES, LEASE_SECONDS = range(1, 6), 100_000
ROLES = ["auditor", "reader", "writer"]
QUOTA = admin_pb2.Quota(prefix=b"key/", max_keys=10 * KEYS)
Record = tuple[int, bytes, bytes]
"""A revision, a key and a value. A deletion has an empty value."""
Retry = Callable[[Callable[[grpc.Channel], Any]], Any]
"""Repeats a call on some member until it succeeds, and returns the response."""


def _records(kvs: Iterable[kv_pb2.KeyValue]) -> list[Record]:
    return [(kv.mod_revision, kv.key, kv.value) for kv in kvs]


class Workload:
    """One sequential writer. Each check raises `AssertionError` for a wrong response."""

    def __init__(self, rng: random.Random, retry: Retry) -> None:
        self._rng, self._retry = rng, retry
        self._history: list[Record] = []
        self._revision = self._compacted = 1

    def _state(self, revision: int) -> list[Record]:
        newest = {record[1]: record for record in self._history if record[0] <= revision}
        return [newest[key] for key in sorted(newest) if newest[key][2]]

    @property
    def history(self) -> set[Record]:
        return set(self._history)

    def _once(self, stub: type, rpc: str, request: Any, repeated: str = "already exists") -> None:
        try:
            self._retry(lambda channel: getattr(stub(channel), rpc)(request, timeout=CALL_SECONDS))
        except grpc.RpcError as error:
            assert repeated in error.details(), error

    def populate(self) -> None:
        for lease in LEASES:
            self._once(rpc_pb2_grpc.LeaseStub, "LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=LEASE_SECONDS))
        for role in ROLES:
            self._once(rpc_pb2_grpc.AuthStub, "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role))
        self._once(admin_pb2_grpc.AdminStub, "SetQuota", QUOTA)
        for _ in range(KEPT_REVISIONS):
            self.write()

    def write(self) -> None:
        """Writes one revision that depends on stored values. Its comparison of `sequence` makes a retry harmless."""
        rng, revision, txn = self._rng, self._revision + 1, rpc_pb2.TxnRequest()
        live = {key: value for _, key, value in self._state(self._revision)}
        txn.compare.add(key=b"sequence", target=rpc_pb2.Compare.VERSION, version=revision - 2)
        for key in rng.sample(sorted(live), min(len(live), 5)):
            txn.compare.add(key=key, target=rpc_pb2.Compare.VALUE, value=live[key])
        for key in (b"sequence", *(b"key/%d" % number for number in rng.sample(range(KEYS), 8))):
            if key != b"sequence" and key in live and rng.random() < 0.2:
                value = b""
                txn.success.add(request_delete_range={"key": key})
            else:
                value = rng.randbytes(5000 if rng.random() < 0.02 else rng.randint(1, 200))
                txn.success.add(request_put={"key": key, "value": value, "lease": rng.choice((0, *LEASES))})
            self._history.append((revision, key, value))
        response = self._retry(lambda channel: rpc_pb2_grpc.KVStub(channel).Txn(txn, timeout=CALL_SECONDS))
        assert response.header.revision == revision, f"the write of revision {revision} returned {response}"
        self._revision = revision
        if revision - self._compacted > 2 * KEPT_REVISIONS:
            self._compacted = revision - KEPT_REVISIONS
            self._once(rpc_pb2_grpc.KVStub, "Compact", rpc_pb2.CompactionRequest(revision=self._compacted), "compacted")

    def checks(self) -> list[Callable[[grpc.Channel], None]]:
        return [self._check_keys, self._check_watch, self._check_items]

    def _check_keys(self, channel: grpc.Channel) -> None:
        for options in ({"serializable": True}, {}, {"revision": self._compacted}):
            request = rpc_pb2.RangeRequest(**EVERYTHING, **options)
            response = rpc_pb2_grpc.KVStub(channel).Range(request, timeout=CALL_SECONDS)
            assert request.serializable or response.header.revision == self._revision, response.header
            assert _records(response.kvs) == self._state(request.revision or response.header.revision), options

    def _check_watch(self, channel: grpc.Channel) -> None:
        expected, found = [record for record in self._history if record[0] > self._compacted], []
        request = rpc_pb2.WatchRequest(create_request={**EVERYTHING, "start_revision": self._compacted + 1})
        stream = rpc_pb2_grpc.WatchStub(channel).Watch(iter([request]), timeout=CALL_SECONDS)
        while len(found) < len(expected):
            found += _records(event.kv for event in next(stream).events)
            assert found == expected[: len(found)], "the watch has returned wrong events"
        stream.cancel()

    def _check_items(self, channel: grpc.Channel) -> None:
        quotas = admin_pb2_grpc.AdminStub(channel).ListQuotas(admin_pb2.ListQuotasRequest(), timeout=CALL_SECONDS)
        used_keys = len(self._state(self._revision)) - 1
        assert [(usage.quota, usage.used_keys) for usage in quotas.quotas] == [(QUOTA, used_keys)], quotas
        roles = rpc_pb2_grpc.AuthStub(channel).RoleList(rpc_pb2.AuthRoleListRequest(), timeout=CALL_SECONDS)
        assert roles.roles == ROLES, roles
        leases = rpc_pb2_grpc.LeaseStub(channel).LeaseLeases(rpc_pb2.LeaseLeasesRequest(), timeout=CALL_SECONDS)
        assert sorted(lease.ID for lease in leases.leases) == list(LEASES), leases
        alarms = rpc_pb2_grpc.MaintenanceStub(channel).Alarm(rpc_pb2.AlarmRequest(), timeout=CALL_SECONDS)
        assert not alarms.alarms, alarms

    def check_backup(self, channel: grpc.Channel, path: Path) -> bool:
        """Saves a backup, even if its stream fails. Returns whether it verifies, in which case it must be right."""
        with path.open("wb") as file, suppress(grpc.RpcError):
            for piece in rpc_pb2_grpc.MaintenanceStub(channel).Snapshot(rpc_pb2.SnapshotRequest(), timeout=30):
                file.write(piece.blob)
        try:
            backup = SnapshotFile(path, has_digest=True)
            found = set(_records(kv_pb2.KeyValue.FromString(record) for _, record in backup.records()))
        except SnapshotFileError:
            return False
        required = {*self._state(self._compacted), *(item for item in self._history if item[0] > self._compacted)}
        assert required <= found <= set(self._history), "the backup has wrong records"
        assert [lease[:2] for lease in backup.leases()] == [(lease, LEASE_SECONDS) for lease in LEASES]
        assert sorted(key[1:].decode() for key in backup.accounts() if key.startswith(b"r")) == ROLES
        assert admin_pb2.StoredQuotas.FromString(backup.quotas()).quotas == [QUOTA]
        return True
