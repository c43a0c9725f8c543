"""The store, which applies the replicated log's entries, serves reads, and recovers after a restart.

One thread owns the store: the member's event loop, also called the apply thread. It calls `apply*`, `start_*` and
`background`. These wait for the disk only if apply needs a value that is neither in memory nor prefetched (see
`ahead`), which is counted in `cache_misses_total`. A backend thread commits. Workers run `ColdRead`s and
`read_records`.

Applied changes are visible immediately and become durable later. `applied_index` runs ahead of `committed_index`, the
applied index of the last synced transaction, and the log is replayed from there after a crash. The effects of an entry
(results, errors, record bytes) must therefore be determined by the log alone, and never by timing, caches or which
member has a waiting client.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from pathlib import Path as FilePath
from typing import Any, Final, final

from google.protobuf.message import DecodeError, Message
from mypy_extensions import mypyc_attr

from raftkv_node.adr import os_errors
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.apply import prefetch
from raftkv_node.store.apply.alarms import Alarms
from raftkv_node.store.apply.compare_and_put import apply_swap, read_swap
from raftkv_node.store.apply.delete_range import Deletion, foreseen
from raftkv_node.store.apply.replica_cluster import Following
from raftkv_node.store.apply.txn import (
    Path,
    apply_path,
    check_puts,
    check_ranges,
    delete_in_revision,
    delete_response,
    put_in_revision,
    range_body,
    txn_response,
)
from raftkv_node.store.auth.apply import apply_account
from raftkv_node.store.auth.checks import Caller, decode_caller, may_put, permit_command
from raftkv_node.store.auth.state import Accounts
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.prefix_metrics import Listed
from raftkv_node.store.lease.apply import apply_lease
from raftkv_node.store.lease.state import Leases
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.mvcc.purge import Purge
from raftkv_node.store.mvcc.state import Mvcc, RevisionEvents
from raftkv_node.store.reads.cold_keys import ColdKeys
from raftkv_node.store.reads.hash_kv import hash_records, no_rest
from raftkv_node.store.reads.range_stream import RangeCursor
from raftkv_node.store.reads.views import (
    INLINE_BYTES,
    INLINE_KEYS,
    ApplyView,
    ColdRead,
    PinnedView,
    Pins,
    read_only_txn,
    rows_at,
)

from .encoding import HeaderEncoder, one_record_response, simple_put
from .encoding import field as encode_field
from .errors import (
    COMPACTED,
    FUTURE_REVISION,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    MALFORMED_REQUEST,
    CommandError,
    EtcdError,
    StoreError,
    StoreUnusable,
)
from .ranges import count_response, has_filters, interval_end, range_response, resolve_revision, scan_limit
from .recovery import recover
from .validate import is_read_only
from .yielding import YIELD_EVERY, give_way

DEFAULT_VALUE_CACHE_BYTES: Final = 128 << 20
DEFAULT_BUFFER_LIMIT_BYTES: Final = 64 << 20
SWEEP_KEYS: Final = 100
"""Keys visited per compaction step, which takes a few tenths of a millisecond."""
SWEEP_RECORDS: Final = 2000
"""Records unindexed or deleted per compaction step. This bounds the step's duration for keys with many versions."""
MAX_QUEUED_DELETES: Final = 50_000
"""Maximum record deletions in the commit queue. Client writes queue behind them, which in turn holds up the log."""
DELETES_PER_RECORD: Final = 3
"""Additional deletions allowed per queued new record, so that history shrinks faster than it grows however slow commits
are."""

_REQUEST_TYPES: dict[int, Callable[[bytes], Message]] = {
    commands.PUT: rpc_pb2.PutRequest.FromString,
    commands.DELETE_RANGE: rpc_pb2.DeleteRangeRequest.FromString,
    commands.TXN: rpc_pb2.TxnRequest.FromString,
    commands.COMPACT: rpc_pb2.CompactionRequest.FromString,
    commands.MEMBER_ATTRIBUTES: rpc_pb2.Member.FromString,
}


class PendingCompaction:
    """The response to a `physical` compaction, held until the purge is committed.

    `Store.finished_compactions` returns it then.
    """

    __slots__ = ("response", "revision")

    def __init__(self, revision: int, response: bytes) -> None:
        self.revision = revision
        self.response = response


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


class Store:
    """The replicated key-value state machine of one member. Create it with `Store.open`.

    It applies log entries and serves reads on the event loop thread. A backend thread commits the changes to LMDB.
    """

    def __init__(self, backend: Backend, value_cache_bytes: int, buffer_limit_bytes: int) -> None:
        self.backend = backend
        self.buffer_limit_bytes = buffer_limit_bytes
        self.mvcc = Mvcc(backend, value_cache_bytes)
        self.applied_index = 0
        self.applied_term = 0
        self.configuration = b""
        """The newest applied membership configuration, opaque to the store."""
        self.configuration_index = 0
        self.members: dict[int, bytes] = {}
        """Members' attributes (encoded `etcdserverpb.Member`) by id."""
        self.alarms = Alarms()
        self.listed: Listed | None = None
        """The key prefixes that have their own metrics."""
        self.following = Following()
        self.follows = False
        """Whether this is a replica cluster, which rejects client writes."""
        self._held: Chunk | None = None
        """A queued chunk whose commit is delayed, because running reads may need the records that it deletes."""
        self.newest_time = 0
        """The latest timestamp applied from the log since the store was opened, in Unix milliseconds."""
        self.txns_total = 0
        self.ranges_total = 0
        self.compacted_keys_total = 0
        self._cluster_id = 0
        self._member_id = 0
        self._header = HeaderEncoder(0, 0, 0)
        self._view = ApplyView(self.mvcc)
        self._caller: Caller | None = None
        """The caller of the requests that are currently being applied."""
        self._pins = Pins()
        self._sweep: list[Entry] = []
        """The index entries that the running compaction sweep has yet to visit."""
        self._sweep_again = False
        """Whether another compaction was applied after the current sweep started."""
        self._purge = Purge()
        self._deletion: Deletion | None = None
        """The large deletion that is being prepared for the next entry."""
        self._foreseen_index = 0
        self._foreseen_anew = False
        """Whether the deletion for entry `_foreseen_index`, the last one that `prepare` examined, was already restarted
        once."""
        self._waiting_compactions: list[PendingCompaction] = []
        self._purge_done_at: int | None = None
        self._chunks_added = 0
        self._broken: BaseException | None = None

    # Lifecycle.

    @classmethod
    def open(
        cls,
        path: FilePath | str,
        *,
        cluster_id: int = 0,
        member_id: int = 0,
        quota_backend_bytes: int = 0,
        value_cache_bytes: int = DEFAULT_VALUE_CACHE_BYTES,
        buffer_limit_bytes: int = DEFAULT_BUFFER_LIMIT_BYTES,
        commit_interval_seconds: float = 0.1,
        on_commit: Callable[[int], None] | None = None,
        start_thread: bool = True,
        listed: Listed | None = None,
    ) -> Store:
        """Opens or creates the store in the directory `path` and rebuilds its index.

        A `quota_backend_bytes` of 0 means etcd's default of 2 GiB. `on_commit(applied_index)` is called on the backend
        thread after each synced commit. If `start_thread` is false, commits happen only through `backend.commit_now`.
        `listed` holds the prefixes that have their own metrics, and is shared by all stores of a process.

        Raises `StoreError` if the store cannot be used: `StoreUnusable` if the cause can be fixed, and `StoreCorrupt`
        if its files are inconsistent.
        """
        folder = FilePath(path)
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise StoreUnusable(f"the backend's folder cannot be made: {os_errors.sentence(error)}") from error
        backend = Backend(
            folder,
            quota_bytes=quota_backend_bytes,
            commit_interval_seconds=commit_interval_seconds,
            urgent_bytes=buffer_limit_bytes // 2,
            on_commit=on_commit,
            listed=listed,
        )
        try:
            store = cls(backend, value_cache_bytes, buffer_limit_bytes)
            store.listed = listed
            store._recover()
        except BaseException:
            backend.env.close()
            raise
        store.set_identity(cluster_id, member_id)
        if start_thread:
            backend.start()
        return store

    def close(self, commit: bool = True) -> None:
        """Closes the store. With `commit`, first commits all eligible changes (see `set_durable_index`)."""
        self.backend.close(commit)

    def replace(self, other: Store) -> Backend:
        """Adopts the state of `other`, a store opened on a snapshot that is ahead of this one.

        `other` must not be used afterwards. Returns the previous backend for the caller to retire. Running reads
        continue to use it.
        """
        if other.applied_index <= self.applied_index:
            raise StoreError(f"a snapshot at {other.applied_index} is no news for a store at {self.applied_index}")
        old, before, swept = self.backend, self.mvcc, self._sweep
        mvcc = other.mvcc
        mvcc.collect_events, mvcc.collect_prev = before.collect_events, before.collect_prev
        mvcc.puts_total += before.puts_total
        mvcc.deletes_total += before.deletes_total
        mvcc.delete_ranges_total += before.delete_ranges_total
        mvcc.cache_misses_total += before.cache_misses_total
        mvcc.leases.granted_total += before.leases.granted_total
        mvcc.leases.ended_total += before.leases.ended_total
        mvcc.accounts.keep_sessions(before.accounts)
        other.backend.on_commit = old.on_commit
        self.backend, self.mvcc = other.backend, mvcc
        self.applied_index, self.applied_term = other.applied_index, other.applied_term
        self.configuration, self.configuration_index = other.configuration, other.configuration_index
        self.members, self.alarms = other.members, other.alarms
        self.following, self.follows, self._held = other.following, other.follows, None
        self._view, self._pins, self._sweep, self._purge = other._view, other._pins, other._sweep, other._purge
        self._chunks_added, self._purge_done_at, self._sweep_again = 0, None, False
        self._deletion, self._foreseen_index = None, 0
        self.set_term(other.applied_term)
        before.retire(swept)
        if old.started:
            self.backend.start()
        return old

    def set_identity(self, cluster_id: int, member_id: int) -> None:
        """Sets the cluster id and member id for response headers."""
        self._cluster_id, self._member_id = cluster_id, member_id
        self._header = HeaderEncoder(cluster_id, member_id, self._header.term)

    def set_term(self, term: int) -> None:
        """Raises the Raft term in response headers to `term`. Applying an entry of a higher term does this too."""
        if term > self._header.term:
            self._header = HeaderEncoder(self._cluster_id, self._member_id, term)

    def header(self, revision: int | None = None) -> bytes:
        """Returns a response header, encoded as field 1. `revision` defaults to the current revision."""
        return self._header.field(self.mvcc.revision if revision is None else revision)

    def _recover(self) -> None:
        found = recover(self.backend, self.mvcc)
        self.applied_index, self.applied_term = found.applied_index, found.applied_term
        self.configuration, self.configuration_index = found.configuration, found.configuration_index
        self.members, self.alarms = found.members, found.alarms
        self.following, self.follows = found.following, found.following.active
        self.set_term(self.applied_term)
        if self.mvcc.compact_revision > 0:
            self._sweep_again = True  # A purge may have been interrupted.
            self._next_sweep()

    # State.

    @property
    def revision(self) -> int:
        """The newest revision; 1 in an empty store."""
        return self.mvcc.revision

    @property
    def compact_revision(self) -> int:
        """The revision below which history is gone; -1 before the first compaction."""
        return self.mvcc.compact_revision

    @property
    def committed_index(self) -> int:
        """The applied index of the last synced commit: log entries up to it are no longer needed by this store."""
        return self.backend.committed_index

    @property
    def failed(self) -> BaseException | None:
        """The error that failed a commit or aborted an apply, or None. It is never retried, and the member must
        stop."""
        return self._broken or self.backend.failure

    @property
    def backpressure(self) -> bool:
        """Whether the uncommitted data has reached its limit, in which case applying must pause."""
        return self.backend.buffered_bytes >= self.buffer_limit_bytes

    @property
    def leases(self) -> Leases:
        """The existing leases."""
        return self.mvcc.leases

    @property
    def accounts(self) -> Accounts:
        """The auth state: users, roles and sessions."""
        return self.mvcc.accounts

    @property
    def keys_total(self) -> int:
        """The number of live keys."""
        return len(self.mvcc.index.live)

    @property
    def puts_total(self) -> int:
        return self.mvcc.puts_total

    @property
    def deletes_total(self) -> int:
        return self.mvcc.deletes_total

    @property
    def delete_ranges_total(self) -> int:
        """The number of delete requests applied, each for one key or a range."""
        return self.mvcc.delete_ranges_total

    @property
    def cache_misses_total(self) -> int:
        return self.mvcc.cache_misses_total

    @property
    def db_size_bytes(self) -> int:
        """Size of the backend's file, as of the last commit."""
        return self.backend.size_bytes

    @property
    def db_size_in_use_bytes(self) -> int:
        """The size of the backend's file, excluding free pages."""
        return self.backend.size_in_use_bytes

    @property
    def quota_bytes(self) -> int:
        return self.backend.quota_bytes

    @property
    def room_bytes(self) -> int:
        """The remaining backend quota, negative if the quota is exceeded.

        Free pages in the file do not count as used, because LMDB reuses them first.
        """
        return self.backend.quota_bytes - self.backend.used_bytes

    def exceeds_quota(self, cost_bytes: int = 0) -> bool:
        """Returns whether adding `cost_bytes` would exceed the backend quota."""
        return cost_bytes > self.room_bytes

    def watching(self, events: bool, prev: bool) -> None:
        """Sets whether `apply` collects watch events, and whether they include previous records."""
        self.mvcc.collect_events = events
        self.mvcc.collect_prev = events and prev

    def set_durable_index(self, index: int) -> None:
        """Sets the highest log index that is durable on this member. Backend commits never go beyond it.

        After a log truncation, call this with the lower index before applying any replacement entry.
        """
        self.backend.set_durable_index(index)

    # Applying.

    def prepare(self, index: int, data: bytes, want_results: bool, fetched: dict[bytes, bytes] | None = None) -> bool:
        """Returns whether the next entry is ready to be applied without a long pause.

        If the entry deletes very many keys, each call prepares one slice of the deletion, invisibly to readers, and
        returns False until it is complete. `data` is the encoded batch. The other arguments are as for `apply`.
        """
        mvcc = self.mvcc
        with mvcc.lock:
            if index != self._foreseen_index:
                self._foreseen_index, self._foreseen_anew = index, False
                self._deletion = foreseen(mvcc, data, want_results)
            elif self._deletion is not None and not self._deletion.is_current:
                # Watchers may keep changing which events are needed. Restart only once, then delete in a single turn.
                self._deletion = None if self._foreseen_anew else foreseen(mvcc, data, want_results)
                self._foreseen_anew = True
            if self._deletion is None:
                return True
            mvcc.fetched = fetched or {}
            done = self._deletion.work()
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
                mvcc.settle()
                self._close_chunk()
            except BaseException as error:
                # The batch may be partly applied in memory and will never be committed, so the store must stop.
                self._broken = error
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
            self._compact(revision)
            self._close_chunk()

    def _configure(self, chunk: Chunk, configuration: bytes, removed_members: Collection[int]) -> None:
        self.configuration = configuration
        self.configuration_index = chunk.index
        chunk.configuration = chunk.index.to_bytes(8, "big") + configuration
        gone: dict[int, bytes | None] = {}
        for member in removed_members:
            if self.members.pop(member, None) is not None:
                gone[member] = None
        if gone:
            chunk.members = gone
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
                f"entry {index} of term {term} does not follow the applied entry {self.applied_index} "
                f"of term {self.applied_term}"
            )
        mvcc = self.mvcc
        if not mvcc.no_chunk.is_empty:
            raise StoreError("the store was changed outside of an entry of the log")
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
        self._add_chunk(chunk)

    def _add_chunk(self, chunk: Chunk) -> None:
        self.backend.add(chunk)
        self._chunks_added += 1
        # From now on, reads find the chunk's records in the commit queue.
        self.mvcc.chunk = self.mvcc.no_chunk

    def _apply_batch(
        self, batch: commands.Batch, decoded: Sequence[Message | None] | None, want_results: bool
    ) -> list[Result]:
        results: list[Result] = []
        put_alone = self.mvcc.put_alone
        header = self._header
        heads, suffix = header.field_heads, header.field_suffix
        payloads = batch.payloads
        guarded = self.follows or len(self.alarms.raised) > 0
        accounts = self.mvcc.accounts
        # Equivalent to None. With a literal None, the compiler would treat the attribute as constant.
        self._caller = decode_caller(b"")
        for at, kind in enumerate(batch.kinds):
            if not at % YIELD_EVERY:
                give_way()
            payload = payloads[at]
            if guarded:
                refused = self.following.refusal(kind) or self.alarms.refusal(kind, payload)
                if refused is not None:
                    self._forget_deletion(kind)
                    if want_results:
                        results.append(refused)
                    continue
            if kind == commands.PUT:
                end = simple_put(payload)
                if end and (not accounts.enabled or may_put(accounts, self._caller, payload[2:end])):
                    encoded = put_alone(payload[2:end], payload[:end], payload[end + 1 :])
                    if want_results:
                        results.append(heads[len(encoded)] + encoded + suffix)
                    continue
            request = decoded[at] if decoded is not None else None
            swap = read_swap(payload) if kind == commands.TXN and request is None and not accounts.enabled else None
            result: Result
            try:
                if swap is not None:
                    self.txns_total += 1
                    result = apply_swap(swap, self.mvcc, self._header, want_results)
                else:
                    result = self._apply_any(kind, payload, request, want_results)
            except EtcdError as error:
                result = error
                self._forget_deletion(kind)
            except DecodeError:
                result = MALFORMED_REQUEST
            guarded = self.follows or len(self.alarms.raised) > 0
            accounts = self.mvcc.accounts
            if want_results:
                results.append(result)
        return results

    def _forget_deletion(self, kind: int) -> None:
        """Discards the prepared deletion if the rejected command is a DeleteRange, so that a later one cannot use
        it."""
        if kind == commands.DELETE_RANGE:
            self._deletion = None

    def _apply_any(self, kind: int, payload: bytes, request: Message | None, want: bool) -> Result:
        """Checks the caller's permissions and applies one command of any kind.

        Raises `EtcdError` as the response for the client, or `DecodeError` if the payload is malformed.
        """
        mvcc = self.mvcc
        if kind == commands.CALLER:
            self._caller = decode_caller(payload)
            return b""
        if kind == commands.TIME:
            if len(payload) == commands.MOMENT.size:
                self.newest_time = max(self.newest_time, int.from_bytes(payload, "big"))
            return b""
        if request is None and kind in _REQUEST_TYPES:
            request = _REQUEST_TYPES[kind](payload)
        if mvcc.accounts.enabled:
            permit_command(kind, request, payload, self._caller, mvcc.accounts, mvcc.leases)
        if kind in commands.LEASE_KINDS:
            return apply_lease(kind, payload, self.applied_term, mvcc, self._header)
        if kind in commands.ACCOUNT_KINDS:
            return apply_account(kind, payload, mvcc.accounts, mvcc.chunk) or self._header.field(mvcc.revision)
        if kind in commands.ALARM_KINDS:
            return self._header.field(mvcc.revision) + self.alarms.apply(kind, payload, mvcc.chunk)
        if kind == commands.FOLLOW:
            return self._apply_follow(payload)
        assert request is not None
        return self._apply_one(kind, request, want)

    def _apply_one(self, kind: int, request: Message, want: bool) -> Result:
        if isinstance(request, rpc_pb2.PutRequest):
            return self._apply_put(request, want)
        if isinstance(request, rpc_pb2.TxnRequest):
            return self._apply_txn(request, want)
        if isinstance(request, rpc_pb2.DeleteRangeRequest):
            return self._apply_delete(request, want)
        if isinstance(request, rpc_pb2.CompactionRequest):
            return self._apply_compact(request, want)
        if isinstance(request, rpc_pb2.Member):
            return self._apply_member(request)
        raise CommandError(f"a {type(request).__name__} was handed in for a command of kind {kind}")

    def _apply_put(self, request: rpc_pb2.PutRequest, want: bool) -> bytes:
        mvcc = self.mvcc
        if request.lease and request.lease not in mvcc.leases.ttls:
            raise LEASE_NOT_FOUND.fresh()
        if (request.ignore_value or request.ignore_lease) and self._view.numbers(request.key) is None:
            raise KEY_NOT_FOUND.fresh()
        prev = mvcc.newest(request.key) if want and request.prev_kv else None
        mvcc.begin()
        put_in_revision(mvcc, request)
        header = self._header.field(mvcc.end())
        return header if prev is None else header + encode_field(b"\x12", prev)

    def _apply_delete(self, request: rpc_pb2.DeleteRangeRequest, want: bool) -> bytes:
        mvcc = self.mvcc
        mvcc.begin()
        want_prev = want and request.prev_kv
        # The prepared deletion belongs to the entry's first DeleteRange. Always clear it, or it might fit a later one
        # and delete the wrong keys.
        prepared, self._deletion = self._deletion, None
        if prepared is not None and prepared.fits(want_prev):
            mvcc.delete_ranges_total += 1
            prepared.show()
            deleted, prev = len(prepared.keys), prepared.prev
        else:
            deleted, prev = delete_in_revision(mvcc, request, want_prev)
        return delete_response(self._header.field(mvcc.end()), deleted, prev)

    def _apply_txn(self, request: rpc_pb2.TxnRequest, want: bool) -> bytes:
        mvcc, view = self.mvcc, self._view
        self.txns_total += 1
        path = Path(request, view)
        check_puts(path, view, mvcc.leases.ttls)
        check_ranges(path, mvcc.revision, mvcc.compact_revision)
        mvcc.begin()
        responses = apply_path(path, mvcc, view, want)
        revision = mvcc.end()
        return txn_response(self._header.field(revision), path.succeeded, responses) if want else b""

    def _apply_compact(self, request: rpc_pb2.CompactionRequest, want: bool) -> Result:
        mvcc = self.mvcc
        if request.revision <= mvcc.compact_revision:
            raise COMPACTED.fresh()
        if request.revision > mvcc.revision:
            raise FUTURE_REVISION.fresh()
        self._compact(request.revision)
        response = self._header.field(mvcc.revision)
        if not (request.physical and want):
            return response
        waiting = PendingCompaction(request.revision, response)
        self._waiting_compactions.append(waiting)
        return waiting

    def _compact(self, revision: int) -> None:
        """Sets the compact revision. `background` then removes the older history incrementally."""
        mvcc = self.mvcc
        mvcc.compact_revision = revision
        mvcc.chunk.revision, mvcc.chunk.compact_revision = mvcc.revision, mvcc.compact_revision
        self._sweep_again, self._purge_done_at = True, None
        self._next_sweep()

    def _next_sweep(self) -> None:
        """Starts a pending compaction sweep once all records found by the previous one are queued for deletion.

        Without that wait, frequent compactions would keep the store sweeping forever, and nothing would be deleted.
        """
        if self._sweep_again and not self._sweep and not self._purge.waiting:
            # Swap the two lists instead of allocating one, because the garbage collector would traverse a new list.
            index = self.mvcc.index
            self._sweep, index.versioned, self._sweep_again = index.versioned, self._sweep, False

    def _apply_follow(self, payload: bytes) -> bytes:
        mvcc = self.mvcc
        answer, compact, gone = self.following.apply(payload, mvcc)
        self.follows = self.following.active
        if compact:
            self._compact(compact)
        if gone:
            # These keys get no tombstone, so purge all pending records too. A leftover older record would resurrect its
            # key at the next start.
            mvcc.chunk.deletes = [*mvcc.chunk.deletes, *self._purge.take(self._purge.waiting), *gone]
            self._next_sweep()
            mvcc.chunk.held = self.follows
            self._held = mvcc.chunk if self.follows else None
        return answer

    def _apply_member(self, request: rpc_pb2.Member) -> bytes:
        attributes = request.SerializeToString(deterministic=True)
        self.members[request.ID] = attributes
        chunk = self.mvcc.chunk
        if chunk.members is None:
            chunk.members = {}
        chunk.members[request.ID] = attributes
        return b""

    # Prefetching.

    @property
    def may_be_cold(self) -> bool:
        """Whether the newest record of a key may be only on disk, which is possible once the cache has evicted.

        History that a transaction's range reads may be on disk earlier. Such a range is then read synchronously.
        """
        return self.mvcc.cache.evicted

    def needs_of(self, batch: commands.Batch, want_results: bool) -> prefetch.Needs | None:
        """Returns the keys and ranges that applying the batch may read, or None if there are none."""
        return prefetch.needs_of(batch, want_results, self.mvcc)

    def cold_records(self, needs: prefetch.Needs, have: dict[bytes, bytes]) -> list[bytes]:
        """Returns the ids of the records to prefetch for `needs`, except those in `have`.

        Records in the commit queue are added to `have` instead. Together they are limited to
        `ahead.AHEAD_ENTRY_RECORDS`.
        """
        return prefetch.cold_records(needs, self.mvcc, self._view, have)

    def read_records(self, ids: Sequence[bytes]) -> dict[bytes, bytes]:
        """Prefetches records on a worker, stopping after the one that reaches `ahead.AHEAD_ENTRY_BYTES`."""
        return prefetch.read_records(self.mvcc, ids)

    # Background compaction.

    def background(self, keys: int = SWEEP_KEYS) -> bool:
        """Runs one step of compaction. Returns whether another step can run immediately.

        A step removes the unreachable records of up to `keys` keys from the index. Once all keys are swept, a step
        instead queues some of those records for deletion from disk (`purge`).
        """
        mvcc, sweep = self.mvcc, self._sweep
        if self._held is not None and self._pins.lowest() is None:
            self._held.held, self._held = False, None
        if not sweep and not self._purge.waiting:
            if self._waiting_compactions and self._purge_done_at is None:
                self._purge_done_at = self._chunks_added
            return False
        compact = mvcc.compact_revision
        lowest = self._pins.lowest()
        if (lowest is not None and lowest < compact) or self._deletion is not None:
            return False
        if sweep:
            before = self._purge.waiting
            with mvcc.lock:
                for _ in range(min(keys, len(sweep))):
                    self._purge.add(mvcc.index.compact(sweep.pop(), compact))
                    if self._purge.waiting - before >= SWEEP_RECORDS:
                        break
            self.compacted_keys_total += self._purge.waiting - before
        elif self.backend.queued_deletes < MAX_QUEUED_DELETES + DELETES_PER_RECORD * self.backend.queued_records:
            chunk = Chunk(self.applied_index, self.applied_term, mvcc.revision + 1)
            chunk.deletes = self._purge.take(SWEEP_RECORDS)
            with mvcc.lock:
                self._add_chunk(chunk)
        else:
            return False
        self._next_sweep()
        if self._sweep or self._purge.waiting:
            return True
        self._purge_done_at = self._chunks_added
        return False

    @property
    def compacting(self) -> bool:
        """Whether `background` has work (it may have to wait for reads in progress)."""
        return bool(self._sweep) or bool(self._purge.waiting) or self._held is not None

    def finished_compactions(self) -> list[PendingCompaction]:
        """Returns the physical compactions whose purge is committed. Each is returned only once."""
        if not self._waiting_compactions or self._sweep or self._purge.waiting:
            return []
        if self._purge_done_at is None:
            self._purge_done_at = self._chunks_added
        if self.backend.chunks_committed < self._purge_done_at:
            return []
        done, self._waiting_compactions = self._waiting_compactions, []
        return done

    # Reading.

    def start_range(self, request: rpc_pb2.RangeRequest) -> bytes | ColdRead:
        """Starts a range read of the applied state. Returns the encoded response, or a `ColdRead` for a worker.

        Raises `EtcdError` as the response for the client.
        """
        found = self.start_one_of_many(request)
        return self._start_any_range(request) if isinstance(found, Entry) else found

    def start_one_of_many(self, request: rpc_pb2.RangeRequest) -> bytes | ColdRead | Entry:
        """Starts a range read like `start_range`, but returns the index `Entry` for a read of one uncached key.

        Pass such entries to `start_keys` before anything else is applied.
        """
        mvcc = self.mvcc
        self.ranges_total += 1
        if not request.range_end and request.revision <= 0 and not (request.keys_only or request.count_only):
            # Fast path for nearly every read: one key at the current revision.
            entry = mvcc.index.entries.get(request.key)
            if entry is not None and entry.version and not has_filters(request):
                record = entry.record
                return entry if record is None else one_record_response(self._header.field(mvcc.revision), record)
        return self._start_any_range(request)

    def start_keys(self, entries: list[Entry]) -> ColdKeys:
        """Returns a worker job that reads these keys at the current revision."""
        return ColdKeys(self.mvcc, self.header(), [entry.rid for entry in entries], self.pin(self.revision))

    def _start_any_range(self, request: rpc_pb2.RangeRequest) -> bytes | ColdRead:
        mvcc = self.mvcc
        current = mvcc.revision
        revision = resolve_revision(request.revision, current, mvcc.compact_revision)
        header = self._header.field(current)
        key = request.key
        end = interval_end(request.range_end, key)
        total = None
        with mvcc.lock:
            index = mvcc.index
            if revision == current and end != key + b"\0":
                total = index.live.count(key, end)
                if request.count_only:
                    return count_response(header, total)
            limit = scan_limit(request)
            if end == key + b"\0" or (total is not None and min(total, limit or total) <= INLINE_KEYS):
                pairs, total = rows_at(mvcc, key, end, revision, limit)
                if request.count_only:
                    return count_response(header, total)
                records = []
                size = 0
                for k, rid in pairs:
                    record = mvcc.hot(k, rid)
                    if record is None or size > INLINE_BYTES:
                        break
                    size += len(record)
                    records.append(record)
                else:
                    if limit and len(pairs) < total:
                        mvcc.totals.leave(pairs[-1][0] + b"\0", end, revision, total - len(pairs))
                    return range_response(request, header, records, total)
        view = PinnedView(mvcc, current)
        if total is not None:
            view.remember_total(key, end, total)
        compacted = mvcc.compact_revision
        return ColdRead(self._pins, revision, lambda: range_body(request, header, view, compacted))

    def open_range(self, request: rpc_pb2.RangeRequest, answer: bool = False) -> RangeCursor:
        """Returns a cursor that reads a range of the applied state in pieces. Raises `EtcdError` for a bad revision.

        The pieces are stream messages, or with `answer` the parts of one RangeResponse.
        """
        mvcc = self.mvcc
        self.ranges_total += 1
        current = mvcc.revision
        revision = resolve_revision(request.revision, current, mvcc.compact_revision)
        end = interval_end(request.range_end, request.key)
        total = None
        if revision == current:
            with mvcc.lock:
                total = mvcc.index.live.count(request.key, end)
        else:
            total = mvcc.totals.left(request.key, end, revision)
        return RangeCursor(request, revision, self._header.field(current), total, answer)

    def start_piece(self, cursor: RangeCursor, piece_bytes: int) -> ColdRead:
        """Returns a worker job that reads the cursor's next piece of about `piece_bytes`.

        Raises `EtcdError` if the cursor's revision has been compacted.
        """
        mvcc = self.mvcc
        revision = resolve_revision(cursor.revision, mvcc.revision, mvcc.compact_revision)
        return ColdRead(self._pins, revision, lambda: cursor.read(mvcc, piece_bytes))

    def start_txn(self, request: rpc_pb2.TxnRequest) -> ColdRead:
        """Returns a job that runs a read-only transaction (`validate.is_read_only`) on the applied state.

        The job can run on a worker or immediately.
        """
        if not is_read_only(request):
            raise ValueError("a transaction that writes must go through the log")
        mvcc = self.mvcc
        self.txns_total += 1
        current, compacted = mvcc.revision, mvcc.compact_revision
        header = self._header.field(current)
        asked = [op.request_range.revision for branch in (request.success, request.failure) for op in branch]
        lowest = min((revision for revision in asked if compacted <= revision and revision > 0), default=current)
        view = PinnedView(mvcc, current)
        return ColdRead(self._pins, min(lowest, current), lambda: read_only_txn(request, header, view, compacted))

    def start_hash(self, revision: int = 0, rest: Callable[[float], object] = no_rest) -> ColdRead:
        """Returns a worker job that computes HashKV at `revision` (0 means the current revision).

        The job calls `rest` after each slice with its duration. Raises `EtcdError` for a future or compacted revision.
        """
        mvcc = self.mvcc
        current, compacted = mvcc.revision, mvcc.compact_revision
        revision = resolve_revision(revision, current, compacted)
        header = self._header.field(current)
        pinned = max(compacted, 0)
        return ColdRead(self._pins, pinned, lambda: hash_records(mvcc, header, revision, compacted, rest))

    def pin(self, revision: int) -> Callable[[], None]:
        """Protects the records of `revision` from compaction until the returned function is called."""
        pins = self._pins
        pins.add(revision)
        pending = [revision]

        def release() -> None:
            if pending:
                pins.release(pending.pop())

        return release

    def metrics(self) -> dict[str, Any]:
        """Returns counters and gauges for an exporter. Names end in their unit, and counters in `_total`."""
        backend, mvcc = self.backend, self.mvcc
        return {
            "puts_total": mvcc.puts_total,
            "deletes_total": mvcc.deletes_total,
            "txns_total": self.txns_total,
            "ranges_total": self.ranges_total,
            "keys": self.keys_total,
            "leases": len(mvcc.leases),
            "revision": mvcc.revision,
            "compact_revision": mvcc.compact_revision,
            "compacted_records_total": self.compacted_keys_total,
            "cache_bytes": mvcc.cache.used_bytes,
            "cache_misses_total": mvcc.cache_misses_total,
            "buffered_bytes": backend.buffered_bytes,
            "commits_total": backend.commits_total,
            "db_size_bytes": backend.size_bytes,
            "db_size_in_use_bytes": backend.size_in_use_bytes,
            "quota_bytes": backend.quota_bytes,
            "open_reads": len(self._pins),
        }
