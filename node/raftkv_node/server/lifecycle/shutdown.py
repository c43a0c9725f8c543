"""Stops a node gracefully."""

from __future__ import annotations

from time import monotonic

from raftkv_node.config import (
    NodeConfig,
)
from raftkv_node.server.lifecycle.retirement import retire
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.node.node import Node
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.log import Logger
from raftkv_node.util.threads import daemon

TRANSFER_SECONDS = 2.0
DRAIN_SECONDS = 3.0
MAX_SHUTDOWN_STEP_SECONDS = 10.0
"""Limit for each of those waits under a long election timeout. The log must still be drained within a grace period."""


def shutdown_step_seconds(config: NodeConfig, minimum_seconds: float) -> float:
    """Returns the timeout of a shutdown step that needs round trips to other members."""
    return min(max(minimum_seconds, config.election_timeout / 1000), MAX_SHUTDOWN_STEP_SECONDS)


def _save_deleted_files(node: Node, logger: Logger) -> None:
    """Runs until the deleted files are saved, unless the whole data directory is gone (D32)."""
    assert node.integrity is not None and node.member is not None
    files, store = node.integrity.deleted_files, node.member.store
    files.prepare_exit()
    node.run(until=lambda: files.may_exit() or bool(files.describe()))
    if not files.may_exit():
        if not files.is_directory_gone:
            logger.warn("postponing the shutdown", reason=files.describe())
        node.run(until=lambda: files.may_exit() or (store.backend.damage is not None and not files.is_directory_gone))
    if not files.may_exit():  # A defragmentation cannot copy damaged records, but the save after a failure can.
        raise Failure(f"the database is damaged, and {files.describe()}")


def shut_down(node: Node, logger: Logger) -> int:
    """Shuts down gracefully: transfers leadership, finishes calls, and closes the store and the log cleanly."""
    member, frontend = node.member, node.frontend
    node.conditions.report_if(Condition.STOPPING, True)
    node.resume_waiting(monotonic())  # rejects the calls that wait for the member's start
    node.answers.flush()
    if member is not None and frontend is not None and node.retiring is None:
        target = member.transfer_target()
        if target and member.raft.transfer_leader(target):
            deadline = monotonic() + shutdown_step_seconds(node.config, TRANSFER_SECONDS)
            node.run(until=lambda: not member.raft.is_leader or monotonic() >= deadline)
        deadline = monotonic() + shutdown_step_seconds(node.config, DRAIN_SECONDS)
        node.run(until=lambda: not frontend.busy or monotonic() >= deadline)
        _save_deleted_files(node, logger)
        frontend.abandon()
        node.answers.flush()
    stopper = daemon("shutdown", lambda: node.engine.shutdown(DRAIN_SECONDS / 2))
    stopper.start()
    while stopper.is_alive():
        node.request_logs.drain(node.engine.poll(0.05))
    stopper.join()
    node.request_logs.drain(node.engine.poll(0.0))
    node.request_logs.close()
    node.workers.close()
    if node.retiring is not None:
        retire(node, node.retiring, logger)
        return 0
    if member is not None:
        member.close()
    logger.info("stopped")
    return 0
