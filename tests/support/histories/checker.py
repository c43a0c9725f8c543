"""Checks that a history is linearizable and that every watch met its guarantees.

In general this requires a search for an order of all operations that respects real time (an operation that returned
before another was invoked comes first) and in which a single key space gives exactly the recorded responses. Wing and
Gong's algorithm and its successors try such orders. Partitioning the history by key, the usual optimization, is not
valid here because a transaction spans keys.

However, every etcd response carries a revision, and each effective write creates exactly one. That fixes the order:
writes sort by revision, and each read follows the write whose revision is in its header. It only remains to find which
writes of unknown outcome created the revisions that no write's response accounts for. The search visits revisions in
ascending order. At a gap it tries the candidate writes, guided by what watches and reads reported for that revision,
and it backtracks on a later contradiction. In practice it almost never backtracks.

The order by revision respects real time if no pair of operations contradicts it. An operation that returned before
another was invoked must not have a higher revision, nor the same revision if the later one is the write that created
it. This check, together with comparing every response with the model at its revision, is exactly linearizability.

- A serializable read may see any past state, so real time gives it only an upper bound. Within a session, revisions
  never decrease. The state that it saw is committed, so linearizable operations invoked later must see it too.
- Compactions create no revision. Earlier responses determine what must be compacted at a given time, and earlier
  invocations determine what may be. A response outside these bounds is a contradiction.
- The expiry or revocation of a lease fills a gap like a write of unknown outcome, within the bounds from `leases.py`.

`check` raises `Contradiction`, which names the conflicting operations. It never does so for a valid history. If gaps
can be filled in too many ways, it raises `Undecided`, which is not a verdict. A watch on all keys prevents that.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import accumulate

from google.protobuf.message import Message
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store.errors import EtcdError

from tests.support.histories.leases import LEASE_REQUESTS, Lifetime, lifetimes
from tests.support.histories.records import History, Operation, Outcome, Watch
from tests.support.histories.timeline import Timeline
from tests.support.histories.watches import check_watches

COMPACTED = "mvcc: required revision has been compacted"
FUTURE = "mvcc: required revision is a future revision"
MAX_ATTEMPTS = 1_000_000
"""Maximum number of attempts to fill gaps before `Undecided` is raised."""


class Contradiction(AssertionError):
    """No order of the operations explains the responses. The message names the conflicting operations."""

    def __init__(self, rule: str, text: str, *operations: Operation) -> None:
        lines = [f"{rule}: {text}", *(f"  - {one.describe()}" for one in operations)]
        super().__init__("\n".join(lines))
        self.rule = rule
        self.operations = operations


class Undecided(Exception):
    """The gaps can be filled in too many ways. A verdict requires watches on more keys."""


@dataclass(frozen=True)
class Checked:
    """Counts of what was checked, for reports."""

    operations: int
    acknowledged_writes: int
    linearizable_reads: int
    serializable_reads: int
    unknown: int
    unknown_took_effect: int
    watch_events: int
    bookmarks: int
    """The number of progress notifications that watches received."""
    revision: int
    """The highest revision that any client observed."""
    timeline: Timeline = field(repr=False, compare=False)
    """The key space at every revision up to `revision`."""


def check(history: History, max_attempts: int = MAX_ATTEMPTS) -> Checked:
    """Checks operations and watches; raises `Contradiction` or `Undecided`."""
    return _Check(history, max_attempts).run()


def _bookmarks(watch: Watch) -> int:
    told = [response for _, response in watch.responses]
    return sum(1 for one in told if not (one.created or one.canceled or one.events))


def _revision(response: Message) -> int:
    return int(response.header.revision)  # type: ignore[attr-defined]


def _writes(operation: Operation) -> bool:
    """Returns whether a successful operation created a revision."""
    return _changed(operation.response)


def _changed(response: Message | None) -> bool:
    if isinstance(response, rpc_pb2.PutResponse):
        return True
    if isinstance(response, rpc_pb2.DeleteRangeResponse):
        return response.deleted > 0
    if isinstance(response, rpc_pb2.TxnResponse):
        return any(_changed(getattr(one, one.WhichOneof("response"))) for one in response.responses)
    return False


def _only_reads(request: Message) -> bool:
    if isinstance(request, rpc_pb2.TxnRequest):
        ops = [*request.success, *request.failure]
        return all(_only_reads(getattr(one, one.WhichOneof("request"))) for one in ops)
    return isinstance(request, rpc_pb2.RangeRequest)


def _serializable(request: Message) -> bool:
    """Returns whether a request may see a past state. A transaction may if it has only serializable reads."""
    if isinstance(request, rpc_pb2.TxnRequest):
        ops = [*request.success, *request.failure]
        return bool(ops) and all(_serializable(getattr(one, one.WhichOneof("request"))) for one in ops)
    return isinstance(request, rpc_pb2.RangeRequest) and request.serializable


def _metadata(kv: KeyValue) -> tuple[int, int, int]:
    return kv.version, kv.create_revision, kv.lease


class _Evidence:
    """What clients observed of each revision: puts, deleted keys, and ranges in which nothing else changed."""

    def __init__(self) -> None:
        self.puts: dict[int, dict[bytes, KeyValue]] = defaultdict(dict)
        self.deletes: dict[int, set[bytes]] = defaultdict(set)
        self.watched_changes: dict[int, set[tuple[bytes, bytes, tuple[bytes, ...]]]] = defaultdict(set)
        """By revision: (key, range end, changed keys) from each watch that reported all changes in that range."""
        self.before: dict[int, dict[bytes, KeyValue]] = defaultdict(dict)
        """By revision: the key-values that later watch events reported as previous values."""

    def gather(self, history: History) -> None:
        for operation in history.operations:
            if operation.response is not None:
                self._gather_response(operation.response)
        for watch in history.watches:
            for _, response in watch.responses:
                for event in response.events:
                    if event.HasField("prev_kv"):
                        self.before[event.prev_kv.mod_revision].setdefault(event.prev_kv.key, event.prev_kv)
                    if event.type == 0:
                        self.puts[event.kv.mod_revision][event.kv.key] = event.kv
                    else:
                        self.deletes[event.kv.mod_revision].add(event.kv.key)
            if not watch.request.filters and not watch.request.fragment:
                self._gather_whole(watch)

    def _gather_whole(self, watch: Watch) -> None:
        """Records the events of an unfiltered, unfragmented watch as the complete changes in its range."""
        for _, response in watch.responses:
            keys: dict[int, list[bytes]] = defaultdict(list)
            for event in response.events:
                keys[event.kv.mod_revision].append(event.kv.key)
            for revision, changed in keys.items():
                self.watched_changes[revision].add(
                    (watch.request.key or b"\0", watch.request.range_end, tuple(changed))
                )

    def _gather_response(self, response: Message) -> None:
        if isinstance(response, rpc_pb2.RangeResponse):
            kvs = list(response.kvs)
        elif isinstance(response, rpc_pb2.DeleteRangeResponse):
            kvs = list(response.prev_kvs)
        elif isinstance(response, rpc_pb2.PutResponse):
            kvs = [response.prev_kv] if response.HasField("prev_kv") else []
        elif isinstance(response, rpc_pb2.TxnResponse):
            for one in response.responses:
                self._gather_response(getattr(one, one.WhichOneof("response")))
            return
        else:
            return
        for kv in kvs:
            self.puts[kv.mod_revision].setdefault(kv.key, kv)

    def contradiction(self, revision: int, changes: list[tuple[str, KeyValue, KeyValue | None]]) -> str:
        """Returns why these cannot be the changes of the revision, or an empty string if they can."""
        made = {kv.key: (kind, kv) for kind, kv, _ in changes}
        for key, seen in self.puts.get(revision, {}).items():
            kind, kv = made.get(key, ("", KeyValue()))
            # A keys-only read returns no value.
            if kind != "put" or _metadata(seen) != _metadata(kv):
                return f"{key!r} was seen with that revision: {' '.join(str(seen).split())}"
            if seen.value and seen.value != kv.value:
                return f"{key!r} was seen with value {seen.value!r} of that revision, not {kv.value!r}"
        for key in self.deletes.get(revision, ()):
            if made.get(key, ("",))[0] != "delete":
                return f"{key!r} was seen deleted at that revision"
        return ""

    def watch_contradiction(self, revision: int, changes: list[tuple[str, KeyValue, KeyValue | None]]) -> str:
        """Returns why watch events rule out these changes for the revision, or an empty string if they do not.

        This is used only to choose among writes of unknown outcome. An acknowledged write has a known revision, so a
        mismatch there is blamed on the watch.
        """
        for key, end, told in self.watched_changes.get(revision, ()):
            keys = (kv.key for _, kv, _ in changes)
            inside = (one for one in keys if (key <= one and (end == b"\0" or one < end) if end else one == key))
            if tuple(inside) != told:
                return f"a watch received {list(told)} at that revision"
        made = {kv.key: kv for kind, kv, _ in changes if kind == "put"}
        for key, seen in self.before.get(revision, {}).items():
            if made.get(key) != seen:
                return f"{key!r} was told as the value before a later one: {' '.join(str(seen).split())}"
        return ""


class _RevisionFloor:
    """The highest revision in any response that was received before a given time."""

    def __init__(self, seen: list[tuple[float, int, Operation | None]]) -> None:
        seen.sort(key=lambda one: one[0])
        self._times = [one[0] for one in seen]
        self._best = list(accumulate(seen, lambda a, b: b if b[1] > a[1] else a))

    def before(self, moment: float) -> tuple[int, Operation | None]:
        """Returns the revision and the operation that observed it (None for a watch)."""
        place = bisect_left(self._times, moment)
        return self._best[place - 1][1:] if place else (1, None)


class _Check:
    def __init__(self, history: History, max_attempts: int) -> None:
        self.history = history
        self.max_attempts = max_attempts
        self.timeline = Timeline()
        self.evidence = _Evidence()
        self.evidence.gather(history)
        key_value_calls = [one for one in history.operations if not isinstance(one.request, LEASE_REQUESTS)]
        self.answered = [one for one in key_value_calls if one.outcome is Outcome.OK]
        self.by_revision: dict[int, Operation] = {}
        self.observers: dict[int, list[Operation]] = defaultdict(list)
        self.unknown = sorted(
            (
                one
                for one in key_value_calls
                if one.outcome is Outcome.UNKNOWN
                and not _only_reads(one.request)
                and not isinstance(one.request, rpc_pb2.CompactionRequest)
            ),
            key=lambda one: one.invoked,
        )
        self.fingerprints = {one: (type(one.request), one.request.SerializeToString()) for one in self.unknown}
        self.putting: dict[tuple[bytes, bytes], list[Operation]] = defaultdict(list)
        for one in self.unknown:
            for put in set(_puts(one.request)):
                self.putting[put].append(one)
        self.used: dict[Operation, None] = {}
        self.leases: dict[int, Lifetime] = {}
        self.leases_gone_by: dict[float, list[int]] = defaultdict(list)
        self.attempts = 0
        self.deepest = 0
        self.failure: Contradiction | None = None
        self.top = 1

    def run(self) -> Checked:
        self._sort_by_revision()
        self._real_time()
        self._sessions()
        self._compactions()
        self._leases()
        self._rebuild()
        events = check_watches(self.history, self.timeline, Contradiction)
        reads = [one for one in self.answered if _only_reads(one.request)]
        serializable = sum(_serializable(one.request) for one in reads)
        return Checked(
            operations=len(self.history.operations),
            acknowledged_writes=len(self.by_revision),
            linearizable_reads=len(reads) - serializable,
            serializable_reads=serializable,
            unknown=len(self.unknown),
            unknown_took_effect=sum(one in self.used for one in self.unknown),
            watch_events=events,
            bookmarks=sum(_bookmarks(watch) for watch in self.history.watches),
            revision=self.top,
            timeline=self.timeline,
        )

    # -- revisions -----------------------------------------------------------------------------------------------------

    def _sort_by_revision(self) -> None:
        seen: list[tuple[float, int, Operation | None]] = []
        for operation in self.answered:
            assert operation.response is not None
            revision = _revision(operation.response)
            seen.append((operation.returned, revision, operation))
            if _writes(operation):
                other = self.by_revision.setdefault(revision, operation)
                if other is not operation:
                    raise Contradiction(
                        "ONE_REVISION_PER_WRITE", f"two writes made revision {revision}", other, operation
                    )
                if revision < 2:
                    raise Contradiction("ONE_REVISION_PER_WRITE", "the first write makes revision 2", operation)
            elif not isinstance(operation.request, rpc_pb2.CompactionRequest):
                self.observers[revision].append(operation)
        for watch in self.history.watches:
            for moment, response in watch.responses:
                if response.events:
                    seen.append((moment, max(one.kv.mod_revision for one in response.events), None))
                elif not response.canceled:
                    seen.append((moment, response.header.revision, None))
        self.floor = _RevisionFloor(seen)
        self.top = max((one[1] for one in seen), default=1)
        self.top = max([self.top, *self.evidence.puts, *self.evidence.deletes])

    def _real_time(self) -> None:
        for operation in self.answered:
            if _serializable(operation.request):
                continue
            assert operation.response is not None
            revision = _revision(operation.response)
            floor, witness = self.floor.before(operation.invoked)
            write = _writes(operation)
            if revision > floor or (revision == floor and not write):
                continue
            who = [operation] if witness is None else [witness, operation]
            what = (
                f"revision {floor} had been seen before the write was invoked that is answered with revision {revision}"
                if write
                else f"revision {floor} had been seen before this was invoked, but it saw revision {revision}"
            )
            raise Contradiction("REAL_TIME_ORDER" if write else "NO_STALE_READ", what, *who)

    def _sessions(self) -> None:
        sessions: dict[str, list[Operation]] = defaultdict(list)
        for operation in self.answered:
            if operation.session:
                sessions[operation.session].append(operation)
        for operations in sessions.values():
            floor = _RevisionFloor([(one.returned, _revision(one.response), one) for one in operations if one.response])
            for one in operations:
                best, witness = floor.before(one.invoked)
                if one.response is not None and _revision(one.response) < best and witness is not None:
                    raise Contradiction("A_SESSION_NEVER_GOES_BACK", f"from {best}", witness, one)

    def _leases(self) -> None:
        linearizable = [
            (one.invoked, _revision(one.response) - _writes(one))
            for one in self.answered
            if one.response is not None and not _serializable(one.request)
        ]
        self.leases = lifetimes(self.history.operations, linearizable, Contradiction)
        for lease, lifetime in self.leases.items():
            self.timeline.leases[lease] = 0
            self.leases_gone_by[lifetime.gone_by_revision].append(lease)

    # -- the search ----------------------------------------------------------------------------------------------------

    def _rebuild(self) -> None:
        """Replays the revisions in ascending order, and leaves the timeline at the latest one."""
        self._observe(1)
        if self.failure is not None:
            raise self.failure
        choices = [self._choices(2)]
        while len(choices) <= self.top - 1:
            revision = len(choices) + 1
            for operation in choices[-1]:
                if self._try(revision, operation):
                    choices.append(self._choices(revision + 1))
                    break
            else:
                if revision > self.deepest:
                    self._unexplained_revision(revision)
                choices.pop()
                if not choices:
                    assert self.failure is not None
                    raise self.failure
                self._backtrack(revision - 1)

    def _choices(self, revision: int) -> Iterator[Operation]:
        """Yields the operations that may have created the revision."""
        if revision in self.by_revision:
            yield self.by_revision[revision]
            return
        if revision not in self.evidence.puts:
            state = self.timeline.newest
            keys = self.evidence.deletes.get(revision, state)
            for lease in sorted({state[key].lease for key in keys if key in state} - {0}):
                yield self.leases[lease].deletion
        pool = self.unknown
        for key, kv in self.evidence.puts.get(revision, {}).items():
            if kv.value:
                # A put with ignore_value has an empty value.
                both = {*self.putting.get((key, kv.value), ()), *self.putting.get((key, b""), ())}
                found = [one for one in self.unknown if one in both]
                pool = found if len(found) < len(pool) else pool
        tried = set()
        for operation in pool:
            if operation in self.used:
                continue
            if self.floor.before(operation.invoked)[0] >= revision:
                break
            # Among identical requests, the earliest fits wherever a later one does.
            if self.fingerprints[operation] in tried:
                continue
            tried.add(self.fingerprints[operation])
            yield operation

    def _try(self, revision: int, operation: Operation) -> bool:
        self.attempts += 1
        if self.attempts > self.max_attempts + len(self.by_revision):
            tried = f"{self.max_attempts} ways to fill the gaps were tried"
            raise Undecided(f"{tried}; the highest revision was {self.deepest}")
        expected = self.timeline.apply(operation.request)
        if self.timeline.revision != revision:
            self._fail(
                revision, "ANSWER_FITS", f"it could not make revision {revision}, but {_text(expected)}", operation
            )
            return False
        if operation.outcome is Outcome.UNKNOWN:
            self.used[operation] = None
        else:
            assert operation.response is not None
            if not _same(expected, operation.response):
                self._fail(revision, "ANSWER_FITS", f"{_text(expected)} would have been right", operation)
                return self._backtrack(revision)
        changes = self.timeline.changes[revision]
        denied = self.evidence.contradiction(revision, changes)
        if not denied and operation.outcome is Outcome.UNKNOWN:
            denied = self.evidence.watch_contradiction(revision, changes)
        if denied:
            self._fail(revision, "VALUE_WAS_WRITTEN", f"it made revision {revision}, but {denied}", operation)
            return self._backtrack(revision)
        return (self._leases_allow(revision, operation) and self._observe(revision)) or self._backtrack(revision)

    def _leases_allow(self, revision: int, operation: Operation) -> bool:
        """Checks the revision that `operation` has just created against the lifetimes of the leases."""
        if isinstance(operation.request, LEASE_REQUESTS) and self.floor.before(operation.invoked)[0] >= revision:
            text = f"revision {revision} deleted the keys of a lease before {operation.invoked:.6f}"
            self._fail(revision, "LEASE_LIVES_ITS_TTL", text, operation)
            return False
        for _, kv, _ in self.timeline.changes[revision]:
            lifetime = self.leases.get(kv.lease)
            if lifetime and (lifetime.deletion in self.used or lifetime.gone_by_revision < revision):
                self._fail(revision, "LEASE_STAYS_DELETED", f"{kv.key!r} got the deleted lease {kv.lease}", operation)
                return False
        for lease in self.leases_gone_by.get(revision, ()):
            if keys := self.timeline.keys_of(lease):
                self._fail(revision, "LEASE_DELETES_ITS_KEYS", f"{keys} outlive lease {lease} at revision {revision}")
                return False
        return True

    def _backtrack(self, revision: int) -> bool:
        self.timeline.undo()
        if revision not in self.by_revision:
            self.used.popitem()
        return False

    def _observe(self, revision: int) -> bool:
        """Compares every operation that observed exactly this revision with the model."""
        for operation in self.observers.get(revision, ()):
            expected = self.timeline.apply(operation.request)
            assert operation.response is not None
            if self.timeline.revision != revision:
                self.timeline.undo()
                text = f"it changed nothing at revision {revision}, where {_text(expected)} would have been right"
                self._fail(revision, "READ_FITS", text, operation)
                return False
            if not _same(expected, operation.response):
                writers = [self.by_revision[one] for one in _mentioned(expected) if one in self.by_revision]
                text = f"at revision {revision} {_text(expected)} would have been right"
                self._fail(revision, "READ_FITS", text, operation, *writers[:3])
                return False
        return True

    def _fail(self, revision: int, rule: str, text: str, *operations: Operation) -> None:
        """Records a failure. The failure at the highest revision is the most informative, so that one is kept."""
        if revision > self.deepest:
            self.deepest, self.failure = revision, Contradiction(rule, text, *operations)

    def _unexplained_revision(self, revision: int) -> None:
        puts = self.evidence.puts.get(revision, {})
        others = [
            one
            for one in self.history.operations
            if any(
                (put_key, value) in set(_puts(one.request))
                for put_key, value in ((k, v.value) for k, v in puts.items())
            )
        ]
        if puts:
            what = f"revision {revision} was seen with {[(key, kv.value) for key, kv in puts.items()]}"
            if any(one.outcome is Outcome.OK for one in others):
                what += ", which had taken effect already: a write was done twice"
            elif others:
                what += ", which was refused, or was not invoked yet"
            else:
                what += ", which nobody ever wrote"
        elif revision in self.evidence.deletes:
            what = f"nobody can have deleted {sorted(self.evidence.deletes[revision])} at revision {revision}"
        else:
            what = f"nobody made revision {revision}, though {self.top} was seen"
        self._fail(revision, "EVERY_REVISION_WAS_WRITTEN", what, *others[:4])

    # -- compaction ----------------------------------------------------------------------------------------------------

    def _compactions(self) -> None:
        bounds = _Compactions(self.history.operations)
        for operation in self.history.operations:
            request = operation.request
            if operation.outcome is Outcome.UNKNOWN:
                continue
            if isinstance(request, rpc_pb2.CompactionRequest):
                bounds.check_compaction(operation, self.floor)
            elif isinstance(request, rpc_pb2.RangeRequest) and request.revision > 0:
                bounds.check_read(operation, self.floor)
            elif operation.error == COMPACTED and isinstance(request, rpc_pb2.RangeRequest):
                raise Contradiction("COMPACTION_IS_TRUE", "the newest revision is never compacted", operation)


class _Compactions:
    """Lower and upper bounds on the compacted revision at a given time."""

    def __init__(self, operations: list[Operation]) -> None:
        self._all = [one for one in operations if isinstance(one.request, rpc_pb2.CompactionRequest)]
        done = sorted((one for one in self._all if one.outcome is Outcome.OK), key=lambda one: one.returned)
        asked = sorted((one for one in self._all if one.outcome is not Outcome.FAILED), key=lambda one: one.invoked)
        self._done = ([one.returned for one in done], _running(done))
        self._asked = ([one.invoked for one in asked], _running(asked))
        revisions: dict[int, Operation] = {}
        for one in done:
            other = revisions.setdefault(_asked_revision(one), one)
            if other is not one:
                raise Contradiction("COMPACTION_IS_TRUE", "one revision was compacted twice", other, one)

    def at_least(self, moment: float) -> Operation | None:
        """Returns the highest compaction that was acknowledged before `moment`."""
        place = bisect_left(self._done[0], moment)
        return self._done[1][place - 1] if place else None

    def at_most(self, moment: float) -> int:
        """Returns the highest revision whose compaction was requested by `moment` and not rejected."""
        place = bisect_right(self._asked[0], moment)
        return _asked_revision(self._asked[1][place - 1]) if place else 0

    def check_compaction(self, operation: Operation, floor: _RevisionFloor) -> None:
        asked = _asked_revision(operation)
        if operation.outcome is Outcome.OK:
            before = self.at_least(operation.invoked)
            if before is not None and _asked_revision(before) >= asked:
                raise Contradiction("COMPACTION_IS_TRUE", "it was compacted before", before, operation)
            if operation.response is not None and _revision(operation.response) < asked:
                raise Contradiction("COMPACTION_IS_TRUE", "a future revision was compacted", operation)
        elif operation.error == COMPACTED and asked > self.at_most(operation.returned):
            raise Contradiction("COMPACTION_IS_TRUE", "nothing so high was compacted", operation)
        elif operation.error == FUTURE:
            self._check_future(operation, asked, floor)

    def check_read(self, operation: Operation, floor: _RevisionFloor) -> None:
        asked = operation.request.revision  # type: ignore[attr-defined]
        if operation.outcome is Outcome.OK:
            before = self.at_least(operation.invoked)
            if before is not None and asked < _asked_revision(before) and not _serializable(operation.request):
                raise Contradiction("COMPACTION_IS_TRUE", "a compacted revision was read", before, operation)
        elif operation.error == COMPACTED and asked >= self.at_most(operation.returned):
            raise Contradiction("COMPACTION_IS_TRUE", "that revision was not compacted", operation)
        elif operation.error == FUTURE and not _serializable(operation.request):
            self._check_future(operation, asked, floor)

    @staticmethod
    def _check_future(operation: Operation, asked: int, floor: _RevisionFloor) -> None:
        seen, witness = floor.before(operation.invoked)
        if seen >= asked:
            who = [operation] if witness is None else [witness, operation]
            raise Contradiction("NO_STALE_READ", f"revision {seen} had been seen, so {asked} was not the future", *who)


def _asked_revision(operation: Operation) -> int:
    return int(operation.request.revision)  # type: ignore[attr-defined]


def _running(operations: list[Operation]) -> list[Operation]:
    return list(accumulate(operations, lambda a, b: b if _asked_revision(b) > _asked_revision(a) else a))


# -- messages ----------------------------------------------------------------------------------------------------------


def _puts(request: Message) -> Iterator[tuple[bytes, bytes]]:
    """Keys and values that a request may put."""
    if isinstance(request, rpc_pb2.PutRequest):
        yield (request.key, request.value)
    elif isinstance(request, rpc_pb2.TxnRequest):
        for one in (*request.success, *request.failure):
            yield from _puts(getattr(one, one.WhichOneof("request")))


def _same(expected: object, actual: Message) -> bool:
    """Returns whether a response is the expected one. Of the headers, only the outermost revision is compared."""
    if not isinstance(expected, Message) or type(expected) is not type(actual):
        return False
    if _revision(expected) != _revision(actual):
        return False
    copy = type(actual)()
    copy.CopyFrom(actual)
    _without_headers(copy)
    _without_headers(expected)
    return bool(copy == expected)


def _without_headers(response: Message) -> None:
    response.ClearField("header")
    if isinstance(response, rpc_pb2.TxnResponse):
        for one in response.responses:
            _without_headers(getattr(one, one.WhichOneof("response")))


def _mentioned(expected: object) -> Iterator[int]:
    """Yields the revisions of the key-values in a response, newest first."""
    if isinstance(expected, rpc_pb2.RangeResponse):
        yield from sorted({kv.mod_revision for kv in expected.kvs}, reverse=True)


def _text(expected: object) -> str:
    if isinstance(expected, EtcdError):
        return f"the error {expected.message!r}"
    return f"{{{' '.join(str(expected).split())}}}"[:600]
