"""Invariants of production members, checked at every step against a simple model of the key space.

- The committed log is one sequence. The model applies each entry once, when the first member reports it as committed.
  Every member's results, revisions and hashes must match the model's at the same applied index.
- The state that a message acknowledges is durable when the message is sent. Entries that a backend has committed are
  durable in the member's own log.
"""

from __future__ import annotations

from typing import Any

from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.ready import Ready
from raftkv_node.raft.types import Entry, EntryType
from raftkv_node.store import commands
from raftkv_node.store.apply.state_machine import ApplyResult
from raftkv_node.store.commands import Batch
from raftkv_node.store.errors import EtcdError

from tests.faults.simulation.checks import Checks, Violation
from tests.faults.simulation.member import MemberNode
from tests.support.adr.invariants import ACKNOWLEDGED_IMPLIES_DURABLE
from tests.support.store.model import Model

REQUESTS: dict[int, tuple[Any, Any]] = {
    commands.PUT: (rpc_pb2.PutRequest, rpc_pb2.PutResponse),
    commands.DELETE_RANGE: (rpc_pb2.DeleteRangeRequest, rpc_pb2.DeleteRangeResponse),
    commands.TXN: (rpc_pb2.TxnRequest, rpc_pb2.TxnResponse),
    commands.COMPACT: (rpc_pb2.CompactionRequest, rpc_pb2.CompactionResponse),
}


def plain(answer: Any) -> Any:
    """Returns a response without its member-specific fields."""
    if hasattr(answer, "header"):
        copy = type(answer)()
        copy.CopyFrom(answer)
        copy.header.CopyFrom(rpc_pb2.ResponseHeader(revision=answer.header.revision))
        return copy
    return answer


class MemberChecks(Checks):
    """Additional invariants that apply only to production members."""

    def __init__(self) -> None:
        super().__init__()
        self.model = Model()
        self.data: list[bytes] = [b""]
        """The committed entries' data, by index."""
        self.expected: list[list[Any]] = [[]]
        """The expected response to each request of an entry, by index."""
        self.revisions: list[tuple[int, int]] = [(1, -1)]
        """Revision and compaction after each entry."""
        self.configurations: list[tuple[int, bytes]] = []
        """The committed configurations, by index."""
        self.answers: dict[bytes, Any] = {}
        """The response to each request in the log, keyed by its unique bytes."""
        self.seen: dict[int, tuple[int, int, int]] = {}
        """Each member's incarnation, and its last observed revision and compact revision."""
        self.batches: dict[tuple[int, int], int] = {}
        self.refused: set[bytes] = set()
        self.hashes: dict[int, bytes] = {}
        self.members: tuple[frozenset[int], ...] = ()

    # -- every step -------------------------------------------------------------------------------------------------

    def turn(self, node: Any, ready: Ready, nodes: Any) -> None:
        super().turn(node, ready, nodes)
        member = node.member
        store, log = member.store, member.log
        if not member.replica.installing:  # during an install, the durable state is ahead of the applied state
            ends = (log.first_index - 1, store.committed_index, store.applied_index, node.raft.commit_index)
            detail = f"{node.id}: released, in the backend, applied, committed are {ends}"
            self.require("INDEXES_IN_ORDER", list(ends) == sorted(ends), detail)
        revision, compacted = store.revision, store.compact_revision
        incarnation, known, known_compacted = self.seen.get(node.id, (0, 0, 0))
        if incarnation == node.incarnation:
            detail = f"{node.id}: revision {known} to {revision}, compacted {known_compacted} to {compacted}"
            self.require("KEYS_MONOTONIC", revision >= known and compacted >= known_compacted, detail)
        self.seen[node.id] = (node.incarnation, revision, compacted)

    def acknowledged(self, node: MemberNode, payload: bytes) -> None:
        """A write is answered: it is committed, so that it was durable on a quorum (COMMITTED_ON_QUORUM, at commit)."""
        known = payload in self.answers
        self.require(
            ACKNOWLEDGED_IMPLIES_DURABLE, known, f"{node.id} acknowledges {payload!r}, which no log has committed"
        )

    # -- log -----------------------------------------------------------------------------------------------------------

    def applied(self, node: Any, entries: Any) -> None:
        """Every member applies the same entries; the model applies each of them once."""
        for entry in entries:
            known = self.chains.setdefault(entry.index, entry.term)
            self.require("STATE_MACHINE_SAFETY", known == entry.term, f"index {entry.index} at {node.id}")
            if entry.index < len(self.data):
                same = self.data[entry.index] == entry.data
                self.require("STATE_MACHINE_SAFETY", same, f"index {entry.index} at {node.id} has other data")
                continue
            self.require("STATE_MACHINE_SAFETY", entry.index == len(self.data), f"{node.id} skips to {entry.index}")
            self._commit(entry)

    def _commit(self, entry: Entry) -> None:
        expected: list[Any] = []
        if entry.type == EntryType.CONFIG:
            self._reconfigured(Configuration.decode(entry.data))
        if entry.type == EntryType.NORMAL and entry.data:
            batch = commands.decode_batch(entry.data)
            first = self.batches.setdefault((batch.origin, batch.first_seq), entry.index)
            self.require("M16_APPLIED_ONCE", first == entry.index, f"one batch at {first} and {entry.index}")
            expected = [self._model(kind, payload) for kind, payload in zip(batch.kinds, batch.payloads, strict=True)]
        if entry.type == EntryType.CONFIG:
            self.configurations.append((entry.index, entry.data))
        self.data.append(entry.data)
        self.expected.append(expected)
        self.revisions.append((self.model.revision, self.model.compacted))

    def _reconfigured(self, configuration: Configuration) -> None:
        """Records a committed configuration. It is a membership change if the resulting members or roles differ."""
        members = (configuration.voters, configuration.learners, configuration.standbys)
        if not configuration.joint and members != self.members:
            self.members = members
            self.count("membership changes")

    def _model(self, kind: int, payload: bytes) -> Any:
        self.require("M16_REJECTED", payload not in self.refused, f"{payload!r} was refused, but is in the log")
        if kind == commands.MEMBER_ATTRIBUTES:
            return None
        if kind in (commands.PUT, commands.TXN):
            self.require("M16_APPLIED_ONCE", payload not in self.answers, f"{payload!r} is in the log twice")
        answer = self.model.apply(REQUESTS[kind][0].FromString(payload))
        self.answers[payload] = answer
        return answer

    # -- store ---------------------------------------------------------------------------------------------------------

    def was_applied(self, node: MemberNode, index: int, term: int, batch: Batch, result: ApplyResult) -> None:
        """Checks a member's responses and revision against the model after it applies an entry."""
        known = index < len(self.data) and self.chains[index] == term
        self.require("STATE_MACHINE_SAFETY", known, f"{node.id} applies ({term},{index}), which is not committed")
        revision, compacted = self.revisions[index]
        store = node.member.store
        same = result.revision == revision and store.compact_revision == compacted
        detail = f"{node.id} is at {result.revision} after {index}, compacted at {store.compact_revision}, "
        self.require("STATE_MACHINE_SAFETY", same, f"{detail}not at {revision} and {compacted}")
        results = result.results or []
        for kind, answer, expected in zip(batch.kinds, results, self.expected[index], strict=False):
            if isinstance(answer, bytes) and kind in REQUESTS:
                found = plain(REQUESTS[kind][1].FromString(answer))
                if found != expected:
                    raise Violation("STATE_MACHINE_SAFETY", f"{node.id} at {index}: {found} not {expected}")
            elif isinstance(answer, EtcdError):
                self.require("STATE_MACHINE_SAFETY", answer == expected, f"{node.id} at {index}: {answer}")

    def installed(self, node: MemberNode) -> None:
        """Checks an installed snapshot.

        The state must match the model, and the membership must reflect all changes committed up to that index,
        including removals (M4).
        """
        self.state(node)
        index = node.member.store.applied_index
        known = [data for at, data in self.configurations if at <= index]
        if known:
            removed = node.raft.committed_configuration[1].removed
            expected = Configuration.decode(known[-1]).removed
            detail = f"{node.id} installs a snapshot at {index}: removed are {sorted(removed)}, not {sorted(expected)}"
            self.require("M4_REMOVED_SET", removed >= expected, detail)
        self.count("snapshots installed")

    def state(self, node: MemberNode) -> None:
        """Checks that a member's state matches the model, and that members' hashes agree."""
        store = node.member.store
        index = store.applied_index
        read = store.start_range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
        found = rpc_pb2.RangeResponse.FromString(read if isinstance(read, bytes) else read.run())
        self.require("STATE_MACHINE_SAFETY", index < len(self.data), f"{node.id} has applied {index}")
        self.contents(f"{node.id} at {index}", found, self.revisions[index][0], b"\0", b"\0")
        known = self.hashes.setdefault(index, node.hash_kv())
        self.require("STATE_MACHINE_SAFETY", known == node.hash_kv(), f"{node.id} at {index} has another hash")
        self.count("states compared")

    def contents(self, who: str, found: rpc_pb2.RangeResponse, revision: int, key: bytes, end: bytes) -> None:
        """Checks that a read matches the model at its revision."""
        there = revision < len(self.model.history) and found.header.revision == revision
        self.require("STATE_MACHINE_SAFETY", there, f"{who} shows revision {found.header.revision}, not {revision}")
        state = self.model.history[revision]
        expected: list[KeyValue] = [state[one] for one in self.model.keys(state, key, end)]
        detail = f"{who}: {[kv.key for kv in found.kvs]}, expected {[kv.key for kv in expected]} at {revision}"
        self.require("STATE_MACHINE_SAFETY", list(found.kvs) == expected, detail)

    def store_committed(self, node: MemberNode) -> None:
        """D14: a backend commit never passes the durable index of the member's own log."""
        index = node.committed_index = node.member.store.committed_index
        kept = f"{node.id} has committed {index}, its log begins at {node.member.log.first_index}"
        replaced = node.member.replica.installing  # then a snapshot that is durable explains the gap (D15)
        self.require("D14_SEGMENTS_KEPT", replaced or node.member.log.first_index <= index + 1, kept)
        self.require("FAILED", node.member.store.failed is None, f"{node.member.store.failed}")
        if index and not replaced:
            durable = node.log.durable_term(index)
            detail = f"{node.id} has committed up to {index}, in its log is {durable}, not {self.chains[index]}"
            self.require("D14_COMMIT_BEHIND_LOG", durable == self.chains[index], detail)
            self.count("backend commits")

    def opened(self, node: MemberNode) -> None:
        """Checks D13 and D15 at every start."""
        store, log = node.member.store, node.member.log
        flags = store.backend.env.flags()
        self.require("D13_SYNCED", bool(flags["sync"] and flags["metasync"]), f"{flags}")
        gap = f"{node.id}: log {log.first_index} to {log.last_index}, applied {store.applied_index}"
        self.require("D15_NO_GAP", log.first_index - 1 <= store.applied_index <= log.last_index, gap)
        lost = f"{node.id} had committed {node.committed_index}, now it has applied {store.applied_index}"
        self.require("D13_SYNCED", store.applied_index >= node.committed_index, lost)
        if log.first_index > 1:
            self.count("recovered without released segments")
        self.state(node)
        self.count(f"recovered by row {node.member.storage.recovered.row}")
        if node.member.storage.recovered.torn_tail_bytes:
            self.count("torn tails")

    # -- messages ------------------------------------------------------------------------------------------------------

    def promised(self, node: MemberNode, message: Message) -> None:
        """D4: a vote or acknowledgement is durable before it is sent. M5: a member that is not admitted sends none."""
        if message.term != node.raft.term or message.reject:
            return
        if message.type in (MessageType.VOTE, MessageType.VOTE_RESPONSE, MessageType.APPEND_RESPONSE):
            self.require("M5_TAKES_PART", node.member.may_vote, f"{node.id} sends {message} before it takes part")
        if message.type in (MessageType.VOTE, MessageType.VOTE_RESPONSE):
            vote = node.id if message.type == MessageType.VOTE else message.to
            found = node.log.durable.hard_state[:2]
            self.require("D4_VOTE_DURABLE", found == (message.term, vote), f"{node.id} sends {message}, has {found}")
        elif message.type == MessageType.APPEND_RESPONSE and message.index:
            durable = node.log.durable_term(message.index)
            term = node.raft.term_at(message.index)
            detail = f"{node.id} acknowledges ({term},{message.index}), durable is {durable}"
            self.require("D4_ACK_DURABLE", term in (-1, durable), detail)
