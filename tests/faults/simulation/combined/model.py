"""The expected result of each command in the committed log.

`Model` computes all results of the key space, the leases and the prefix quotas. It has no users, alarms or copy limits.
A reference store, which never pauses or restarts, therefore decides which commands are rejected for those reasons.
Every member must agree with it, and `responses` requires a cause for each such rejection.
"""

from __future__ import annotations

import copy
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.types import Entry, EntryType
from raftkv_node.server.consensus.applier import apply_offline
from raftkv_node.store import commands, errors
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.store import Store

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.combined.configuration import MAX_REQUEST_BYTES
from tests.faults.simulation.leases import LeaseChecks
from tests.faults.simulation.member_checks import REQUESTS

MODELLED: dict[int, Any] = {
    **{kind: request for kind, (request, _) in REQUESTS.items()},
    commands.LEASE_GRANT: rpc_pb2.LeaseGrantRequest,
    commands.LEASE_GRANT_WITH_ID: rpc_pb2.LeaseGrantRequest,
    commands.LEASE_REVOKE: rpc_pb2.LeaseRevokeRequest,
    commands.QUOTA_SET: admin_pb2.Quota,
    commands.QUOTA_DELETE: admin_pb2.DeleteQuotaRequest,
}
UNMODELLED_ERRORS = (
    errors.NO_SPACE,
    errors.PERMISSION,
    errors.AUTH_OLD_REVISION,
    errors.USER_EMPTY,
    errors.TOO_MANY_REQUESTS,
)
WriteKey = tuple[type, bytes]


def key_of(request: Any) -> WriteKey:
    """Identifies a write. Several calls may send equal writes."""
    return type(request), request.SerializeToString()


def operations_in(request: Any) -> Iterator[Any]:
    """Yields a request itself, or the operations in all branches of a transaction."""
    if isinstance(request, rpc_pb2.TxnRequest):
        for operation in (*request.success, *request.failure):
            yield from operations_in(getattr(operation, operation.WhichOneof("request")))
    else:
        yield request


class CombinedChecks(LeaseChecks):
    """Extends the checks to every kind of command that the combined load causes."""

    reference: Store

    def __init__(self, ended: Callable[[int], None]) -> None:
        super().__init__(ended)
        self.results: defaultdict[WriteKey, list[tuple[int, Any]]] = defaultdict(list)
        """The index and the expected result of each committed write."""
        self.guest_permitted = [(0, False)]
        """The indexes at which the guest's permission was granted or revoked."""
        self.password_changes: list[tuple[int, int]] = []
        """The index and the revision at which the guest's password was changed."""
        self._unapplied: Counter[WriteKey] = Counter()
        """Number of calls of each write that were neither refused nor applied."""
        self._reference_results: Iterator[Any] = iter(())
        self._copied_bytes = 0
        """An upper bound for the values that the current entry has tried to copy with `ignore_value`."""

    @property
    def index(self) -> int:
        """The highest committed index."""
        return len(self.data) - 1

    def write_sent(self, request: Any) -> None:
        """Allows a write to take effect once."""
        self._unapplied[key_of(request)] += 1

    def write_settled(self, request: Any) -> None:
        """Records that a write was applied or definitely refused. Each call allows only one of the two (M16)."""
        key = key_of(request)
        if key in self._unapplied:
            self._unapplied[key] -= 1
            if self._unapplied[key] < 0:
                raise Violation("M16_REJECTED", f"{key[1][:200]!r} took effect twice, or although it was refused")

    def read_at(self, revision: int, request: Any) -> Any:
        """Returns the response to a range or a read-only transaction when `revision` was the newest."""
        past = copy.copy(self.model)
        past.history, past.compacted = past.history[: revision + 1], -1
        return past.apply(request)

    def _commit(self, entry: Entry) -> None:
        self._copied_bytes = 0
        if entry.type == EntryType.NORMAL and entry.data:
            applied = self.reference.apply(entry.index, entry.term, commands.decode_batch(entry.data))
            self._reference_results = iter(applied.results or ())
        else:
            apply_offline(self.reference, entry)
        super()._commit(entry)
        is_corrupt = self.reference.alarms.is_active(rpc_pb2.CORRUPT)
        self.require("NO_FALSE_ALARM", not is_corrupt, f"entry {entry.index} raises a CORRUPT alarm")

    def _model(self, kind: int, payload: bytes) -> Any:
        result = next(self._reference_results)
        if kind in (commands.LEASE_EXPIRE, commands.LEASE_CHECKPOINT):
            return super()._model(kind, payload)
        if kind in (commands.ROLE_GRANT_PERMISSION, commands.ROLE_REVOKE_PERMISSION) and isinstance(result, bytes):
            self.guest_permitted.append((self.index + 1, kind == commands.ROLE_GRANT_PERMISSION))
        if kind == commands.USER_CHANGE_PASSWORD and isinstance(result, bytes):
            self.password_changes.append((self.index + 1, self.model.revision))
        if kind not in MODELLED:
            return result
        request = MODELLED[kind].FromString(payload)
        self._check_copy_limit(request, result)
        if result not in UNMODELLED_ERRORS:
            result = self.model.apply(request)
        if result not in UNMODELLED_ERRORS or result == errors.TOO_MANY_REQUESTS:  # The copied values have grown.
            self.results[key_of(request)].append((self.index + 1, result))
        if not isinstance(result, EtcdError):
            self.write_settled(request)
        return result

    def _check_copy_limit(self, request: Any, result: Any) -> None:
        """Requires that an entry may copy at least as much as the largest request can write."""
        state = self.model.history[-1]
        keys = (one.key for one in operations_in(request) if getattr(one, "ignore_value", False))
        self._copied_bytes += sum(len(state[key].value) for key in keys if key in state)
        if result == errors.TOO_MANY_REQUESTS and self._copied_bytes <= MAX_REQUEST_BYTES:
            raise Violation("UNEXPLAINED_ERROR", f"entry {self.index + 1} may not copy {self._copied_bytes} bytes")
