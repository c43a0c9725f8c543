"""The replicated state machine, which applies log entries in order and queues their changes for the backend.

The effects of an entry (results, errors, record bytes) must be determined by the log alone. They must never depend on
timing, caches or which member has a waiting client, because every member applies the entry, and applies it again after
a crash.

An entry whose cost grows with the data *pauses* between slices of its work (`budget`), so that the event loop keeps
handling heartbeats, votes, keep-alives and serializable reads. Members pause at different points, which changes no
result. During a pause:

- No other entry is applied, compaction waits, and `applied_index` is still the index of the previous entry.
- The commands that have finished are visible, and their events have been returned.
- A revision that is still open is invisible, because readers treat the last closed revision as a past one.
- The backend commits nothing of the entry, because its chunks are marked as continued (D13).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final, final

from google.protobuf.message import DecodeError
from mypy_extensions import mypyc_attr

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.apply.alarms import Alarms
from raftkv_node.store.apply.compare_and_put import (
    CompareAndPut,
    apply_compare_and_put,
    is_permitted,
    match_compare_and_put,
)
from raftkv_node.store.apply.copy_limit import CopyLimit
from raftkv_node.store.apply.deferred import MAX_INLINE_BYTES, Part, prefixed
from raftkv_node.store.apply.replica_cluster import ReplicaState
from raftkv_node.store.apply.txn import (
    apply_path,
    check_puts,
    check_revisions,
    choose_path,
    delete_key,
    delete_range,
    exists,
    previous_field,
    put_in_revision,
)
from raftkv_node.store.apply.txn_quotas import check_quotas
from raftkv_node.store.auth.apply import apply_auth
from raftkv_node.store.auth.checks import (
    Caller,
    authorize_command,
    authorize_delete,
    authorize_put,
    authorize_txn_in_steps,
    decode_caller,
    may_put,
    permissions_of_caller,
)
from raftkv_node.store.backend.chunk import ENTRY_OVERHEAD_BYTES, Chunk
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.budget import BYTES_PER_KEY, Budget
from raftkv_node.store.encoding import HeaderEncoder, main_of, simple_put
from raftkv_node.store.errors import (
    COMPACTED,
    FUTURE_REVISION,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    MALFORMED_REQUEST,
    CommandError,
    EtcdError,
    StoreDamaged,
    StoreError,
)
from raftkv_node.store.lease.apply import apply_lease
from raftkv_node.store.mvcc.compaction import Compactor, PendingCompaction
from raftkv_node.store.mvcc.cursor import View
from raftkv_node.store.mvcc.pins import Pins
from raftkv_node.store.mvcc.quotas import COUNTED_KEYS
from raftkv_node.store.mvcc.state import Mvcc, RevisionEvents, SkippedRevision
from raftkv_node.store.operations import Delete, Put, Txn, Write, parse_delete, parse_put, parse_txn
from raftkv_node.store.yielding import YIELD_EVERY, yield_gil

MAX_PAUSED_CHUNK_RECORDS: Final = 16_384
"""A paused entry starts a new chunk at this size. Growing or freeing a much larger table would block the event loop."""

Result = Part | EtcdError | PendingCompaction
Steps = Iterator[Result | None]
"""A command in progress. It yields None for each pause, and then its result."""


@final
@mypyc_attr(acyclic=True)
class ApplyResult:
    """The result of applying a command batch, or of applying it up to a pause."""

    __slots__ = ("events", "results", "revision", "skipped")

    def __init__(
        self,
        revision: int,
        results: list[Result] | None,
        events: list[RevisionEvents],
        skipped: SkippedRevision | None = None,
    ) -> None:
        self.revision: Final = revision
        """The store's revision after the batch."""
        self.results: Final = results
        """One result per request in the batch, or None if results were not requested or the entry has paused."""
        self.events: Final = events
        """The watch events by revision. Empty while there are no watchers (`Store.watching`)."""
        self.skipped: Final = skipped
        """A revision before those in `events`, whose events watchers must read from the history."""


@final
class _PausedEntry:
    """The progress of an entry that has paused."""

    __slots__ = ("batch", "collected", "decoded", "next_command", "results", "was_split")

    def __init__(
        self, batch: commands.Batch, decoded: Sequence[Write | None] | None, results: list[Result] | None
    ) -> None:
        self.batch: Final = batch
        self.decoded: Final = decoded
        self.results: Final = results
        self.next_command = 0
        """The position in the batch of the first command that has not started."""
        self.collected = (False, False)
        """The values of `Mvcc.collect_events` and `Mvcc.collect_prev` at the start of the pause."""
        self.was_split = False
        """Whether a chunk of the entry has been queued."""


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
        self.txn_operations = 0
        """The top-level comparisons and operations of the transactions that the last `apply` or `resume` evaluated."""
        self._cluster_id = 0
        self._member_id = 0
        self._header = HeaderEncoder(0, 0, 0)
        self._view = View(self.mvcc)
        self._caller: Caller | None = None
        """The caller of the requests that are currently being applied."""
        self._copy_limit = CopyLimit()
        self._pins = Pins()
        self._compactor = Compactor(self.mvcc, self._pins)
        self.budget: Final = Budget()
        self._paused: _PausedEntry | None = None
        self._steps: Steps | None = None
        """The command within which the entry has paused, if any."""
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

    @property
    def paused(self) -> bool:
        """Whether an entry is partly applied. Only `resume` may then change the store."""
        return self._paused is not None

    def apply(
        self,
        index: int,
        term: int,
        batch: commands.Batch,
        decoded: Sequence[Write | None] | None = None,
        want_results: bool = True,
        fetched: dict[bytes, bytes] | None = None,
        must_pause: Callable[[], bool] | None = None,
        defer_reads: bool = False,
    ) -> ApplyResult:
        """Applies the requests of one log entry.

        `index` must directly follow the last applied index. `decoded[i]`, if not None, is the parsed `payloads[i]`.
        `fetched` holds prefetched records by id.

        If `must_pause` is given, it is called after each slice of work, and the entry pauses when it returns True (see
        `paused`). Results may then also be deferred (see `Store.start_deferred`). `defer_reads` defers even small ones.

        Raises `UnknownCommand` before any change if this release does not know a command, and the member must then
        stop. Raises `StoreError` if the store has failed.
        """
        commands.check_known(batch.kinds)
        mvcc, budget = self.mvcc, self.budget
        results: list[Result] | None = [] if want_results else None
        with mvcc.lock:
            chunk = self._open_chunk(index, term)
            for payload in batch.payloads:
                chunk.entry_bytes += len(payload)
            if fetched:
                mvcc.fetched = fetched
            budget.must_pause, budget.spent_keys = must_pause, 0
            self.txn_operations = 0
            budget.response_bytes = MAX_INLINE_BYTES if defer_reads else 0
            # Equivalent to None. With a literal None, the compiler would treat the attribute as constant.
            self._caller = decode_caller(b"")
            try:
                next_command = self._apply_batch(batch, decoded, results, 0)
                if self._steps is None and next_command == len(batch.kinds):
                    self._finish_entry()
                else:
                    self._pause(_PausedEntry(batch, decoded, results), next_command)
            except BaseException as error:
                # The batch may be partly applied in memory and will never be committed, so the store must stop.
                self._apply_error = error
                raise
        return self._take_result(results)

    def resume(self) -> ApplyResult:
        """Continues the paused entry until it is applied or pauses again. Raises `StoreError` like `apply`."""
        mvcc, entry = self.mvcc, self._paused
        assert entry is not None
        self._check_usable()
        self.txn_operations = 0
        with mvcc.lock:
            try:
                mvcc.resume(entry.collected[0], entry.collected[1])
                next_command = entry.next_command
                if self._resume_command(entry.results):
                    next_command = self._apply_batch(entry.batch, entry.decoded, entry.results, next_command)
                if self._steps is None and next_command == len(entry.batch.kinds):
                    if entry.was_split:  # The last revision may have been closed after its last record was queued.
                        mvcc.chunk.revision, mvcc.chunk.compact_revision = mvcc.revision, mvcc.compact_revision
                    self._finish_entry()
                else:
                    self._pause(entry, next_command)
            except BaseException as error:
                self._apply_error = error
                raise
        return self._take_result(entry.results)

    def _finish_entry(self) -> None:
        mvcc = self.mvcc
        mvcc.finish_batch()
        self._close_chunk()
        self._paused = None
        if mvcc.fetched:
            mvcc.fetched = {}

    def _pause(self, entry: _PausedEntry, next_command: int) -> None:
        """Saves the entry's progress. Queues its chunk if it is large, or if readers may need its records."""
        mvcc = self.mvcc
        self._paused = entry
        entry.next_command, entry.collected = next_command, (mvcc.collect_events, mvcc.collect_prev)
        mvcc.finish_batch()
        chunk = mvcc.chunk
        if chunk.records and (chunk.first <= mvcc.revision or len(chunk.records) >= MAX_PAUSED_CHUNK_RECORDS):
            entry.was_split = chunk.continued = True
            # A replica cluster writes the records of a step before it indexes them, so they may be of later revisions.
            first = max(mvcc.revision + 1, main_of(next(reversed(chunk.records))))
            self._queue_chunk()
            mvcc.chunk = Chunk(chunk.index, chunk.term, first)

    def _take_result(self, results: list[Result] | None) -> ApplyResult:
        mvcc = self.mvcc
        if mvcc.prev_bytes:
            mvcc.limit_events()
        events, skipped = mvcc.events, mvcc.skipped
        if events:
            mvcc.events = []
        mvcc.skipped = None
        return ApplyResult(mvcc.revision, results if self._paused is None else None, events, skipped)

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
            self._skip_to(revision)
            self._close_chunk()

    def _skip_to(self, revision: int) -> None:
        self.mvcc.revision = revision
        self._compactor.compact(revision)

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

    def _check_usable(self) -> None:
        if self.failed is not None:
            raise StoreError(f"the store has failed: {self.failed}") from self.failed

    def _open_chunk(self, index: int, term: int) -> Chunk:
        self._check_usable()
        if self._paused is not None:
            raise StoreError(f"internal error: log entry {index} was started while another entry was paused")
        if index != self.applied_index + 1 or term < self.applied_term:
            raise StoreError(
                f"log entry {index} of term {term} does not follow the last applied entry {self.applied_index} "
                f"of term {self.applied_term}"
            )
        mvcc = self.mvcc
        if not mvcc.no_chunk.is_empty:
            raise StoreError("internal error: the store was modified while no log entry was being applied")
        if term > self._header.term:
            self.set_term(term)
        chunk = Chunk(index, term, mvcc.revision + 1)
        chunk.entry_bytes = ENTRY_OVERHEAD_BYTES
        mvcc.chunk = chunk
        return chunk

    def _close_chunk(self) -> None:
        """Queues the entry's last chunk, and marks the entry as applied."""
        chunk = self.mvcc.chunk
        self.applied_index, self.applied_term = chunk.index, chunk.term
        self._queue_chunk()

    def _queue_chunk(self) -> None:
        mvcc = self.mvcc
        chunk = mvcc.chunk
        if chunk.record_bytes:
            chunk.revision, chunk.compact_revision = mvcc.revision, mvcc.compact_revision
        self.backend.queue.add(chunk)
        self._compactor.chunks_added += 1
        # From now on, reads find the chunk's records in the commit queue.
        mvcc.chunk = mvcc.no_chunk

    # Commands.

    def _apply_batch(
        self, batch: commands.Batch, decoded: Sequence[Write | None] | None, results: list[Result] | None, start: int
    ) -> int:
        """Applies the commands from position `start` on, until the batch ends or pauses, and appends their results.

        Returns the position of the first command that has not started.
        """
        want_results = results is not None
        header = self._header
        heads, suffix = header.field_heads, header.field_suffix
        kinds, payloads = batch.kinds, batch.payloads
        guarded = self.follows or len(self.alarms.raised) > 0
        accounts = self.mvcc.accounts
        for i in range(start, len(kinds)):
            if not i % YIELD_EVERY:
                yield_gil()
            kind, payload = kinds[i], payloads[i]
            if guarded:
                rejection_error = self.following.rejection(kind) or self.alarms.rejection(kind, payload)
                if rejection_error is not None:
                    if results is not None:
                        results.append(rejection_error)
                    continue
            if kind == commands.PUT:
                end = simple_put(payload)
                if end and (not accounts.enabled or may_put(accounts, self._caller, payload[2:end])):
                    try:
                        encoded = self.mvcc.put_as_revision(payload[2:end], payload[:end], payload[end + 1 :])
                    except EtcdError as exceeded:
                        if results is not None:
                            results.append(exceeded.fresh())
                        continue
                    if results is not None:
                        results.append(heads[len(encoded)] + encoded + suffix)
                    continue
            request = decoded[i] if decoded is not None else None
            cas = self._match_compare_and_put(payload) if kind == commands.TXN and request is None else None
            result: Result | None
            try:
                if cas is not None:
                    self.txns_total += 1
                    result = apply_compare_and_put(cas, self.mvcc, self._header, want_results)
                else:
                    result = self._apply_command(kind, payload, request, want_results)
            except EtcdError as error:
                result = error
            except DecodeError:
                result = MALFORMED_REQUEST
            except StoreDamaged:
                if cas is None:
                    raise
                self.txns_total -= 1  # Its comparison has failed, and the general path defers its read (D19).
                result = self._apply_command(kind, payload, request, want_results)
            if result is None:
                return i + 1
            guarded = self.follows or len(self.alarms.raised) > 0
            accounts = self.mvcc.accounts
            if results is not None:
                results.append(result)
            # The size of the entry already limits the work of its compare-and-puts, except for large responses.
            cost = len(result) // BYTES_PER_KEY if isinstance(result, bytes) else 0
            if cas is None:
                cost += self.budget.slice_keys if kind in commands.AUTH_KINDS else 1  # A role may have many users.
            else:
                self.budget.response_bytes += cost * BYTES_PER_KEY
                if cas.lease and accounts.enabled:
                    cost += self.mvcc.leases.max_checked_keys(cas.lease)
            if cost and self.budget.spend(cost):
                return i + 1
        return len(kinds)

    def _match_compare_and_put(self, payload: bytes) -> CompareAndPut | None:
        """Returns the transaction if it may take the fast path, which can neither defer a read nor report a denial."""
        cas = match_compare_and_put(payload)
        if cas is None or self.budget.response_bytes >= MAX_INLINE_BYTES:
            return None
        return cas if not self.mvcc.accounts.enabled or is_permitted(cas, self._caller, self.mvcc) else None

    def _run(self, steps: Steps) -> Result | None:
        """Runs a command until it ends or pauses. Returns its result, or None if it has paused."""
        result = next(steps)
        if result is None:
            self._steps = steps
        return result

    def _resume_command(self, results: list[Result] | None) -> bool:
        """Continues the paused command, if there is one, and appends its result. Returns False if it pauses again."""
        steps, self._steps = self._steps, None
        if steps is None:
            return True
        result: Result | None
        try:
            result = self._run(steps)
        except EtcdError as error:
            result = error
        if result is not None and results is not None:
            results.append(result)
        return result is not None

    def _apply_command(self, kind: int, payload: bytes, request: Write | None, want_response: bool) -> Result | None:
        """Checks the caller's permissions and applies one command of any kind. Returns None if it has paused.

        Raises `EtcdError` as the response for the client, or `DecodeError` if the payload is malformed.
        """
        if kind == commands.TXN:
            txn = request if isinstance(request, Txn) else Txn(parse_txn(payload))
            return self._run(self._apply_txn(txn, want_response))
        if kind == commands.PUT:
            return self._apply_put(request if isinstance(request, Put) else Put(parse_put(payload)), want_response)
        if kind == commands.DELETE_RANGE:
            delete = request if isinstance(request, Delete) else Delete(parse_delete(payload))
            return self._apply_delete(delete, want_response)
        if kind == commands.COMPACT:
            return self._apply_compact(payload, want_response)
        if kind == commands.CALLER:
            self._caller = decode_caller(payload)
            return b""
        if kind == commands.TIME:
            if len(payload) == commands.TIMESTAMP.size:
                self.newest_time = max(self.newest_time, int.from_bytes(payload, "big"))
            return b""
        if kind == commands.COPY_LIMIT:
            self._copy_limit.set(self.mvcc.chunk.index, payload)
            return b""
        if kind == commands.RAISE_REVISION:
            min_revision, raised = commands.RAISE_REVISION_PAYLOAD.unpack(payload)
            if self.mvcc.revision < min_revision:
                self._skip_to(raised)
            return b""
        self._authorize(kind, payload)
        return self._apply_to_tables(kind, payload)

    def _authorize(self, kind: int, payload: bytes) -> None:
        if self.mvcc.accounts.enabled:
            authorize_command(kind, payload, self._caller, self.mvcc.accounts, self.mvcc.leases)

    def _apply_to_tables(self, kind: int, payload: bytes) -> Result | None:
        """Applies an authorized command for leases, users, alarms, quotas, members or a replica cluster."""
        mvcc = self.mvcc
        if kind in commands.LEASE_KINDS:
            return self._run(apply_lease(kind, payload, mvcc.chunk.term, mvcc, self._header, self.budget))
        if kind in commands.AUTH_KINDS:
            return apply_auth(kind, payload, mvcc.accounts, mvcc.chunk) or self._header.field(mvcc.revision)
        if kind in commands.ALARM_KINDS:
            return self._header.field(mvcc.revision) + self.alarms.apply(kind, payload, mvcc.chunk)
        if kind == commands.FOLLOW:
            return self._run(self._apply_follow(payload))
        if kind == commands.QUOTA_SET:
            return self._run(self._apply_quota_set(payload))
        if kind == commands.QUOTA_DELETE:
            return mvcc.quotas.delete(payload, mvcc.chunk)
        if kind == commands.MEMBER_ATTRIBUTES:
            return self._apply_member(rpc_pb2.Member.FromString(payload))
        raise CommandError(f"internal error: command kind {kind} has no handler")

    def _apply_put(self, request: Put, want_response: bool) -> Part:
        mvcc = self.mvcc
        if mvcc.accounts.enabled:
            authorize_put(permissions_of_caller(commands.PUT, self._caller, mvcc.accounts), mvcc.leases, request)
        if request.lease and request.lease not in mvcc.leases.ttls:
            raise LEASE_NOT_FOUND.fresh()
        if (request.ignore_value or request.ignore_lease) and not exists(request.key, mvcc):
            raise KEY_NOT_FOUND.fresh()
        if request.ignore_value:
            self._copy_limit.spend(mvcc.chunk.index, mvcc.index.value_bytes(request.key))
        elif mvcc.quotas.active:
            mvcc.quotas.check_put(request.key, len(request.value))
        mvcc.begin()
        prev = previous_field(request, mvcc, self.budget) if want_response and request.prev_kv else b""
        put_in_revision(mvcc, request, self.budget)
        return self._end_revision(prev, want_response)

    def _end_revision(self, fields: Part, want_response: bool) -> Part:
        """Closes the open revision, and returns the response that has `fields` after its header."""
        revision = self.mvcc.end()
        return prefixed(self._header.field(revision), fields) if want_response else b""

    def _apply_delete(self, request: Delete, want_response: bool) -> Result | None:
        mvcc = self.mvcc
        if mvcc.accounts.enabled:
            authorize_delete(permissions_of_caller(commands.DELETE_RANGE, self._caller, mvcc.accounts), request)
        mvcc.begin()
        if request.range_end:
            return self._run(self._apply_delete_range(request, want_response))
        deleted = delete_key(mvcc, request, want_response and request.prev_kv, self.budget)
        return self._end_revision(deleted, want_response)

    def _apply_delete_range(self, request: Delete, want_response: bool) -> Steps:
        deleted = yield from delete_range(self.mvcc, request, want_response and request.prev_kv, self.budget)
        yield self._end_revision(deleted, want_response)

    def _apply_txn(self, txn: Txn, want_response: bool) -> Steps:
        mvcc, budget = self.mvcc, self.budget
        if mvcc.accounts.enabled:
            # Authorization may pause too, because nested transactions can hold over 200,000 operations.
            permissions = permissions_of_caller(commands.TXN, self._caller, mvcc.accounts)
            for keys in authorize_txn_in_steps(permissions, mvcc.leases, txn):
                if budget.spend(keys):
                    yield None
        self.txns_total += 1
        yield from choose_path(txn, mvcc, budget)
        self.txn_operations += len(txn.comparisons()) + len(txn.chosen())
        revisions: dict[int, None] = {}
        copied_bytes = yield from check_puts(txn, mvcc, budget, revisions)
        check_revisions(revisions, mvcc.revision, mvcc.compact_revision)
        if mvcc.quotas.active:
            yield from check_quotas(txn, mvcc, budget)
        if copied_bytes:
            self._copy_limit.spend(mvcc.chunk.index, copied_bytes)
        mvcc.begin()
        responses = yield from apply_path(txn, mvcc, self._view, want_response, budget)
        yield self._end_revision(responses, want_response)

    def _apply_compact(self, payload: bytes, want_response: bool) -> Result:
        mvcc, request = self.mvcc, rpc_pb2.CompactionRequest.FromString(payload)
        self._authorize(commands.COMPACT, payload)
        if request.revision <= mvcc.compact_revision:
            raise COMPACTED.fresh()
        if request.revision > mvcc.revision:
            raise FUTURE_REVISION.fresh()
        self._compactor.compact(request.revision)
        response = self._header.field(mvcc.revision)
        if not (request.physical and want_response):
            return response
        return self._compactor.add_pending(request.revision, response)

    def _apply_follow(self, payload: bytes) -> Steps:
        mvcc = self.mvcc
        response, compact, removed = yield from self.following.apply(payload, mvcc, self.budget)
        self.follows = self.following.active
        if compact:
            self._compactor.compact(compact)
        if removed:
            self._compactor.delete_records(removed, self.follows)
        yield response

    def _apply_quota_set(self, payload: bytes) -> Steps:
        quotas = self.mvcc.quotas
        quota = quotas.begin_set(payload)
        while not quotas.count_slice(quota):
            if self.budget.spend(COUNTED_KEYS):
                yield None
        yield quotas.finish_set(quota, self.mvcc.chunk)

    def _apply_member(self, request: rpc_pb2.Member) -> bytes:
        attributes = request.SerializeToString(deterministic=True)
        self.members[request.ID] = attributes
        chunk = self.mvcc.chunk
        if chunk.members is None:
            chunk.members = {}
        chunk.members[request.ID] = attributes
        return b""
