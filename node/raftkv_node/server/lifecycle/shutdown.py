"""Stops a node gracefully.

Clients cannot retry a write that has failed, so a healthy member serves unary calls until its clients have obeyed a
GOAWAY. The waits for a successor and for clients are limited, because a supervisor's SIGKILL can lose a log buffer.
"""

from __future__ import annotations

from threading import Event
from time import monotonic

from raftkv_node.api.errors import STOPPED
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.types import Role
from raftkv_node.server.lifecycle.retirement import retire
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.member.member import Member
from raftkv_node.server.node.node import Node
from raftkv_node.server.runtime.conditions import WRITE_NOT_ACCEPTED, Condition
from raftkv_node.server.runtime.log import Logger
from raftkv_node.util.threads import daemon

TRANSFER_SECONDS = 2.0
DRAIN_SECONDS = 3.0
MAX_SHUTDOWN_STEP_SECONDS = 10.0
"""Limit for each of those waits under a long election timeout. The log must still be drained within a grace period."""
LAST_RESPONSES_SECONDS = 1.5
"""Time after the drain in which the engine delivers the errors of the remaining calls."""
POLL_SECONDS = 0.05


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
            _refuse_calls(node)
            logger.warn("postponing the shutdown", reason=files.describe())
        node.run(until=lambda: files.may_exit() or (store.backend.damage is not None and not files.is_directory_gone))
    if not files.may_exit():  # A defragmentation cannot copy damaged records, but the save after a failure can.
        raise Failure(f"the database is damaged, and {files.describe()}")


def shut_down(node: Node, logger: Logger) -> int:
    """Shuts down gracefully: transfers leadership, finishes calls, and closes the store and the log cleanly."""
    member = node.member
    if member is not None:
        member.begin_shutdown()
    if not _can_serve(node):
        _refuse_calls(node)
    node.health.broadcast()
    if member is not None and node.retiring is None:
        _transfer_leadership(node, member)
        _save_deleted_files(node, logger)  # Probes still reach a member that has to wait here.
    _drain_clients(node)
    if member is not None and node.retiring is None:
        _save_deleted_files(node, logger)  # The drain may have acknowledged writes to a file that was deleted since.
    node.request_logs.close()
    node.workers.close()
    if node.retiring is not None:
        retire(node, node.retiring, logger)
        return 0
    if member is not None:
        member.log.keeps_buffered_records = Condition.LOG_DAMAGED in member.conditions
        member.close()
        if member.log.zeroing_error:
            remedy = "delete the file to remove the values in it"
            logger.warn("cannot zero the drained log buffer", reason=member.log.zeroing_error, remedy=remedy)
    logger.info("stopped")
    return 0


def _can_serve(node: Node) -> bool:
    """Returns whether new calls can finish. A stopping follower keeps the ID of a leader that has exited."""
    member = node.member
    if member is None or node.refusal() is not None or node.retiring is not None:
        return False
    is_cut_off = not member.connected and member.configuration.all_voters != {member.raft.id}
    return member.leader.is_expected(monotonic()) and not is_cut_off


def _refuse_calls(node: Node) -> None:
    """Rejects new calls, and those that wait for the member's start."""
    node.conditions.report_if(Condition.STOPPING, True)
    node.resume_waiting(monotonic())
    node.answers.flush()


def _transfer_leadership(node: Node, member: Member) -> None:
    """Serves until a successor is elected. The first choice may be stopping too, so it is reviewed in every turn."""
    raft = member.raft
    if raft.role not in (Role.LEADER, Role.CANDIDATE):
        return
    deadline = monotonic() + shutdown_step_seconds(node.config, TRANSFER_SECONDS)
    while member.leader_id in (0, raft.id) and member.connected and monotonic() < deadline:
        if raft.is_leader and not raft.transfer_leader(member.transfer_target()):
            return
        if raft.has_ready() and not member.replica.blocked:
            node.engine.wake()  # An idle turn would send the request only at the next tick.
        node.turn()


def _drain_clients(node: Node) -> None:
    """Closes the listeners, sends GOAWAY, and serves until all clients have left or the drain time is over."""
    drain_seconds = shutdown_step_seconds(node.config, DRAIN_SECONDS)
    deadline = monotonic() + drain_seconds
    is_closed = Event()

    def close_engine() -> None:
        try:
            node.engine.shutdown(drain_seconds + LAST_RESPONSES_SECONDS)
        finally:
            is_closed.set()
            node.engine.wake()

    daemon("shutdown", close_engine).start()
    frontend = node.frontend
    while not is_closed.is_set():
        node.health.close_streams(STOPPED)
        if frontend is None:  # A turn could accept an identity, even after a retirement.
            _reject_next_batch(node)
            continue
        frontend.end_waiting_calls(STOPPED)
        is_overdue = monotonic() >= deadline
        if is_overdue or not _can_serve(node):
            _refuse_calls(node)
        if is_overdue:
            assert node.services is not None
            node.services.passwords.abandon(WRITE_NOT_ACCEPTED)
            frontend.reject_unproposed_writes()
            frontend.abandon()
        node.answers.flush()
        node.turn()
    node.request_logs.drain(node.engine.poll(0.0))
    if frontend is not None:
        frontend.abandon()


def _reject_next_batch(node: Node) -> None:
    batch = node.engine.poll(POLL_SECONDS)
    node.request_logs.drain(batch)
    for _, call_ids, _, _ in batch.unary:
        node.answers.fail(call_ids, STOPPED)
    node.answers.flush()
