"""Workload definitions: the operations and streams of each workload, and how their responses are interpreted.

Field numbers come from etcd's ``rpc.proto``. Tests check each of them against the protocol descriptors.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from raftkv_node._engine import Load
from raftkv_node.bench.options import LONG_LEASE_SECONDS
from raftkv_node.bench.templates import Message, Placeholders, Shape, template
from raftkv_node.pb import rpc_pb2

_KEPT_KEYS = 1_000
PROGRESS_REQUEST_SECONDS = 0.1
"""Minimum time between two of kube-apiserver's progress requests on one watch stream."""

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
TXN = "/etcdserverpb.KV/Txn"
WATCH = "/etcdserverpb.Watch/Watch"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"

# Paths to fields in responses, as sequences of protobuf field numbers.
HEADER_REVISION = (1, 3)
RANGE_COUNT = (4,)
RANGE_MORE = (3,)
RANGE_KEY = (2, 1)
TXN_SUCCEEDED = (2,)
TXN_RANGE_MOD_REVISION = (3, 1, 2, 3)
LEASE_ID = (2,)
LEASE_TTL = (3,)
WATCH_CREATED = (3,)
WATCH_CANCELED = (4,)
WATCH_VALUE = (11, 2, 5)
WATCH_MOD_REVISION = (11, 2, 3)


@dataclass(frozen=True)
class Schedule:
    """A schedule that repeats a call every ``seconds`` for each of the first ``keys`` keys, like a heartbeat."""

    seconds: float
    jitter_seconds: float
    """Maximum random delay added to each interval."""
    keys: int
    lost_seconds: float | None = None
    """A key counts as lost after this many seconds without a successful call."""


@dataclass(frozen=True)
class Operation:
    """One type of call in a workload."""

    label: str
    method: str
    make: Callable[[Placeholders], Message]
    weight: int = 1
    verdict: tuple[int, ...] | None = None
    captures: tuple[tuple[str, str, tuple[int, ...]], ...] = ()
    follow: tuple[tuple[int, ...], int] | None = None
    creates: bool = False
    writes: bool = False
    missed: str = "missed"
    """The report's label for calls in whose response the `verdict` field is zero."""
    on_stream: bool = False
    """Whether each client sends these requests on one stream and receives one response message per request."""
    shape: Shape | None = None
    """The key and value layout of this operation, for workloads that use more than one layout."""
    beat: Schedule | None = None
    """The operation's periodic schedule. If unset, the operation is chosen at random by `weight`."""
    memory: int = 0
    """Selects the table of last-seen revisions per key. Operations with the same number share a table."""
    waits_for_watch: bool = False
    """Whether a call lasts until the client's watch has reached the revision of the response."""

    @property
    def tracks_revisions(self) -> bool:
        """Whether the operation updates the table of last-seen revisions."""
        return any(destination == "key_number" for _, destination, _ in self.captures)


@dataclass(frozen=True)
class Watchers:
    """The watchers of a workload: `count` watchers, distributed over `streams` streams."""

    count: int = 0
    streams: int = 0
    ranges: tuple[tuple[bytes, bytes], ...] = ()
    """The key ranges to watch. Each watcher creates one watch per range. If empty, it watches the whole key space."""
    like_api_servers: bool = False
    """Whether the watches request previous values and progress notifications, as kube-apiserver does."""


@dataclass(frozen=True)
class LoadPlan:
    """The definition of a workload, apart from its size."""

    operations: Sequence[Operation]
    watchers: Watchers = field(default_factory=Watchers)
    needs_keys: bool = False
    """Whether the workload reads keys, which must therefore exist before it starts."""
    knows_revisions: bool = False
    """Whether the clients start with the current revision of each key, as if they had listed the keys."""
    first_lease: int = 0
    """The first ID of the leases granted in advance, one per key number. 0 if the workload needs no such leases."""


def put_operation(*, stamped: bool = False, weight: int = 1) -> Operation:
    """Returns an operation that sends one put per call."""

    def make(fill: Placeholders) -> Message:
        return rpc_pb2.PutRequest(key=fill.key(), value=fill.value(stamped=stamped))

    return Operation("put", PUT, make, weight, creates=True, writes=True)


def read_operation(*, serializable: bool, limit: int = 1, weight: int = 1, stream: bool = False) -> Operation:
    """Returns an operation that reads up to ``limit`` keys, starting at the chosen key. A limit of 0 reads all keys.

    With ``stream``, the operation uses RangeStream, and each call lasts until its last response message.
    """

    def make(fill: Placeholders) -> Message:
        if limit == 1:
            return rpc_pb2.RangeRequest(key=fill.key(), serializable=serializable)
        first = fill.key() if limit else fill.shape.prefix
        return rpc_pb2.RangeRequest(key=first, range_end=fill.shape.end, limit=limit, serializable=serializable)

    if stream:
        return Operation("range-stream", RANGE_STREAM, make, weight)
    # Checking for an empty result requires buffering the whole response, so large responses are not checked.
    verdict = RANGE_COUNT if 0 < limit <= _KEPT_KEYS else None
    return Operation("range", RANGE, make, weight, verdict=verdict, missed="found nothing")


def put(watchers: Watchers | None = None) -> LoadPlan:
    """Returns the put workload. With watchers, it also measures the latency from each put to its watch events."""
    if watchers is None:
        return LoadPlan([put_operation()])
    return LoadPlan([put_operation(stamped=True)], watchers)


def txn(operations: int) -> LoadPlan:
    """Returns a workload of transactions that each put ``operations`` consecutively numbered keys."""

    def make(fill: Placeholders) -> Message:
        puts = [rpc_pb2.PutRequest(key=fill.key(n), value=fill.value()) for n in range(operations)]
        return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])

    return LoadPlan([Operation("txn", TXN, make, writes=True)])


def cas_operation(*, stamped: bool = False, weight: int = 1) -> Operation:
    """Returns an operation that puts a key only if its revision is unchanged.

    On a conflict the transaction reads the key instead, as kube-apiserver does.
    """

    def make(fill: Placeholders) -> Message:
        compare = rpc_pb2.Compare(
            key=fill.key(),
            target=rpc_pb2.Compare.MOD,
            result=rpc_pb2.Compare.EQUAL,
            mod_revision=fill.key_number(),
        )
        write = rpc_pb2.PutRequest(key=fill.key(), value=fill.value(stamped=stamped))
        read = rpc_pb2.RangeRequest(key=fill.key())
        return rpc_pb2.TxnRequest(
            compare=[compare],
            success=[rpc_pb2.RequestOp(request_put=write)],
            failure=[rpc_pb2.RequestOp(request_range=read)],
        )

    captures = (
        ("hit", "key_number", HEADER_REVISION),
        ("miss", "key_number", TXN_RANGE_MOD_REVISION),
    )
    return Operation("cas", TXN, make, weight, TXN_SUCCEEDED, captures, writes=True, missed="conflicts")


def cas() -> LoadPlan:
    """Returns a workload of compare-and-swap updates against each key's last-seen revision."""
    return LoadPlan([cas_operation()], knows_revisions=True)


def read(*, serializable: bool, limit: int, stream: bool = False) -> LoadPlan:
    """Returns a read-only workload."""
    return LoadPlan([read_operation(serializable=serializable, limit=limit, stream=stream)], needs_keys=True)


def mixed(puts: int, reads: int, *, serializable: bool) -> LoadPlan:
    """Returns a workload of puts and single-key reads in the given ratio."""
    operations = [put_operation(weight=puts), read_operation(serializable=serializable, weight=reads)]
    return LoadPlan([operation for operation in operations if operation.weight], needs_keys=reads > 0)


def lease() -> LoadPlan:
    """Returns a workload that grants a lease, renews it once and revokes it."""

    def grant(fill: Placeholders) -> Message:
        return rpc_pb2.LeaseGrantRequest(TTL=60)

    def keep_alive(fill: Placeholders) -> Message:
        return rpc_pb2.LeaseKeepAliveRequest(ID=fill.client_number())

    def revoke(fill: Placeholders) -> Message:
        return rpc_pb2.LeaseRevokeRequest(ID=fill.client_number())

    remember = (("always", "client_number", LEASE_ID),)
    return LoadPlan(
        [
            Operation("grant", GRANT, grant, captures=remember, follow=(LEASE_ID, 1)),
            Operation("keepalive", KEEP_ALIVE, keep_alive, 0, LEASE_TTL, follow=(LEASE_ID, 2), missed="expired"),
            Operation("revoke", REVOKE, revoke, 0),
        ]
    )


def grants() -> LoadPlan:
    """Returns a workload that grants leases and leaves them to expire."""
    return LoadPlan([Operation("grant", GRANT, lambda fill: rpc_pb2.LeaseGrantRequest(TTL=LONG_LEASE_SECONDS))])


def chosen_leases(first: int) -> LoadPlan:
    """Returns a workload that grants leases with consecutive IDs from ``first``, to prepare for `keep_alives`."""

    def grant(fill: Placeholders) -> Message:
        return rpc_pb2.LeaseGrantRequest(TTL=LONG_LEASE_SECONDS, ID=fill.key_number())

    return LoadPlan([Operation("grant", GRANT, grant)], first_lease=first)


def keep_alives(first: int = 0) -> LoadPlan:
    """Returns a workload that renews existing leases. Each client uses its own keep-alive stream."""

    def keep_alive(fill: Placeholders) -> Message:
        return rpc_pb2.LeaseKeepAliveRequest(ID=fill.key_number())

    operation = Operation("keepalive", KEEP_ALIVE, keep_alive, verdict=LEASE_TTL, missed="had expired", on_stream=True)
    return LoadPlan([operation], first_lease=first or 1 << 63 | random.SystemRandom().getrandbits(38) << 24)


def list_operations(page: int, weight: int = 1) -> tuple[Operation, Operation]:
    """Returns the two operations (first page, next page) of a paginated list of all keys at one revision.

    They must be the first two operations of a workload, because `follow` refers to the second by its index.
    """

    def first_page(fill: Placeholders) -> Message:
        return rpc_pb2.RangeRequest(key=fill.shape.prefix, range_end=fill.shape.end, limit=page)

    def next_page(fill: Placeholders) -> Message:
        after = fill.client_key() + b"\x00"
        revision = fill.client_number()
        return rpc_pb2.RangeRequest(key=after, range_end=fill.shape.end, limit=page, revision=revision)

    last_key = ("always", "client_bytes", RANGE_KEY)
    at_revision = ("always", "client_number", HEADER_REVISION)
    return (
        Operation("list", RANGE, first_page, weight, captures=(last_key, at_revision), follow=(RANGE_MORE, 1)),
        Operation("next page", RANGE, next_page, 0, captures=(last_key,), follow=(RANGE_MORE, 1)),
    )


def cached_get_operation(weight: int) -> Operation:
    """Returns a get that kube-apiserver serves from its watch cache, which is the default since Kubernetes 1.38.

    The API server learns the current revision by reading the resource's prefix as a key, which does not exist.
    """

    def make(fill: Placeholders) -> Message:
        return rpc_pb2.RangeRequest(key=fill.shape.prefix)

    return Operation("cached get", RANGE, make, weight, waits_for_watch=True)


def other_tenant_operation(shape: Shape, weight: int) -> Operation:
    """Returns a put that advances the revision without an event. `shape` must be outside the watched range."""
    return replace(put_operation(weight=weight), label="other tenant", shape=shape, writes=False)


def kubernetes(
    mix: tuple[int, int, int],
    page: int,
    watchers: Watchers,
    *,
    cached_gets: bool = False,
    others: Sequence[Operation] = (),
) -> LoadPlan:
    """Returns a workload that imitates how kube-apiserver handles objects such as Leases.

    It consists of paginated lists at one revision, compare-and-swap updates on the object's revision, gets, and watches
    that receive every update.
    """
    lists, updates, gets = mix
    operations = [
        *list_operations(page, lists),
        cas_operation(stamped=True, weight=updates),
        cached_get_operation(gets) if cached_gets else read_operation(serializable=False, weight=gets),
        *others,
    ]
    return LoadPlan(operations, watchers, needs_keys=True, knows_revisions=True)


def add_to(load: Load, plan: LoadPlan, shape: Shape) -> None:
    """Adds the plan's operations and watch streams to the native load generator."""
    for number, operation in enumerate(plan.operations):
        made = template(operation.shape or shape, operation.make)
        beat = operation.beat
        load.add_operation(
            operation.method,
            made.body,
            weight=operation.weight,
            patches=made.patches,
            verdict=operation.verdict,
            captures=operation.captures,
            follow=operation.follow,
            creates=operation.creates,
            events=plan.watchers.count if operation.writes else 0,
            on_stream=operation.on_stream,
            beat=(beat.seconds, beat.jitter_seconds, beat.keys) if beat else None,
            lost_after=beat.lost_seconds if beat else None,
            memory=operation.memory,
        )
        if operation.waits_for_watch:
            load.wait_for_stream(
                number,
                target=HEADER_REVISION,
                reported=(WATCH_MOD_REVISION, HEADER_REVISION),
                request=rpc_pb2.WatchRequest(progress_request={}).SerializeToString(),
                interval=PROGRESS_REQUEST_SECONDS,
            )
    ranges = plan.watchers.ranges or ((shape.prefix, shape.end),)
    like = plan.watchers.like_api_servers
    for count in _shares(plan.watchers):
        messages = []
        for key, end in ranges:
            create = rpc_pb2.WatchCreateRequest(key=key, range_end=end, prev_kv=like, progress_notify=like)
            messages.append(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        load.add_stream(
            WATCH,
            messages * count,
            ready=WATCH_CREATED,
            ready_count=count * len(messages),
            failed=WATCH_CANCELED,
            stamp=WATCH_VALUE,
        )


def _shares(watchers: Watchers) -> list[int]:
    """Distributes the watchers evenly over the streams and returns the number on each stream."""
    if not watchers.count:
        return []
    streams = min(watchers.streams, watchers.count)
    return [watchers.count // streams + (n < watchers.count % streams) for n in range(streams)]
