"""Derives from a history when each lease may have been deleted, and when it must have been (E1 and E2).

Grants and keep-alives create no revision, so these bounds come from the times of the calls. The checker treats the
deletion of a lease's keys as a write of unknown outcome that was invoked at the earliest permitted time.

A history may grant each lease ID only once.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate
from typing import Any

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import LEASE_NOT_FOUND

from tests.support.histories.records import Operation, Outcome

Grant, Revoke = rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseRevokeRequest
KeepAlive, TimeToLive = rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseTimeToLiveRequest
LEASE_REQUESTS = (Grant, Revoke, KeepAlive, TimeToLive)


@dataclass(frozen=True)
class Lifetime:
    """The bounds on the deletion of one lease."""

    deletion: Operation
    """Stands for the expiry or revocation. Its invocation time is the earliest permitted time."""
    gone_by_revision: float
    """From this revision on, no key has the lease. It is infinite if no client saw that the lease was gone."""


def lifetimes(
    operations: list[Operation], linearizable: list[tuple[float, int]], contradiction: Callable[..., Exception]
) -> dict[int, Lifetime]:
    """Checks the calls of each lease against each other, and returns the lifetimes by lease ID.

    `linearizable` holds the invocation time of each linearizable key-value call and the revision that it started from.
    """
    linearizable = sorted(linearizable)
    lowest_from = list(accumulate((revision for _, revision in reversed(linearizable)), min, initial=math.inf))[::-1]
    calls_by_lease: dict[int, list[Any]] = defaultdict(list)
    for operation in operations:
        if lease := _lease_of(operation):
            calls_by_lease[lease].append(operation)
    found = {}
    for lease, calls in calls_by_lease.items():
        grants = [one for one in calls if isinstance(one.request, Grant) and one.outcome is not Outcome.FAILED]
        if not grants:
            continue
        alive = [one for one in calls if one.outcome is Outcome.OK and not _reports_missing(one)]
        revokes = [one for one in calls if isinstance(one.request, Revoke) and one.outcome is not Outcome.FAILED]
        revoked = [one for one in revokes if one.outcome is Outcome.OK]
        renewals = [one.invoked + one.response.TTL for one in alive if isinstance(one.request, (Grant, KeepAlive))]
        expiry = max([grants[0].invoked + grants[0].request.TTL, *renewals])
        earliest = min([expiry, *(one.invoked for one in revokes)])
        # Until a response proves that the grant was applied, a missing lease may be one that does not exist yet.
        existed = min((one.returned for one in alive), default=math.inf)
        gone = revoked + [one for one in calls if _reports_missing(one) and one.invoked > existed]
        gone_by = [one.response.header.revision for one in revoked]
        if first := min(gone, key=lambda one: one.returned, default=None):
            if late := [one for one in alive if one.invoked > first.returned]:
                raise contradiction("LEASE_STAYS_DELETED", f"lease {lease} was used after its deletion", first, late[0])
            if first.returned < earliest:
                raise contradiction("LEASE_LIVES_ITS_TTL", f"lease {lease} must exist until {earliest:.6f}", first)
            gone_by.append(lowest_from[bisect_right(linearizable, (first.returned, math.inf))])
        found[lease] = Lifetime(Operation("lessor", Revoke(ID=lease), earliest), min(gone_by, default=math.inf))
    return found


def _lease_of(operation: Any) -> int:
    if isinstance(operation.request, rpc_pb2.PutRequest):
        return operation.request.lease
    if isinstance(operation.response, rpc_pb2.LeaseGrantResponse):
        return operation.response.ID
    return operation.request.ID if isinstance(operation.request, LEASE_REQUESTS) else 0


def _reports_missing(operation: Operation) -> bool:
    if isinstance(operation.response, rpc_pb2.LeaseKeepAliveResponse):
        return operation.response.TTL <= 0
    if isinstance(operation.response, rpc_pb2.LeaseTimeToLiveResponse):
        return not operation.response.grantedTTL
    return operation.error == LEASE_NOT_FOUND.message
