"""A deliberately simple model of etcd's key space, with one dictionary per revision."""

from __future__ import annotations

from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store import errors as e
from raftkv_node.store.errors import EtcdError
from raftkv_node.util.key_text import key_text

State = dict[bytes, KeyValue]
Range = rpc_pb2.RangeRequest
Compare = rpc_pb2.Compare


def usage(state: State, prefix: bytes) -> tuple[int, int]:
    """Returns the number of keys with the prefix, and the total length of these keys and their values."""
    sizes = [len(key) + len(kv.value) for key, kv in state.items() if key.startswith(prefix)]
    return len(sizes), sum(sizes)


def quota_exceeded(prefix: bytes, limit: str) -> EtcdError:
    """Returns the error for a write that exceeds a quota. `limit` is a number with its unit."""
    return EtcdError(
        e.RESOURCE_EXHAUSTED,
        f'raftkv: quota exceeded: prefix "{key_text(prefix)}" is limited to {limit}; '
        "delete keys under it or raise the quota",
    )


class Model:
    def __init__(self) -> None:
        self.history: list[State] = [{}, {}]
        """The state at each revision."""
        self.changes: list[list[tuple[str, KeyValue, KeyValue | None]]] = [[], []]
        self.compacted = -1
        self.leases: dict[int, int] = {}
        """The granted TTL of each lease, in seconds."""
        self.remaining: dict[int, int] = {}
        self.quotas: dict[bytes, admin_pb2.Quota] = {}

    @property
    def revision(self) -> int:
        return len(self.history) - 1

    def header(self, revision: int) -> rpc_pb2.ResponseHeader:
        return rpc_pb2.ResponseHeader(revision=revision)

    def keys(self, state: State, key: bytes, end: bytes) -> list[bytes]:
        if not end:
            return [key] if key in state else []
        return sorted(k for k in state if k >= key and (end == b"\0" or k < end))

    # Each method returns the response that is expected (headers with the revision only), or raises EtcdError.

    def range(self, request: Range, open_state: State | None = None) -> rpc_pb2.RangeResponse:
        current = self.revision if open_state is None else self.revision + 1
        asked = request.revision
        if asked > current:
            raise e.FUTURE_REVISION.fresh()
        if 0 < asked < self.compacted:
            raise e.COMPACTED.fresh()
        if asked <= 0 or asked == current:
            state = self.history[-1] if open_state is None else open_state
        else:
            state = self.history[asked]
        found = [state[key] for key in self.keys(state, request.key, request.range_end)]
        response = rpc_pb2.RangeResponse(header=self.header(current), count=len(found))
        if request.count_only:
            return response
        bounds = (
            (request.min_mod_revision, lambda kv, b: kv.mod_revision >= b),
            (request.max_mod_revision, lambda kv, b: kv.mod_revision <= b),
            (request.min_create_revision, lambda kv, b: kv.create_revision >= b),
            (request.max_create_revision, lambda kv, b: kv.create_revision <= b),
        )
        for bound, holds in bounds:
            if bound:
                found = [kv for kv in found if holds(kv, bound)]
        if request.sort_target != Range.KEY or request.sort_order != Range.NONE:
            found.sort(
                key={
                    Range.KEY: lambda kv: kv.key,
                    Range.VERSION: lambda kv: kv.version,
                    Range.CREATE: lambda kv: kv.create_revision,
                    Range.MOD: lambda kv: kv.mod_revision,
                    Range.VALUE: lambda kv: kv.value,
                }[request.sort_target],
                reverse=request.sort_order == Range.DESCEND,
            )
        if 0 < request.limit < len(found):
            response.more = True
            found = found[: request.limit]
        for kv in found:
            copy = response.kvs.add()
            copy.CopyFrom(kv)
            if request.keys_only:
                copy.value = b""
        return response

    def put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        if request.lease and request.lease not in self.leases:
            raise e.LEASE_NOT_FOUND.fresh()
        if (request.ignore_value or request.ignore_lease) and request.key not in self.history[-1]:
            raise e.KEY_NOT_FOUND.fresh()
        self._begin()
        response = self._put(request)
        self._end()
        return response

    def delete(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        self._begin()
        response = self._delete(request)
        self._end()
        return response

    def txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        before = self.history[-1]
        outcome = self._outcome(request, before)
        self._check_puts(outcome, before)
        self._check_ranges(outcome)
        self._begin()
        response = self._execute(outcome)
        self._end()
        response.header.revision = self.revision
        return response

    def compact(self, request: rpc_pb2.CompactionRequest) -> rpc_pb2.CompactionResponse:
        if request.revision <= self.compacted:
            raise e.COMPACTED.fresh()
        if request.revision > self.revision:
            raise e.FUTURE_REVISION.fresh()
        self.compacted = request.revision
        return rpc_pb2.CompactionResponse(header=self.header(self.revision))

    def grant(self, request: rpc_pb2.LeaseGrantRequest) -> rpc_pb2.LeaseGrantResponse:
        if request.ID in self.leases:
            raise e.LEASE_EXISTS.fresh()
        self.leases[request.ID] = request.TTL
        return rpc_pb2.LeaseGrantResponse(header=self.header(self.revision), ID=request.ID, TTL=request.TTL)

    def revoke(self, request: rpc_pb2.LeaseRevokeRequest) -> rpc_pb2.LeaseRevokeResponse:
        if request.ID not in self.leases:
            raise e.LEASE_NOT_FOUND.fresh()
        self._begin()
        for key in self.keys_of(request.ID):
            self._delete(rpc_pb2.DeleteRangeRequest(key=key))
        self._end()
        del self.leases[request.ID]
        self.remaining.pop(request.ID, None)
        return rpc_pb2.LeaseRevokeResponse(header=self.header(self.revision))

    def expire(self, lease: int, decided_in: int, term: int) -> rpc_pb2.LeaseRevokeResponse:
        if decided_in != term:
            raise e.LEASE_NOT_FOUND.fresh()
        return self.revoke(rpc_pb2.LeaseRevokeRequest(ID=lease))

    def checkpoint(self, seconds: dict[int, int], told_in: int, term: int) -> None:
        if told_in != term:
            return
        self.remaining.update((lease, left) for lease, left in seconds.items() if lease in self.leases)
        self.remaining = {lease: left for lease, left in self.remaining.items() if left}

    def set_quota(self, request: admin_pb2.Quota) -> admin_pb2.QuotaUsage:
        self.quotas[request.prefix] = request
        used_keys, used_bytes = usage(self.history[-1], request.prefix)
        return admin_pb2.QuotaUsage(quota=request, used_keys=used_keys, used_bytes=used_bytes)

    def delete_quota(self, request: admin_pb2.DeleteQuotaRequest) -> admin_pb2.DeleteQuotaResponse:
        return admin_pb2.DeleteQuotaResponse(deleted=self.quotas.pop(request.prefix, None) is not None)

    def keys_of(self, lease: int) -> list[bytes]:
        """Returns the keys attached to a lease."""
        return sorted(key for key, kv in self.history[-1].items() if kv.lease == lease)

    def apply(self, request: object) -> object:
        """Applies a request, and returns the expected response or error."""
        methods = {
            rpc_pb2.PutRequest: self.put,
            rpc_pb2.DeleteRangeRequest: self.delete,
            rpc_pb2.TxnRequest: self.txn,
            rpc_pb2.CompactionRequest: self.compact,
            rpc_pb2.LeaseGrantRequest: self.grant,
            rpc_pb2.LeaseRevokeRequest: self.revoke,
            admin_pb2.Quota: self.set_quota,
            admin_pb2.DeleteQuotaRequest: self.delete_quota,
            Range: self.range,
        }
        try:
            return methods[type(request)](request)
        except EtcdError as error:
            return error

    # Helpers that build one revision.

    def _begin(self) -> None:
        self.open: State = dict(self.history[-1])
        self.open_changes: list[tuple[str, KeyValue, KeyValue | None]] = []

    def _end(self) -> None:
        for prefix, quota in sorted(self.quotas.items(), reverse=True):
            limits = ((quota.max_keys, "keys"), (quota.max_bytes, "bytes"))
            for before, after, (limit, unit) in zip(
                usage(self.history[-1], prefix), usage(self.open, prefix), limits, strict=True
            ):
                if limit and after > max(before, limit):
                    raise quota_exceeded(prefix, f"{limit} {unit}")
        if self.open_changes:
            self.history.append(self.open)
            self.changes.append(self.open_changes)

    def _put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        main = self.revision + 1
        old = self.open.get(request.key)
        value = old.value if request.ignore_value and old is not None else request.value
        new = KeyValue(
            key=request.key,
            value=value,
            mod_revision=main,
            create_revision=main if old is None else old.create_revision,
            version=1 if old is None else old.version + 1,
            lease=old.lease if request.ignore_lease and old is not None else request.lease,
        )
        self.open[request.key] = new
        self.open_changes.append(("put", new, old))
        return rpc_pb2.PutResponse(header=self.header(main), prev_kv=old if request.prev_kv else None)

    def _delete(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        keys = self.keys(self.open, request.key, request.range_end)
        response = rpc_pb2.DeleteRangeResponse(deleted=len(keys))
        for key in keys:
            old = self.open.pop(key)
            if request.prev_kv:
                response.prev_kvs.add().CopyFrom(old)
            if old.mod_revision > self.revision:
                old = next(before for _, changed, before in self.open_changes if changed.key == key)
            self.open_changes.append(("delete", KeyValue(key=key, mod_revision=self.revision + 1), old))
        response.header.revision = self.revision + bool(self.open_changes)
        return response

    def _outcome(self, request: rpc_pb2.TxnRequest, state: State) -> tuple[bool, list[tuple[object, object]]]:
        succeeded = all(self._compare(compare, state) for compare in request.compare)
        chosen = []
        for op in request.success if succeeded else request.failure:
            inner = op.request_txn if op.HasField("request_txn") else None
            chosen.append((op, None if inner is None else self._outcome(inner, state)))
        return succeeded, chosen

    def _compare(self, compare: Compare, state: State) -> bool:
        found = [state[key] for key in self.keys(state, compare.key, compare.range_end)]
        if not found:
            if compare.target == Compare.VALUE:
                return False
            found = [KeyValue()]
        pairs = {
            Compare.VERSION: lambda kv: (kv.version, compare.version),
            Compare.CREATE: lambda kv: (kv.create_revision, compare.create_revision),
            Compare.MOD: lambda kv: (kv.mod_revision, compare.mod_revision),
            Compare.VALUE: lambda kv: (kv.value, compare.value),
            Compare.LEASE: lambda kv: (kv.lease, compare.lease),
        }
        holds = {
            Compare.EQUAL: lambda pair: pair[0] == pair[1],
            Compare.NOT_EQUAL: lambda pair: pair[0] != pair[1],
            Compare.GREATER: lambda pair: pair[0] > pair[1],
            Compare.LESS: lambda pair: pair[0] < pair[1],
        }
        return all(holds[compare.result](pairs[compare.target](kv)) for kv in found)

    def _check_puts(self, outcome: tuple[bool, list], state: State) -> None:
        for op, inner in outcome[1]:
            if op.HasField("request_put"):
                put = op.request_put
                if (put.ignore_value or put.ignore_lease) and put.key not in state:
                    raise e.KEY_NOT_FOUND.fresh()
                if put.lease and put.lease not in self.leases:
                    raise e.LEASE_NOT_FOUND.fresh()
            elif inner is not None:
                self._check_puts(inner, state)

    def _check_ranges(self, outcome: tuple[bool, list]) -> None:
        for op, inner in outcome[1]:
            if op.HasField("request_range"):
                asked = op.request_range.revision
                if asked > self.revision:
                    raise e.FUTURE_REVISION.fresh()
                if asked < 0 or 0 < asked < self.compacted:
                    raise e.COMPACTED.fresh()
            elif inner is not None:
                self._check_ranges(inner)

    def _execute(self, outcome: tuple[bool, list]) -> rpc_pb2.TxnResponse:
        response = rpc_pb2.TxnResponse(header=rpc_pb2.ResponseHeader(), succeeded=outcome[0])
        for op, inner in outcome[1]:
            answer = response.responses.add()
            if op.HasField("request_put"):
                answer.response_put.CopyFrom(self._put(op.request_put))
            elif op.HasField("request_delete_range"):
                answer.response_delete_range.CopyFrom(self._delete(op.request_delete_range))
            elif op.HasField("request_range"):
                open_state = self.open if self.open_changes else None
                answer.response_range.CopyFrom(self.range(op.request_range, open_state))
            else:
                answer.response_txn.CopyFrom(self._execute(inner))
        return response
