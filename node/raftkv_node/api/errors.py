"""etcd's membership and availability errors. Errors about stored data are in `store/errors.py`."""

from __future__ import annotations

from raftkv_node.store.errors import (
    FAILED_PRECONDITION,
    INVALID_ARGUMENT,
    NOT_FOUND,
    PERMISSION_DENIED,
    UNAVAILABLE,
    EtcdError,
)


def _error(code: int, text: str) -> EtcdError:
    return EtcdError(code, "etcdserver: " + text)


NOT_OPEN = EtcdError(UNAVAILABLE, "raftkv: the cluster is not open to clients yet")
AWAITS_AUTH = EtcdError(UNAVAILABLE, "raftkv: the cluster rejects clients until authentication is enabled")
CROSS_ORIGIN_REQUEST = EtcdError(
    PERMISSION_DENIED,
    "raftkv: a browser sent this request for a page of another origin, or for a page with a DNS name and without TLS; "
    "enable authentication, or serve the page and the API under one https origin",
)

# Membership.
MEMBER_NOT_FOUND = _error(NOT_FOUND, "member not found")
MEMBER_EXISTS = _error(FAILED_PRECONDITION, "member ID already exist")
PEER_URLS_EXIST = _error(FAILED_PRECONDITION, "Peer URLs already exists")
NOT_ENOUGH_STARTED_MEMBERS = _error(FAILED_PRECONDITION, "re-configuration failed due to not enough started members")
NOT_A_LEARNER = _error(FAILED_PRECONDITION, "can only promote a learner member")
LEARNER_NOT_READY = _error(FAILED_PRECONDITION, "can only promote a learner member which is in sync with leader")
TOO_MANY_LEARNERS = _error(FAILED_PRECONDITION, "too many learner members in cluster")
NOT_SUPPORTED_FOR_LEARNER = _error(FAILED_PRECONDITION, "rpc not supported for learner")
BAD_LEADER_TRANSFEREE = _error(FAILED_PRECONDITION, "bad leader transferee")
NOT_LEADER = _error(FAILED_PRECONDITION, "not leader")
WRONG_DOWNGRADE_FORMAT = _error(INVALID_ARGUMENT, "wrong downgrade target version format")
INVALID_DOWNGRADE_TARGET = _error(INVALID_ARGUMENT, "invalid downgrade target version")
NO_DOWNGRADE = _error(FAILED_PRECONDITION, "no inflight downgrade job")

# Availability.
NO_LEADER = _error(UNAVAILABLE, "no leader")
LEADER_CHANGED = _error(UNAVAILABLE, "leader changed")
STOPPED = _error(UNAVAILABLE, "server stopped")
TIMEOUT = _error(UNAVAILABLE, "request timed out")
TIMEOUT_LEADER_FAILURE = _error(UNAVAILABLE, "request timed out, possibly due to previous leader failure")
TIMEOUT_CONNECTION_LOST = _error(UNAVAILABLE, "request timed out, possibly due to connection lost")
TIMEOUT_WAITING_FOR_APPLIED_INDEX = _error(
    UNAVAILABLE, "request timed out, waiting for the applied index took too long"
)
UNHEALTHY = _error(UNAVAILABLE, "unhealthy cluster")

_LEARNER_UNAVAILABLE = _error(UNAVAILABLE, "rpc not supported for learner")


def learner_error(client_api_version: bytes | None) -> EtcdError:
    """Returns the "not supported for learner" error that makes this client version try its next endpoint.

    etcd 3.6 changed the status code of this error, and clients compare the code.
    """
    return _LEARNER_UNAVAILABLE if client_api_version in (b"3.4", b"3.5") else NOT_SUPPORTED_FOR_LEARNER


DATA_DISPUTED = "raftkv: the data of this member is disputed"
"""An entry in the errors of a Status response (D22). `raftkv follow` depends on its text."""
