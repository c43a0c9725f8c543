"""Classifies the errors that clients receive. A fault, a configured limit or the store's state must explain each."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass

from grpc import StatusCode
from raftkv_node.server.consensus.copy_limits import COPIES_EXCEED_MEMORY
from raftkv_node.server.metrics.counters import GRPC_CODES
from raftkv_node.server.node.repair_mode import WRITE_NOT_ACCEPTED
from raftkv_node.server.runtime.faults import DAMAGED
from raftkv_node.server.services.locks import SESSION_EXPIRED
from raftkv_node.server.services.worker_reads import APPLIED_BUT_EXCEEDS_MEMORY, EXCEEDS_MEMORY
from raftkv_node.store import errors

from tests.chaos.configuration import Epoch
from tests.chaos.members import ChaosMember
from tests.chaos.schedule import LARGE_VALUE_KINDS, Kind
from tests.support.combined.requests import STATE_ERRORS

NEVER_SENT = "failed to connect to all addresses"
QUOTA_EXCEEDED = "raftkv: quota exceeded"
NO_SPACE_FOR_COPY = "raftkv: defragmentation needs"
LOGIN_REQUIRED = (errors.INVALID_AUTH_TOKEN.message, errors.AUTH_OLD_REVISION.message)
REFUSALS = (
    *STATE_ERRORS,
    *LOGIN_REQUIRED,
    *(one.message for one in (errors.NO_SPACE, errors.TOO_MANY_REQUESTS, errors.PERMISSION, EXCEEDS_MEMORY)),
    QUOTA_EXCEEDED,
    NEVER_SENT,
    WRITE_NOT_ACCEPTED.message,
    COPIES_EXCEED_MEMORY.message,
)
"""Beginnings of the errors after which a write must never take effect."""
MIN_WAIT_SECONDS = 1.0
"""etcd's client does not retry a write after an error that only RaftKV has, so a member must hold the call first."""
_NEED_NO_WAIT = ("RangeStream", "LeaseKeepAlive", "Defragment")
"""Streams, which clients reopen after any error, and the RPC that reports the errors of a disk."""
CLIENT_CODES = ("Canceled", "DeadlineExceeded")
"""A client decides on these statuses itself, possibly while the response is on its way."""
NO_RESPONSE = "no response"


def received_status(code: StatusCode, message: str) -> str:
    """Returns the name of a failed call's status, or `NO_RESPONSE` if the gRPC library may have created the error."""
    name = GRPC_CODES[code.value[0]]
    return name if message.startswith(("etcdserver:", "raftkv:")) and name not in CLIENT_CODES else NO_RESPONSE


@dataclass(frozen=True)
class Failure:
    """A call that returned an error."""

    member: ChaosMember
    user: str
    rpc: str
    invoked: float
    seconds: float
    code: StatusCode
    message: str

    def __str__(self) -> str:
        call = f"{self.rpc} on {self.member.name} at {self.invoked:.2f}"
        return f"{call} failed after {self.seconds:.2f} s with {self.code.name}: {self.message}"


def explanation(failure: Failure, epoch: Epoch, faults: Set[Kind] | None) -> str | None:
    """Returns the cause of a failure, or None if the cluster should have served the call.

    `faults` holds the kinds that the round had injected when the call failed. It is None after the recovery.
    """
    message, setup = failure.message, failure.member.setup
    during_faults, kinds = faults is not None, faults or frozenset()
    overloaded, no_space = message == errors.TOO_MANY_REQUESTS.message, message == errors.NO_SPACE.message
    too_large = message in (EXCEEDS_MEMORY.message, COPIES_EXCEED_MEMORY.message, APPLIED_BUT_EXCEEDS_MEMORY.message)
    timed_out = failure.code is StatusCode.DEADLINE_EXCEEDED
    premature = (
        message.startswith("raftkv:") and failure.seconds < MIN_WAIT_SECONDS and failure.rpc not in _NEED_NO_WAIT
    )
    disconnected = failure.code is StatusCode.UNKNOWN and message.startswith("Stream removed")  # from gRPC itself
    unavailable = disconnected or (failure.code is StatusCode.UNAVAILABLE and not premature)
    causes = {
        "state of the store": message in STATE_ERRORS,
        "expired lock session": failure.rpc == "Lock" and message == SESSION_EXPIRED.message,
        "outdated token": epoch.auth and message in LOGIN_REQUIRED,
        "permissions": failure.user != "root" and message == errors.PERMISSION.message,
        "prefix quota": epoch.prefix_quota_keys and message.startswith(QUOTA_EXCEEDED),
        "database quota": epoch.database_quota_mib and no_space,
        "memory limit": setup.memory_limit_mib and kinds & LARGE_VALUE_KINDS and too_large,
        "full queue": kinds & LARGE_VALUE_KINDS and overloaded,
        "full disk": Kind.DISK_FULL in kinds and message.startswith(NO_SPACE_FOR_COPY),
        "fault": during_faults and (unavailable or timed_out),
        "damaged database": Kind.DAMAGE in kinds and message == DAMAGED.message,
        "removed member": failure.member.gone and failure.code is StatusCode.UNAVAILABLE,
        "previous release": setup.previous_release,
    }
    return next((cause for cause, applies in causes.items() if applies), None)
