"""Anomalies to inject into valid histories. Each one produces a history that no correct store could have produced.

An anomaly changes responses or invocation times so that the contradiction holds regardless of the rest of the history.
Each function returns False if the history has no suitable operation to change.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

from raftkv_node.pb import rpc_pb2

from tests.support.histories.checker import _writes
from tests.support.histories.records import History, Operation, Outcome, Watch

Anomaly = Callable[[History, random.Random], bool]


def _newest_read(one: Operation) -> bool:
    """Returns whether the operation is a successful linearizable read of the latest revision."""
    if one.outcome is not Outcome.OK or not isinstance(one.request, rpc_pb2.RangeRequest):
        return False
    return not one.request.serializable and not one.request.revision


def _reads(history: History) -> Iterator[Operation]:
    return filter(_newest_read, history.operations)


def _acknowledged_writes(history: History) -> list[Operation]:
    return [one for one in history.operations if one.outcome is Outcome.OK and _writes(one)]


def _revision(operation: Operation) -> int:
    return int(operation.response.header.revision)  # type: ignore[union-attr]


def stale_read(history: History, rng: random.Random) -> bool:
    """A read returns a state that was overwritten before the read was invoked."""
    late = max((one.returned for one in _acknowledged_writes(history)), default=None)
    reads = list(_reads(history))
    if late is None or not reads:
        return False
    newest = max(_revision(one) for one in _acknowledged_writes(history))
    old = [one for one in reads if _revision(one) < newest]
    if not old:
        return False
    read = rng.choice(old)
    read.invoked, read.returned = late + 10, late + 11
    return True


def lost_write(history: History, rng: random.Random) -> bool:
    """A read omits a key that exists at its revision."""
    reads = [one for one in _reads(history) if one.response.kvs]  # type: ignore[union-attr]
    if not reads:
        return False
    response = rng.choice(reads).response
    assert isinstance(response, rpc_pb2.RangeResponse)
    del response.kvs[-1]
    response.count -= 1
    return True


def write_done_twice(history: History, rng: random.Random) -> bool:
    """An acknowledged put is applied again at a second revision."""
    puts = [one for one in _acknowledged_writes(history) if isinstance(one.request, rpc_pb2.PutRequest)]
    watches = [one for one in history.watches if one.request.start_revision == 1 and one.request.range_end]
    if not puts or not watches:
        return False
    put = rng.choice(puts)
    end = max(
        [_revision(one) for one in _acknowledged_writes(history)]
        + [one.responses[-1][1].header.revision for one in watches]
    )
    moment = (
        max(
            *(one.returned for one in _acknowledged_writes(history)), *(one.responses[-1][0] for one in history.watches)
        )
        + 1
    )
    response = rpc_pb2.WatchResponse(header=rpc_pb2.ResponseHeader(revision=end + 1))
    event = response.events.add(type=0)
    event.kv.key, event.kv.value, event.kv.mod_revision = put.request.key, put.request.value, end + 1
    event.kv.create_revision, event.kv.version = end + 1, 1
    watches[0].responses.append((moment, response))
    return True


def phantom_value(history: History, rng: random.Random) -> bool:
    """A read returns a value that was never written."""
    reads = [one for one in _reads(history) if one.response.kvs]  # type: ignore[union-attr]
    if not reads:
        return False
    rng.choice(reads).response.kvs[0].value = b"nobody's"  # type: ignore[union-attr]
    return True


def revisions_out_of_order(history: History, rng: random.Random) -> bool:
    """Two writes that do not overlap in real time have their revisions swapped."""
    puts = [one for one in _acknowledged_writes(history) if isinstance(one.request, rpc_pb2.PutRequest)]
    pairs = [(a, b) for a in puts for b in puts if a.returned < b.invoked]
    if not pairs:
        return False
    first, second = (one.response for one in rng.choice(pairs))
    assert isinstance(first, rpc_pb2.PutResponse) and isinstance(second, rpc_pb2.PutResponse)
    first.header.revision, second.header.revision = second.header.revision, first.header.revision
    return True


def half_a_transaction(history: History, rng: random.Random) -> bool:
    """A read at a transaction's revision sees only one of its two puts."""
    for one in _acknowledged_writes(history):
        if not isinstance(one.request, rpc_pb2.TxnRequest) or not one.response.succeeded:  # type: ignore[union-attr]
            continue
        kinds = [op.WhichOneof("request") for op in one.request.success]
        if kinds[:2] != ["request_put", "request_put"]:
            continue
        seen = one.response.responses[-1].response_range  # type: ignore[union-attr]
        second = one.request.success[1].request_put.key
        for place, kv in enumerate(seen.kvs):
            if kv.key == second:
                del seen.kvs[place]
                seen.count -= 1
                return True
    return False


def uncommitted_value(history: History, rng: random.Random) -> bool:
    """A read returns the value of a rejected put."""
    refused = [
        one
        for one in history.operations
        if one.outcome is Outcome.FAILED and isinstance(one.request, rpc_pb2.PutRequest)
    ]
    for read in _reads(history):
        for put in refused:
            for kv in read.response.kvs:  # type: ignore[union-attr]
                if kv.key == put.request.key:  # type: ignore[attr-defined]
                    kv.value = put.request.value  # type: ignore[attr-defined]
                    return True
    return False


def revision_from_the_future(history: History, rng: random.Random) -> bool:
    """A read, serializable or not, reflects a write that is invoked after the read returns."""
    candidates = [
        (read, write)
        for read in history.operations
        if read.outcome is Outcome.OK and isinstance(read.request, rpc_pb2.RangeRequest)
        for write in _acknowledged_writes(history)
        if 1 < _revision(write) <= _revision(read) and write.returned > read.returned
    ]
    if not candidates:
        return False
    read, write = rng.choice(candidates)
    write.invoked = (read.returned + write.returned) / 2
    return True


def wrong_transaction_branch(history: History, rng: random.Random) -> bool:
    """A transaction reports that its condition held, although it did not."""
    reading = [
        one
        for one in history.operations
        if one.outcome is Outcome.OK and isinstance(one.request, rpc_pb2.TxnRequest) and not one.response.succeeded  # type: ignore[union-attr]
    ]
    if not reading:
        return False
    rng.choice(reading).response.succeeded = True  # type: ignore[union-attr]
    return True


def false_compaction_error(history: History, rng: random.Random) -> bool:
    """A read fails as compacted before any compaction was requested."""
    first = min((one.invoked for one in history.operations), default=None)
    if first is None:
        return False
    history.operations.append(
        Operation(
            "liar",
            rpc_pb2.RangeRequest(key=b"k1", revision=1),
            first - 2,
            first - 1,
            Outcome.FAILED,
            error="mvcc: required revision has been compacted",
        )
    )
    return True


# -- watches -----------------------------------------------------------------------------------------------------------


def _responses_with_events(history: History) -> list[tuple[Watch, int]]:
    """Returns (watch, position) for every watch response that has events."""
    return [(watch, place) for watch in history.watches for place, (_, one) in enumerate(watch.responses) if one.events]


def event_lost(history: History, rng: random.Random) -> bool:
    """An event is never delivered, although the watch is known to be complete past its revision."""
    places = [one for one in _responses_with_events(history) if one[0].complete_to]
    if not places:
        return False
    watch, place = rng.choice(places)
    response = watch.responses[place][1]
    del response.events[rng.randrange(len(response.events))]
    return True


def event_twice(history: History, rng: random.Random) -> bool:
    """A response is delivered twice."""
    places = _responses_with_events(history)
    if not places:
        return False
    watch, place = rng.choice(places)
    watch.responses.insert(place, watch.responses[place])
    return True


def events_out_of_order(history: History, rng: random.Random) -> bool:
    """Two responses are swapped."""
    for watch in history.watches:
        places = [place for place, (_, one) in enumerate(watch.responses) if one.events]
        if len(places) > 1:
            a, b = places[0], places[1]
            watch.responses[a], watch.responses[b] = watch.responses[b], watch.responses[a]
            return True
    return False


def revision_torn(history: History, rng: random.Random) -> bool:
    """The events of one revision are split across two responses that are not marked as fragments."""
    for watch, place in _responses_with_events(history):
        moment, whole = watch.responses[place]
        last = whole.events[-1].kv.mod_revision
        if len(whole.events) > 1 and whole.events[-2].kv.mod_revision == last:
            rest = rpc_pb2.WatchResponse(header=whole.header)
            rest.events.add().CopyFrom(whole.events[-1])
            del whole.events[-1]
            watch.responses.insert(place + 1, (moment, rest))
            return True
    return False


def progress_overtakes(history: History, rng: random.Random) -> bool:
    """A progress notification for a revision arrives before the events of that revision."""
    places = _responses_with_events(history)
    if not places:
        return False
    watch, place = rng.choice(places)
    moment, response = watch.responses[place]
    header = rpc_pb2.ResponseHeader(revision=response.events[-1].kv.mod_revision)
    watch.responses.insert(place, (moment, rpc_pb2.WatchResponse(header=header)))
    return True


def wrong_previous_value(history: History, rng: random.Random) -> bool:
    """An event has a previous value that never existed."""
    for watch, place in _responses_with_events(history):
        for event in watch.responses[place][1].events:
            if event.HasField("prev_kv"):
                event.prev_kv.version += 1
                return True
    return False


def filter_ignored(history: History, rng: random.Random) -> bool:
    """A watch receives an event that its filter excludes."""
    for watch, place in _responses_with_events(history):
        kind = watch.responses[place][1].events[0].type
        if watch.responses[place][1].events[0].kv.mod_revision:
            watch.request.filters.append(0 if kind == 0 else 1)
            return True
    return False


def resumed_too_late(history: History, rng: random.Random) -> bool:
    """A watch with a start revision skips its first event."""
    for watch, place in _responses_with_events(history):
        events = watch.responses[place][1].events
        first = place == 1 and watch.request.start_revision > 0
        if first and len(events) > 1 and events[0].kv.mod_revision != events[1].kv.mod_revision:
            del events[0]
            return True
    return False


def false_watch_compaction(history: History, rng: random.Random) -> bool:
    """A watch is cancelled as compacted at a revision that was never compacted."""
    if not history.watches:
        return False
    watch = history.watches[0]
    gone = rpc_pb2.WatchResponse(canceled=True, compact_revision=1_000_000)
    watch.responses.append((watch.responses[-1][0] + 1, gone))
    return True


PLANTS: list[Anomaly] = [
    stale_read,
    lost_write,
    write_done_twice,
    phantom_value,
    revisions_out_of_order,
    half_a_transaction,
    uncommitted_value,
    revision_from_the_future,
    wrong_transaction_branch,
    false_compaction_error,
    event_lost,
    event_twice,
    events_out_of_order,
    revision_torn,
    progress_overtakes,
    wrong_previous_value,
    filter_ignored,
    resumed_too_late,
    false_watch_compaction,
]
