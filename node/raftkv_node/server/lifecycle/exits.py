"""The ways in which a member exits, during its start or later."""

from __future__ import annotations

import contextlib
import os
import sys
import traceback

from raftkv_node.adr import os_errors
from raftkv_node.adr.errors import Newer
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.errors import ConfigurationTooNew
from raftkv_node.server.consensus.failed_entry import EntryFailed
from raftkv_node.server.datadir import data_loss
from raftkv_node.server.datadir.identity import (
    Identity,
)
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.runtime.faults import has_fatal_type
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.output import drain
from raftkv_node.store.errors import StoreError

EXIT_FAILED = 72
"""Exit code of a node that stopped because it could not continue safely."""


def exit_now(code: int) -> int:
    """Flushes the pending log lines and exits. It marks nothing clean.

    Python's finalization is skipped, because it aborts the process if a thread is inside bcrypt or other Rust code.
    """
    drain()
    os._exit(code)


def print_traceback(error: BaseException) -> None:
    """Prints the traceback of an unexpected exit. The reason must follow, because the operator reads the last line."""
    if isinstance(error, Failure) and error.__cause__ is None:
        return  # The member has decided to stop, and the message is complete.
    with contextlib.suppress(OSError):
        if not isinstance(error, EntryFailed):
            traceback.print_exception(error)
            return
        cause = error.__cause__
        while cause is not None:  # The messages are omitted, because they may quote a value.
            frames = "".join(traceback.format_tb(cause.__traceback__))
            print(f"Traceback (most recent call last):\n{frames}{type(cause).__name__}", file=sys.stderr)
            cause = cause.__cause__


def reason_of(error: BaseException) -> str:
    """Returns the message of an error that stops the member, or also the type of an unforeseen one."""
    return str(error) if has_fatal_type(error) or isinstance(error, StoreError) else repr(error)


def exit_after(error: BaseException, logger: Logger) -> int:
    """Exits with `EXIT_FAILED`, after printing the traceback and logging the reason."""
    print_traceback(error)
    logger.error("exiting after a fatal error", reason=reason_of(error))
    return exit_now(EXIT_FAILED)


def newer_configuration(error: ConfigurationTooNew) -> Newer:
    return Newer("a configuration in the log", str(error))


def record_loss(config: NodeConfig, identity: Identity, reason: str, logger: Logger) -> None:
    """Records a proven log loss on disk before the process exits, because a supervisor may miss the exit code."""
    try:
        data_loss.note(config, identity, reason)
    except OSError as error:
        logger.error("cannot record the data loss in the data directory", reason=os_errors.describe_error(error))
