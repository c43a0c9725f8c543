"""Runs the event loop of a started node, and turns each fatal error into a restart or an exit code."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Iterator, Sequence
from time import monotonic

from raftkv_node.adr.errors import EXIT_NEWER, EXIT_PROVEN_LOST, LogError, LogFailed
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.errors import ConfigurationTooNew, LostLogError
from raftkv_node.server.datadir import damage
from raftkv_node.server.datadir.last_alive import LastAlive
from raftkv_node.server.integrity.deletions.deleted_files import DeletedFiles
from raftkv_node.server.integrity.divergence.disputes import DataRejected
from raftkv_node.server.lifecycle.exits import EXIT_FAILED, exit_after, exit_now, newer_configuration, record_loss
from raftkv_node.server.lifecycle.readiness import Readiness
from raftkv_node.server.lifecycle.shutdown import TRANSFER_SECONDS, shut_down, shutdown_step_seconds
from raftkv_node.server.lifecycle.signals import handle_signals
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.node.node import Node
from raftkv_node.server.repair_mode.offline_responder import OfflineResponder, poll_during
from raftkv_node.server.repair_mode.restart import hand_over, restart_process
from raftkv_node.server.runtime import systemd
from raftkv_node.server.runtime.conditions import SAVING_FILES
from raftkv_node.server.runtime.garbage_collection import GarbageCollection
from raftkv_node.server.runtime.heap import HeapTrimmer
from raftkv_node.server.runtime.huge_pages import HugePages
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.snapshots.receiver import RestartToInstall
from raftkv_node.store.errors import StoreError

SWITCH_SECONDS = 0.0005
"""Maximum time for which another thread may hold the GIL while the event loop waits. Python's default is 5 ms."""


def run_node(node: Node, logger: Logger, pending_signals: Sequence[int]) -> int:
    """Runs the event loop until a signal or an error stops it, and then exits the process."""
    threading.excepthook = node.internal_errors.report_thread
    handle_signals(node, logger, pending_signals)
    collector, trimmer = GarbageCollection(monotonic()), HeapTrimmer(monotonic())
    sys.setswitchinterval(SWITCH_SECONDS)
    with contextlib.suppress(AttributeError, OSError, RuntimeError):  # libc or a new thread may be unavailable
        HugePages(logger, node.metrics).start()
    try:
        with logger.muting_background_on_failure(), _saving_files_on_failure(node, logger):
            readiness, last_alive = Readiness(node, logger, monotonic()), LastAlive(node.config.data_dir, logger)
            while not node.stopping:
                if not last_alive.is_started and node.member is not None:
                    node.metrics.previous_stop_unix_seconds = last_alive.start(node.member.recorded_feature_level)
                node.turn()
                now = monotonic()
                if not readiness.is_announced:
                    readiness.check(now)
                collector.tick(now)
                trimmer.tick(now)
            systemd.notify("STOPPING=1", logger)
            return exit_now(shut_down(node, logger))
    except DataRejected as error:
        assert node.member is not None
        logger.warn("restarting to replace the rejected data", reason=str(error))
        try:
            hand_over(node.member, node.engine, shutdown_step_seconds(node.config, TRANSFER_SECONDS))
        except (OSError, LogError) as failure:
            return exit_after(failure, logger)
        restart_process(lambda: node.stopping)
        return exit_now(EXIT_FAILED)
    except RestartToInstall:
        logger.warn("restarting to install a snapshot, because two indexes do not fit in the memory limit")
        restart_process(lambda: node.stopping)
        return exit_now(EXIT_FAILED)
    except LostLogError as error:
        record_loss(node.config, node.identity, str(error), logger)
        logger.error("the log of this member is proven lost", reason=str(error))
        return exit_now(EXIT_PROVEN_LOST)
    except LogFailed as error:
        return exit_after(error, logger)
    except LogError as error:  # opening the log for a newly issued identity failed, or peers rejected this disk
        if error.exit_code == EXIT_PROVEN_LOST:
            record_loss(node.config, node.identity, str(error), logger)
        logger.error("exiting because this member cannot safely join its cluster", reason=str(error))
        return exit_now(error.exit_code)
    except ConfigurationTooNew as error:
        logger.error(
            "exiting because this member cannot safely join its cluster", reason=str(newer_configuration(error))
        )
        return exit_now(EXIT_NEWER)
    except (Failure, StoreError) as error:
        _restart_if_damaged(node, logger)
        return exit_after(error, logger)
    except BaseException as error:  # A panic of the engine is not an `Exception`.
        return exit_after(error, logger)


@contextlib.contextmanager
def _saving_files_on_failure(node: Node, logger: Logger) -> Iterator[None]:
    """Saves deleted files before an error exits or restarts the process that has their last copy (D32)."""
    try:
        yield
    except Exception as failure:
        try:
            if node.integrity is not None and node.retiring is None:
                _save_after_failure(node, node.integrity.deleted_files, logger, str(failure))
        except Exception as error:  # The first failure determines the exit code.
            logger.error("cannot check or save deleted files", reason=repr(error))
        raise


def _save_after_failure(node: Node, files: DeletedFiles, logger: Logger, failure: str) -> None:
    """Answers probes meanwhile, because a failed liveness probe would kill the process."""
    if files.needs_saving_after_failure():
        logger.error("postponing the exit", reason=files.describe(), failure=failure)
        responder = OfflineResponder(
            node.config,
            node.identity,
            node.engine,
            lambda _request: admin_pb2.Integrity(missing_files=files.describe()),
            files.metric_values,
            node.internal_errors,
            SAVING_FILES,
        )
        poll_during(files.save_after_failure, responder.poll)


def _restart_if_damaged(node: Node, logger: Logger) -> None:
    """Restarts the process in repair mode if the backend is known to be damaged. Returns otherwise."""
    if node.member is None or (cause := node.member.store.backend.damage) is None:
        return
    try:
        damage.write_marker(node.config.data_dir, damage.DamageMarker(str(cause)))
        logger.error("restarting in repair mode", reason=str(cause))
        hand_over(node.member, node.engine, shutdown_step_seconds(node.config, TRANSFER_SECONDS))
    except (OSError, LogError) as failure:
        logger.error("cannot restart in repair mode", reason=str(failure))
    else:
        restart_process(lambda: node.stopping)
