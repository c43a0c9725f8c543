"""Decides which exceptions stop a member, and contains all others.

A bug in the handling of one request must not stop the member, because the client would retry the request on every other
member. Each step of a request therefore runs in one of the guards below, also when it follows a wait. The caller gets
an error, and the event loop logs and counts the exception (`internal_errors.py`).
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

import lmdb

from raftkv_node._engine import LogCorrupt
from raftkv_node.adr.errors import LogError
from raftkv_node.raft.errors import ConfigurationTooNew, LostLogError
from raftkv_node.raft.invariants import InvariantViolation
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.interrupted_changes import has_interrupted_change
from raftkv_node.server.runtime.workers import ShuttingDown
from raftkv_node.store.errors import DATA_LOSS, INTERNAL, UNAVAILABLE, EtcdError, StoreDamaged, StoreError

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


class Fatal(Exception):
    """Base class of the server's own errors that no guard contains."""


_VIOLATED_INVARIANTS = (InvariantViolation, LostLogError)
_FAILED_STORAGE = (LogError, LogCorrupt, StoreError, lmdb.Error)
"""This includes `IndexBroken`, an error while the index changes."""
_REASONS_TO_EXIT = (Fatal, ConfigurationTooNew, ShuttingDown)


def is_fatal(error: BaseException) -> bool:
    """Returns whether the member must not continue after `error`."""
    return has_fatal_type(error) or has_interrupted_change(error)


def has_fatal_type(error: BaseException) -> bool:
    """Returns whether `error` is fatal wherever it was raised."""
    if isinstance(error, StoreDamaged):
        return False  # The backend has already recorded the damage for the repair (D19).
    if isinstance(error, OSError):
        return error.errno == errno.EIO
    return isinstance(error, (*_VIOLATED_INVARIANTS, *_FAILED_STORAGE, *_REASONS_TO_EXIT))


def error_for(fault: Exception) -> EtcdError:
    """Returns the error for the caller whose request has raised `fault`. Raises `fault` instead if it is fatal."""
    if is_fatal(fault):
        raise fault
    return DAMAGED if isinstance(fault, StoreDamaged) else INTERNAL_FAULT


class RequestFault(Exception):
    """Reports a contained exception to the event loop. `method` is an RPC's number, or the name of other work."""

    def __init__(self, method: int | str, error: Exception, user: str = "") -> None:
        super().__init__(method, error)
        self.method = method
        self.error = error
        self.user = user


class FaultQueue(Protocol):
    """The part of `Workers` that passes exceptions to the event loop."""

    failures: deque[Exception]


def contain(workers: FaultQueue, method: int | str, error: Exception, user: str = "") -> EtcdError:
    """Reports `error` and returns the error for the caller, or raises `error` if it is fatal. Safe on any thread."""
    response = error_for(error)
    workers.failures.append(RequestFault(method, error, user))
    return response


def guarded(workers: FaultQueue, call: Call, step: Callable[..., None]) -> Callable[..., None]:
    """Wraps a step that the event loop runs after a wait, so that an exception fails only `call`."""

    def run(*arguments: object) -> None:
        try:
            step(*arguments)
        except Exception as error:
            call.error(contain(workers, call.method, error, call.user))

    return run


@contextmanager
def fault_guard(method: int, respond: Callable[[EtcdError], object], user: str = "") -> Iterator[None]:
    """Context manager for the code that handles one request on a worker thread.

    It passes an `EtcdError` to `respond`. After any other exception that is not fatal, it passes the caller's error to
    `respond`, and raises `RequestFault`.
    """
    try:
        yield
    except EtcdError as error:
        respond(error.fresh())
    except Exception as error:
        respond(error_for(error))
        raise RequestFault(method, error, user) from error
