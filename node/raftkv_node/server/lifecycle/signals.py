"""Handles signals, first while the member starts and then while its event loop runs."""

from __future__ import annotations

import contextlib
import faulthandler
import os
import signal
import sys
from collections.abc import Iterator, Sequence

from raftkv_node.adr.errors import LogError
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.integrity.deletions.start_files import StartFiles
from raftkv_node.server.lifecycle.exits import exit_after
from raftkv_node.server.member.environment import MemberEnvironment
from raftkv_node.server.node.node import Node
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.output import drain, non_blocking_descriptor


class DeferredSigterm(MemberEnvironment):
    """Handles SIGTERM and deleted files during the start of a member.

    A log buffer may be deleted with its pod or its host, so a member that is stopped now must still drain it (D9).
    The signal is normally deferred until the event loop runs. Loading a large database takes longer than a pod's grace
    period, so during that step the member closes its log and exits at once. The store has not been written to.
    """

    def __init__(self, config: NodeConfig, logger: Logger) -> None:
        super().__init__()
        self._config = config
        self._is_starting = True
        self.start_files: StartFiles | None = None
        self._logger = logger
        self._idle_log: Log | None = None
        self.opened_log: tuple[Log, Recovered] | None = None
        """The log stays open for the repair if the store cannot be loaded."""
        self.pending: list[int] = []
        """The signals that the event loop has to handle."""
        signal.signal(signal.SIGTERM, self._handle)

    def _handle(self, number: int, _frame: object) -> None:
        self.pending.append(number)
        self._exit_if_loading()

    def open_log(self, options: LogOptions) -> tuple[Log, Recovered]:
        self.opened_log = super().open_log(options)
        if self._is_starting:
            self.start_files = StartFiles(self._config, self.opened_log[0], self._logger)
        return self.opened_log

    @contextlib.contextmanager
    def holding_files(self) -> Iterator[None]:
        """Saves deleted files if the start fails, and then closes them so that a defragmentation frees its space."""
        try:
            yield
        except Exception:
            self.save_files()
            raise
        finally:
            self._is_starting, self.start_files = False, None

    def save_files(self, is_database_loaded: bool = False) -> None:
        """Blocks until the files that were deleted since the log was opened are saved (D32)."""
        if (files := self.start_files) is not None:
            files.is_database_loaded = is_database_loaded
            with contextlib.suppress(OSError):  # The log and the backend report a failing disk themselves.
                if files.needs_saving():
                    files.save()

    @contextlib.contextmanager
    def loading_store(self, log: Log) -> Iterator[None]:
        self.save_files()  # Loading would otherwise create an empty database.
        self._require_directory()
        self._idle_log = log
        try:
            self._exit_if_loading()
            yield
        finally:
            self._idle_log = None
        self.save_files(is_database_loaded=True)
        self._require_directory()

    def _require_directory(self) -> None:
        if self.start_files is not None:
            self.start_files.require_directory()

    def _exit_if_loading(self) -> None:
        log = self._idle_log
        if log is None or not self.pending:
            return
        self._idle_log = None  # A second signal must not close the log again.
        self.save_files()
        try:
            log.close(clean=True)
        except LogError as error:
            exit_after(error, self._logger)
        self._logger.info("stopped before the database was loaded")
        drain()
        os._exit(0)  # Another thread may still be loading the store.


def handle_signals(node: Node, logger: Logger, pending_signals: Sequence[int]) -> None:
    """Installs the handlers of a running node, and acts on a signal that arrived during its start."""

    def stop(number: int, _frame: object) -> None:
        logger.info("stopping", signal=signal.Signals(number).name)
        node.stopping = True
        node.engine.wake()

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    if pending_signals:
        stop(pending_signals[0], None)


def print_stacks_on_signals() -> None:
    """Makes SIGUSR1 and SIGQUIT print the stacks of all threads, even if the event loop hangs. SIGQUIT then exits."""
    with contextlib.suppress(AttributeError, ValueError, OSError):  # Standard error may be closed.
        descriptor = non_blocking_descriptor(sys.stderr)
        faulthandler.register(signal.SIGUSR1, descriptor)
        faulthandler.register(signal.SIGQUIT, descriptor, chain=True)
