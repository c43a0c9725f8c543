"""The replicated state machine, which applies log entries in order and queues their changes for the backend.

The effects of an entry (results, errors, record bytes) must be determined by the log alone. They must never depend on
timing, caches or which member has a waiting client, because every member applies the entry, and applies it again after
a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, final

from google.protobuf.message import DecodeError, Message
from mypy_extensions import mypyc_attr

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.apply.alarms import Alarms
from raftkv_node.store.apply.compare_and_put import apply_compare_and_put, match_compare_and_put
from raftkv_node.store.apply.delete_range import Deletion, plan_deletion
from raftkv_node.store.apply.replica_cluster import ReplicaState
from raftkv_node.store.apply.txn import (
    TxnPath,
    apply_path,
    check_puts,
    check_ranges,
    delete_in_revision,
    delete_response,
    put_in_revision,
    txn_response,
)
from raftkv_node.store.auth.apply import apply_auth
from raftkv_node.store.auth.checks import Caller, authorize_command, decode_caller, may_put
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.encoding import HeaderEncoder, simple_put
from raftkv_node.store.encoding import field as encode_field
from raftkv_node.store.errors import (
    COMPACTED,
    FUTURE_REVISION,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    MALFORMED_REQUEST,
    CommandError,
    EtcdError,
    StoreError,
)
from raftkv_node.store.lease.apply import apply_lease
from raftkv_node.store.mvcc.compaction import Compactor, PendingCompaction
from raftkv_node.store.mvcc.pins import Pins
from raftkv_node.store.mvcc.state import Mvcc, RevisionEvents
from raftkv_node.store.mvcc.view import ApplyView
from raftkv_node.store.yielding import YIELD_EVERY, yield_gil

_REQUEST_TYPES: dict[int, Callable[[bytes], Message]] = {
    commands.PUT: rpc_pb2.PutRequest.FromString,
    commands.DELETE_RANGE: rpc_pb2.DeleteRangeRequest.FromString,
    commands.TXN: rpc_pb2.TxnRequest.FromString,
    commands.COMPACT: rpc_pb2.CompactionRequest.FromString,
    commands.MEMBER_ATTRIBUTES: rpc_pb2.Member.FromString,
}


Result = bytes | EtcdError | PendingCompaction


@final
@mypyc_attr(acyclic=True)
class ApplyResult:
    """The result of applying a command batch."""

    __slots__ = ("events", "results", "revision")

    def __init__(self, revision: int, results: list[Result] | None, events: list[RevisionEvents]) -> None:
        self.revision: Final = revision
        """The store's revision after the batch."""
        self.results: Final = results
        """One result per request in the batch, or None if results were not requested."""
        self.events: Final = events
        """The watch events by revision. Empty while there are no watchers (`Store.watching`)."""


class StateMachine:
    """The part of `Store` that applies log entries. Only the event loop thread uses it.

    `Store` inherits from this class instead of delegating to it, so that a write needs no additional call.
    """

    def __init__(self, backend: Backend, value_cache_bytes: int) -> None:
        self.backend = backend
        self.mvcc = Mvcc(backend, value_cache_bytes)
        self.applied_index = 0
        self.applied_term = 0
        self.configuration = b""
        """The newest applied membership configuration, opaque to the store."""
        self.configuration_index = 0
        self.members: dict[int, bytes] = {}
        """Members' attributes (encoded `etcdserverpb.Member`) by id."""
        self.alarms = Alarms()
        self.following = ReplicaState()
        self.follows = False
        """Whether this is a replica cluster, which rejects client writes."""
        self.newest_time = 0
        """The latest timestamp applied from the log since the store was opened, in Unix milliseconds."""
        self.txns_total = 0
        self._cluster_id = 0
        self._member_id = 0
        self._header = HeaderEncoder(0, 0, 0)
        self._view = ApplyView(self.mvcc)
        self._caller: Caller | None = None
        """The caller of the requests that are currently being applied."""
        self._pins = Pins()
        self._compactor = Compactor(self.mvcc, self._pins)
        self._deletion: Deletion | None = None
        """The large deletion that is being prepared for the next entry."""
        self._planned_index = 0
        self._replanned = False
        """Whether the deletion for entry `_planned_index`, the last one that `prepare` examined, was already restarted
        once."""
        self._apply_error: BaseException | None = None

    @property
    def failed(self) -> BaseException | None:
        """The error that failed a commit or aborted an apply, or None. It is never retried, and the member must
        stop."""
        return self._apply_error or self.backend.failure

    def set_identity(self, cluster_id: int, member_id: int) -> None:
        """Sets the cluster id and member id for response headers."""
        self._cluster_id, self._member_id = cluster_id, member_id
        self._header = HeaderEncoder(cluster_id, member_id, self._header.term)

    def set_term(self, term: int) -> None:
        """Raises the Raft term in response headers to `term`. Applying an entry of a higher term does this too."""
        if term > self._header.term:
            self._header = HeaderEncoder(self._cluster_id, self._member_id, term)

    # Entries.

    def prepare(self, index: int, data: bytes, want_results: bool, fetched: dict[bytes, bytes] | None = None) -> bool:
        """Returns whether the next entry is ready to be applied without a long pause.

        If the entry deletes very many keys, each call prepares one slice of the deletion, invisibly to readers, and
        returns False until it is complete. `data` is the encoded batch. The other arguments are as for `apply`.
        """
        mvcc = self.mvcc
        with mvcc.lock:
            if index != self._planned_index:
                self._planned_index, self._replanned = index, False
                self._deletion = plan_deletion(mvcc, data, want_results)
            elif self._deletion is not None and not self._deletion.is_current:
                # Watchers may keep changing which events are needed. Restart only once, then delete in a single turn.
                self._deletion = None if self._replanned else plan_deletion(mvcc, data, want_results)
                self._replanned = True
            if self._deletion is None:
                return True
            mvcc.fetched = fetched or {}
            done = self._deletion.prepare_slice()
            mvcc.fetched = {}
            return done

    def apply(
        self,
        index: int,
        term: int,
        batch: commands.Batch,
        decoded: Sequence[Message | None] | None = None,
        want_results: bool = True,
        fetched: dict[bytes, bytes] | None = None,
    ) -> ApplyResult:
        """Applies the requests of one log entry.

        `index` must directly follow the last applied index. `decoded[i]`, if not None, is the parsed `payloads[i]`.
        `fetched` holds prefetched records by id.

        Raises `UnknownCommand` before any change if this release does not know a command, and the member must then
        stop. Raises `StoreError` if the store has failed.
        """
        commands.check_known(batch.kinds)
        mvcc = self.mvcc
        with mvcc.lock:
            self._open_chunk(index, term)
            if fetched:
                mvcc.fetched = fetched
            try:
                results = self._apply_batch(batch, decoded, want_results)
                self._deletion = None
                mvcc.finish_batch()
                self._close_chunk()
            except BaseException as error:
                # The batch may be partly applied in memory and will never be committed, so the store must stop.
                self._apply_error = error
                raise
            if fetched:
                mvcc.fetched = {}
        events = mvcc.events
        if events:
            mvcc.events = []
        return ApplyResult(mvcc.revision, results if want_results else None, events)

    def apply_configuration(
        self, index: int, term: int, configuration: bytes, removed_members: Collection[int] = ()
    ) -> None:
        """Applies a membership entry: stores its opaque bytes, and deletes removed members' attributes and alarms."""
        with self.mvcc.lock:
            self._configure(self._open_chunk(index, term), configuration, removed_members)
            self._close_chunk()

    def begin_anew(
        self, index: int, term: int, configuration: bytes, removed_members: Collection[int], revision: int
    ) -> None:
        """Converts the state into that of a new cluster with the same data.

        Applies `configuration`, sets the store's revision to `revision`, and marks all earlier history as compacted.
        """
        with self.mvcc.lock:
            chunk = self._open_chunk(index, term)
            self._configure(chunk, configuration, removed_members)
            self.mvcc.revision = revision
            self._compactor.compact(revision)
            self._close_chunk()

    def _configure(self, chunk: Chunk, configuration: bytes, removed_members: Collection[int]) -> None:
        self.configuration = configuration
        self.configuration_index = chunk.index
        chunk.configuration = chunk.index.to_bytes(8, "big") + configuration
        removed: dict[int, bytes | None] = {}
        for member in removed_members:
            if self.members.pop(member, None) is not None:
                removed[member] = None
        if removed:
            chunk.members = removed
        self.alarms.forget(removed_members, chunk)

    def apply_empty(self, index: int, term: int) -> None:
        """Applies an entry that has no effect on the store other than advancing the applied index."""
        with self.mvcc.lock:
            self._open_chunk(index, term)
            self._close_chunk()

    def _open_chunk(self, index: int, term: int) -> Chunk:
        if self.failed is not None:
            raise StoreError(f"the store has failed: {self.failed}") from self.failed
        if index != self.applied_index + 1 or term < self.applied_term:
            raise StoreError(
                f"log entry {index} of term {term} does not follow the last applied entry {self.applied_index} "
                f"of term {self.applied_term}"
            )
        mvcc = self.mvcc
        if not mvcc.no_chunk.is_empty:
            raise StoreError("internal error: the store was modified while no log entry was being applied")
        self.applied_index, self.applied_term = index, term
        if term > self._header.term:
            self.set_term(term)
        chunk = Chunk(index, term, mvcc.revision + 1)
        mvcc.chunk = chunk
        return chunk

    def _close_chunk(self) -> None:
        mvcc = self.mvcc
        chunk = mvcc.chunk
        if chunk.record_bytes:
            chunk.revision, chunk.compact_revision = mvcc.revision, mvcc.compact_revision
        self.backend.add(chunk)
        self._compactor.chunks_added += 1
        # From now on, reads find the chunk's records in the commit queue.
        mvcc.chunk = mvcc.no_chunk

    # Commands.

    def _apply_batch(
        self, batch: commands.Batch, decoded: Sequence[Message | None] | None, want_results: bool
    ) -> list[Result]:
        results: list[Result] = []
        put_as_revision = self.mvcc.put_as_revision
        header = self._header
        heads, suffix = header.field_heads, header.field_suffix
        payloads = batch.payloads
        guarded = self.follows or len(self.alarms.raised) > 0
        accounts = self.mvcc.accounts
        # Equivalent to None. With a literal None, the compiler would treat the attribute as constant.
        self._caller = decode_caller(b"")
        for i, kind in enumerate(batch.kinds):
            if not i % YIELD_EVERY:
                yield_gil()
            payload = payloads[i]
            if guarded:
                rejection_error = self.following.rejection(kind) or self.alarms.rejection(kind, payload)
                if rejection_error is not None:
                    self._discard_deletion(kind)
                    if want_results:
                        results.append(rejection_error)
                    continue
            if kind == commands.PUT:
                end = simple_put(payload)
                if end and (not accounts.enabled or may_put(accounts, self._caller, payload[2:end])):
                    encoded = put_as_revision(payload[2:end], payload[:end], payload[end + 1 :])
                    if want_results:
                        results.append(heads[len(encoded)] + encoded + suffix)
                    continue
            request = decoded[i] if decoded is not None else None
            cas = (
                match_compare_and_put(payload)
                if kind == commands.TXN and request is None and not accounts.enabled
                else None
            )
            result: Result
            try:
                if cas is not None:
                    self.txns_total += 1
                    result = apply_compare_and_put(cas, self.mvcc, self._header, want_results)
                else:
                    result = self._apply_command(kind, payload, request, want_results)
            except EtcdError as error:
                result = error
                self._discard_deletion(kind)
            except DecodeError:
                result = MALFORMED_REQUEST
            guarded = self.follows or len(self.alarms.raised) > 0
            accounts = self.mvcc.accounts
            if want_results:
                results.append(result)
        return results

    def _discard_deletion(self, kind: int) -> None:
        """Discards the prepared deletion if the rejected command is a DeleteRange, so that a later one cannot use
        it."""
        if kind == commands.DELETE_RANGE:
            self._deletion = None

    def _apply_command(self, kind: int, payload: bytes, request: Message | None, want_response: bool) -> Result:
        """Checks the caller's permissions and applies one command of any kind.

        Raises `EtcdError` as the response for the client, or `DecodeError` if the payload is malformed.
        """
        mvcc = self.mvcc
        if kind == commands.CALLER:
            self._caller = decode_caller(payload)
            return b""
        if kind == commands.TIME:
            if len(payload) == commands.TIMESTAMP.size:
                self.newest_time = max(self.newest_time, int.from_bytes(payload, "big"))
            return b""
        if request is None and kind in _REQUEST_TYPES:
            request = _REQUEST_TYPES[kind](payload)
        if mvcc.accounts.enabled:
            authorize_command(kind, request, payload, self._caller, mvcc.accounts, mvcc.leases)
        if kind in commands.LEASE_KINDS:
            return apply_lease(kind, payload, self.applied_term, mvcc, self._header)
        if kind in commands.AUTH_KINDS:
            return apply_auth(kind, payload, mvcc.accounts, mvcc.chunk) or self._header.field(mvcc.revision)
        if kind in commands.ALARM_KINDS:
            return self._header.field(mvcc.revision) + self.alarms.apply(kind, payload, mvcc.chunk)
        if kind == commands.FOLLOW:
            return self._apply_follow(payload)
        assert request is not None
        return self._apply_request(kind, request, want_response)

    def _apply_request(self, kind: int, request: Message, want_response: bool) -> Result:
        if isinstance(request, rpc_pb2.PutRequest):
            return self._apply_put(request, want_response)
        if isinstance(request, rpc_pb2.TxnRequest):
            return self._apply_txn(request, want_response)
        if isinstance(request, rpc_pb2.DeleteRangeRequest):
            return self._apply_delete(request, want_response)
        if isinstance(request, rpc_pb2.CompactionRequest):
            return self._apply_compact(request, want_response)
        if isinstance(request, rpc_pb2.Member):
            return self._apply_member(request)
        raise CommandError(f"internal error: command kind {kind} was decoded as a {type(request).__name__}")

    def _apply_put(self, request: rpc_pb2.PutRequest, want_response: bool) -> bytes:
        mvcc = self.mvcc
        if request.lease and request.lease not in mvcc.leases.ttls:
            raise LEASE_NOT_FOUND.fresh()
        if (request.ignore_value or request.ignore_lease) and self._view.key_metadata(request.key) is None:
            raise KEY_NOT_FOUND.fresh()
        prev = mvcc.newest(request.key) if want_response and request.prev_kv else None
        mvcc.begin()
        put_in_revision(mvcc, request)
        header = self._header.field(mvcc.end())
        return header if prev is None else header + encode_field(b"\x12", prev)

    def _apply_delete(self, request: rpc_pb2.DeleteRangeRequest, want_response: bool) -> bytes:
        mvcc = self.mvcc
        mvcc.begin()
        want_prev = want_response and request.prev_kv
        # The prepared deletion belongs to the entry's first DeleteRange. Always clear it, or it might fit a later one
        # and delete the wrong keys.
        prepared, self._deletion = self._deletion, None
        if prepared is not None and prepared.is_applicable(want_prev):
            mvcc.delete_ranges_total += 1
            prepared.apply()
            deleted, prev = len(prepared.keys), prepared.prev
        else:
            deleted, prev = delete_in_revision(mvcc, request, want_prev)
        return delete_response(self._header.field(mvcc.end()), deleted, prev)

    def _apply_txn(self, request: rpc_pb2.TxnRequest, want_response: bool) -> bytes:
        mvcc, view = self.mvcc, self._view
        self.txns_total += 1
        path = TxnPath(request, view)
        check_puts(path, view, mvcc.leases.ttls)
        check_ranges(path, mvcc.revision, mvcc.compact_revision)
        mvcc.begin()
        responses = apply_path(path, mvcc, view, want_response)
        revision = mvcc.end()
        return txn_response(self._header.field(revision), path.succeeded, responses) if want_response else b""

    def _apply_compact(self, request: rpc_pb2.CompactionRequest, want_response: bool) -> Result:
        mvcc = self.mvcc
        if request.revision <= mvcc.compact_revision:
            raise COMPACTED.fresh()
        if request.revision > mvcc.revision:
            raise FUTURE_REVISION.fresh()
        self._compactor.compact(request.revision)
        response = self._header.field(mvcc.revision)
        if not (request.physical and want_response):
            return response
        return self._compactor.add_pending(request.revision, response)

    def _apply_follow(self, payload: bytes) -> bytes:
        mvcc = self.mvcc
        response, compact, removed = self.following.apply(payload, mvcc)
        self.follows = self.following.active
        if compact:
            self._compactor.compact(compact)
        if removed:
            self._compactor.delete_records(removed, self.follows)
        return response

    def _apply_member(self, request: rpc_pb2.Member) -> bytes:
        attributes = request.SerializeToString(deterministic=True)
        self.members[request.ID] = attributes
        chunk = self.mvcc.chunk
        if chunk.members is None:
            chunk.members = {}
        chunk.members[request.ID] = attributes
        return b""
