"""Contains internal errors in the handling of one request. Its caller gets an error, and other clients are
unaffected."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from google.protobuf.message import DecodeError

from raftkv_node.store.errors import DATA_LOSS, INTERNAL, UNAVAILABLE, EtcdError, StoreDamaged

INTERNAL_FAULT = EtcdError(INTERNAL, "raftkv: internal error while handling this request; see the member's log")
DAMAGED = EtcdError(UNAVAILABLE, "raftkv: this member is repairing its damaged database; retry or use another member")
REQUIRES_DAMAGED_VALUE = EtcdError(
    UNAVAILABLE,
    "raftkv: the write was refused because it compares or keeps a value that is damaged on this member; retry after "
    "the repair, or overwrite the key",
)
APPLIED_BUT_DAMAGED = EtcdError(
    DATA_LOSS,
    "raftkv: the request was applied, but its response needs a value that is damaged on this member; read the keys "
    "instead of repeating the request",
)
REQUEST_FAULTS = (ArithmeticError, AttributeError, DecodeError, LookupError, TypeError, ValueError, StoreDamaged)
"""Exception types that indicate a bug in the handling of one request. Before a write is proposed, such a bug affects
only its caller. It must not stop the node, because the client would retry the request on every other member. A broken
invariant, log or store raises none of these types, and does stop the node. A read of damaged data also fails only its
request, and the backend has already recorded the damage for the repair."""


def error_for(fault: Exception) -> EtcdError:
    """Returns the error for the caller whose request has raised one of `REQUEST_FAULTS`."""
    return DAMAGED if isinstance(fault, StoreDamaged) else INTERNAL_FAULT


class RequestFault(Exception):
    """Reports that a worker hit one of `REQUEST_FAULTS`. The request's caller has already received an error."""

    def __init__(self, method: int, error: Exception) -> None:
        super().__init__(method, error)
        self.method = method
        self.error = error


@contextmanager
def fault_guard(method: int, respond: Callable[[EtcdError], object]) -> Iterator[None]:
    """Context manager for the code that handles one request on a worker thread.

    On one of `REQUEST_FAULTS`, it passes an error to `respond` for the request's caller, and raises
    `RequestFault`.
    """
    try:
        yield
    except REQUEST_FAULTS as error:
        respond(error_for(error))
        raise RequestFault(method, error) from error


@contextmanager
def read_guard(method: int, respond: Callable[[EtcdError], object]) -> Iterator[None]:
    """A `fault_guard` that also passes an `EtcdError` to `respond`. Every read of keys on a worker runs inside it."""
    with fault_guard(method, respond):
        try:
            yield
        except EtcdError as error:
            respond(error.fresh())
