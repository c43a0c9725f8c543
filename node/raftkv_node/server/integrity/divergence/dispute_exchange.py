"""Exchanges the record of a dispute with the other members, and stores it. Also runs in repair mode."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from raftkv_node.pb.peer_pb2 import DisputeRecord
from raftkv_node.server.datadir.dispute import Entry, StoredDispute
from raftkv_node.server.integrity.steps import DISPUTE, Runner, Steps
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.log import Logger

EXCHANGE_SECONDS: Final = 1.0
WRITE_RETRY_SECONDS: Final = 5.0


class DisputeExchange:
    """`peers` returns the members to exchange the record with, and `removed` the IDs whose removal is committed.

    `holders` returns the members that may have a record. An unreadable record requires the entries of all of them.
    `leader` returns the leader's ID and its term.
    """

    def __init__(
        self,
        dispute: StoredDispute,
        runner: Runner,
        logger: Logger,
        peers: Callable[[], list[int]],
        removed: Callable[[], Collection[int]],
        holders: Callable[[], Collection[int]],
        leader: Callable[[], tuple[int, int]] = lambda: (0, 0),
    ) -> None:
        self._leader = leader
        self._dispute = dispute
        self._runner = runner
        self._logger = logger
        self._peers = peers
        self._removed = removed
        self._holders = holders
        self._awaited: set[int] = set()
        self._responded = {dispute.member_id}
        if dispute.read_error:
            logger.warn(
                "cannot read the record of a dispute",
                file=str(dispute.path),
                reason=dispute.read_error,
                remedy="start all other members, because all data counts as disputed until each has sent its record",
            )
        runner.start(self._spread())
        runner.start(self._store())

    def _spread(self) -> Steps[None]:
        """Runs forever. A member that has missed the end of a dispute learns of it from the responses."""
        while True:
            yield lambda: self._runner.now > 0 and self._is_due()
            self._dispute.merge({}, self._removed())
            if self._responded.issuperset(self._holders()):
                self._dispute.mark_complete()
            for peer in self._peers():
                if peer not in self._awaited:  # A paused member must not delay the others.
                    self._runner.start(self._exchange_with(peer))
            yield from self._await_change()

    def _is_due(self) -> bool:
        """After a dispute has ended, `Dispute.may_install_from` still requires one exchange in each term."""
        dispute, leader = self._dispute, self._leader()
        if dispute.is_open or dispute.read_error:
            return True
        return bool(dispute.entries) and dispute.fetched_from != leader and leader[0] in self._peers()

    def _await_change(self) -> Steps[None]:
        sent = self._dispute.entries, self._peers()  # A returning peer may bring another choice.
        return self._runner.sleep(EXCHANGE_SECONDS, unless=lambda: (self._dispute.entries, self._peers()) != sent)

    def _exchange_with(self, peer: int) -> Steps[None]:
        self._awaited.add(peer)
        leader, term = self._leader()
        for record in (yield from self._runner.ask([peer], DISPUTE, self._encode(), DisputeRecord)).values():
            self._merge(record)
            self._responded.add(peer)
            if peer == leader:
                self._dispute.fetched_from = (leader, term)
        self._awaited.remove(peer)

    def serve(self, call: Call, message: bytes) -> None:
        """Merges a peer's record, and responds with the result. Raises `DecodeError`."""
        self._merge(DisputeRecord.FromString(message))
        call.ok(self._encode().SerializeToString())

    def _encode(self) -> DisputeRecord:
        entries = self._dispute.entries.items()
        return DisputeRecord(entries={member: DisputeRecord.Entry(**entry._asdict()) for member, entry in entries})

    def _merge(self, record: DisputeRecord) -> None:
        entries = {member: Entry(sent.version, sent.group, sent.rejected) for member, sent in record.entries.items()}
        self._dispute.merge(entries, self._removed())

    def _store(self) -> Steps[None]:
        """Runs forever."""
        while True:
            yield lambda: not self._dispute.is_stored
            try:
                yield from self._runner.work(self._dispute.write)
            except OSError as error:
                self._logger.warn("cannot store the record of a dispute, retrying", reason=str(error))
                yield from self._runner.sleep(WRITE_RETRY_SECONDS)

    def await_stored(self) -> Steps[bool]:
        """Returns whether the record has become durable in time."""
        dispute = self._dispute
        yield from self._runner.sleep(WRITE_RETRY_SECONDS, unless=lambda: dispute.is_stored)
        return dispute.is_stored
