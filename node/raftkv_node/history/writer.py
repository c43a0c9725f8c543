"""Sends the writes of a plan. Each key has its own Txn, because Kubernetes expects one object per revision."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from raftkv_node.history.cluster import RETRY_SECONDS, Cluster
from raftkv_node.history.plan import CONFLICT, MATCHED, REJECTED, SENT, UNFINISHED, WRITTEN, Plan, Write
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.remote.client import CALL_SECONDS, PAUSE_SECONDS, Unreachable, stub
from raftkv_node.remote.failures import NO_SPACE, explain, is_permanent, needs_login
from raftkv_node.util.progress import Progress

MAX_CALLS_IN_FLIGHT: Final = 250


def apply_plan(plan: Plan, cluster: Cluster, progress: Progress) -> None:
    """Sends the unfinished writes and records their outcomes. Raises `RemoteError` if the cluster is unusable."""
    progress.begin("writing keys", plan.count(*UNFINISHED))
    for batch in plan.batches(*UNFINISHED):
        plan.update(write._replace(status=SENT) for write in batch)
        plan.commit()  # This also stores the outcomes of the previous batch.
        _send(batch, plan, cluster, progress)
    plan.commit()


def resolve_sent(plan: Plan, cluster: Cluster) -> None:
    """Determines, without writing, which of an interrupted run's last writes were applied."""
    for batch in plan.batches(SENT):
        plan.update(
            [_compared(write, cluster.call("Range", rpc_pb2.RangeRequest(key=write.key)).kvs) for write in batch]
        )


def _send(batch: list[Write], plan: Plan, cluster: Cluster, progress: Progress) -> None:
    """Sends a batch until each write has an outcome. The guards make it safe to repeat a write."""
    waiting, deadline = deque(batch), time.monotonic() + RETRY_SECONDS
    while waiting:
        cluster.revision()  # Finds a working member of the same cluster, and renews the login.
        finished, failed, reason = [], [], ""
        for write, call in _pipelined(waiting, cluster):
            if (error := call.exception()) is None:
                outcome = _outcome(write, call.result())
            elif is_permanent(error) and not needs_login(error):
                # etcd applies the writes that cross its quota, and then returns the error.
                may_be_applied = write.status == SENT or NO_SPACE in explain(error)
                outcome = write._replace(status=SENT if may_be_applied else REJECTED, error=explain(error))
            else:
                failed.append(write._replace(status=SENT))
                reason = explain(error)
                continue
            finished.append(outcome)
            progress.count += 1
            deadline = time.monotonic() + RETRY_SECONDS
        plan.update(finished)
        if failed:
            plan.commit()
            if time.monotonic() >= deadline:
                raise Unreachable(f"{cluster} has accepted no write for {RETRY_SECONDS:.0f} s: {reason}")
            waiting.extendleft(reversed(failed))
            cluster.remote.use_next_endpoint()
            time.sleep(PAUSE_SECONDS)


def _pipelined(waiting: deque[Write], cluster: Cluster) -> Iterator[tuple[Write, Any]]:
    """Takes writes from the queue, and yields each with its finished call. Takes no more after a failed call.

    The calls are sent in bursts. A sliding window would switch to gRPC's thread and back for each call, and would give
    the members smaller batches.
    """
    txn, metadata = stub("KV", cluster.remote.channel()).Txn, cluster.remote.metadata()
    errors: list[Exception] = []
    while waiting and not errors:
        writes = [waiting.popleft() for _ in range(min(len(waiting), MAX_CALLS_IN_FLIGHT))]
        requests = [_request(write) for write in writes]
        calls = [txn.future(request, timeout=CALL_SECONDS, metadata=metadata) for request in requests]
        errors = [error for call in reversed(calls) if (error := call.exception()) is not None]
        yield from zip(writes, calls, strict=True)


def _request(write: Write) -> rpc_pb2.TxnRequest:
    request = rpc_pb2.TxnRequest()
    request.compare.add(key=write.key, target=rpc_pb2.Compare.MOD, mod_revision=write.guard)
    if write.new is None:
        request.success.add().request_delete_range.key = write.key
    else:
        request.success.add(request_put=rpc_pb2.PutRequest(key=write.key, value=write.new))
    request.failure.add().request_range.key = write.key
    return request


def _outcome(write: Write, response: rpc_pb2.TxnResponse) -> Write:
    if response.succeeded:
        return write._replace(status=WRITTEN, written=0 if write.new is None else response.header.revision, error="")
    return _compared(write, response.responses[0].response_range.kvs)


def _compared(write: Write, found: Sequence[KeyValue]) -> Write:
    """Derives a write's outcome from the key's current record."""
    value, lease, revision = (found[0].value, found[0].lease, found[0].mod_revision) if found else (None, 0, 0)
    if value != write.new or lease:
        return write._replace(status=CONFLICT, error="")
    return write._replace(status=WRITTEN if write.status == SENT else MATCHED, written=revision, error="")
