"""The read path of a member, with a fake engine and with workers that run when the test lets them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Any

from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services.reads import ReadService
from raftkv_node.server.services.worker_reads import WorkerReads
from raftkv_node.server.streams.chunked_ranges import ChunkedRanges
from raftkv_node.store import commands
from raftkv_node.store.store import Store

from tests.support.server.connections import Connections
from tests.support.server.workers import Workers


class Engine(Connections):
    """Records responses in the order in which they are completed."""

    def __init__(self) -> None:
        self.responses: dict[int, bytes] = {}
        self.errors: dict[int, str] = {}
        self.parts: dict[int, list[bytes]] = {}
        self.announced_bytes: dict[int, int] = {}
        self.stream_bytes = 0
        """The queue size that is reported for each part."""

    def reply(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        self.responses.update(zip(call_ids, messages, strict=True))

    def reply_joined(self, call_id: int, parts: Sequence[bytes]) -> None:
        self.reply([call_id], [b"".join(parts)])

    def reply_errors(self, errors: Sequence[tuple[int, int, str]]) -> None:
        self.errors.update({call_id: text for call_id, _, text in errors})

    def reply_in_parts(self, call_id: int) -> None:
        self.parts[call_id] = []

    def stream_send_part(self, call_id: int, message_bytes: int, part: bytes) -> int:
        assert (message_bytes > 0) == (not self.parts[call_id])
        self.announced_bytes.setdefault(call_id, message_bytes)
        self.parts[call_id].append(part)
        return self.stream_bytes

    def stream_close(self, call_id: int, code: int, message: str) -> None:
        if code:
            self.errors[call_id] = message
        else:
            self.responses[call_id] = b"".join(self.parts[call_id])
            assert len(self.responses[call_id]) == self.announced_bytes[call_id]


class Server:
    """An empty store and the services that read it."""

    def __init__(self, directory: Path, memory: MemoryBudget, chunk_bytes: int, cache_bytes: int = 8 << 20) -> None:
        self.store = Store.open(directory, cluster_id=1, member_id=2, start_thread=False, value_cache_bytes=cache_bytes)
        self.store.set_term(1)
        self.now = 0.0
        engine: Any = Engine()
        workers: Any = Workers()
        self.engine, self.workers, self.answers, self.metrics = engine, workers, Responses(engine), Metrics()
        self.queues = Queues(Clients(engine, self.metrics, {}, ()))
        jobs = ClientJobs(workers.submit, self.queues, count().__next__)  # Each job takes one second.
        self.chunked = ChunkedRanges(self.store, engine, workers, jobs, memory, chunk_bytes, lambda: self.now)
        self.worker_reads = WorkerReads(memory, jobs, workers, self.answers, self.chunked, lambda: self.now, lambda: 0)
        self.reads = ReadService(self.store, self.queues, self.worker_reads, self.answers)

    def apply(self, kind: int, request: Any) -> None:
        batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((kind,)), [request.SerializeToString()]))
        self.store.apply(self.store.applied_index + 1, 1, batch, None, True)

    def put(self, key: bytes, value: bytes) -> None:
        self.apply(commands.PUT, rpc_pb2.PutRequest(key=key, value=value))

    def send(self, first_id: int, request: Any, calls: int = 1, current_user_of: Any = None) -> None:
        """Queues reads with consecutive call IDs, as if their read index were applied."""
        method = Method.RANGE if isinstance(request, rpc_pb2.RangeRequest) else Method.TXN
        batch = Calls(method, list(range(first_id, first_id + calls)), [request.SerializeToString()] * calls, 0.0)
        batch.current_user_of = current_user_of
        self.reads.add(batch, [(call_id, request) for call_id in batch.call_ids], None)

    def cancel(self, call_ids: set[int]) -> None:
        self.queues.cancel(call_ids)
        for call_id in call_ids:
            self.worker_reads.cancel(call_id)
            self.chunked.closed(call_id)

    def turn(self, deadline: float = float("inf")) -> None:
        """Runs a turn, but no worker. With a `deadline` of 0, its time for reads is already used up."""
        self.queues.turn += 1
        self.reads.serve(deadline, False)
        self.answers.flush()

    def finish(self) -> None:
        """Runs a turn, a tick and all worker jobs."""
        self.turn()
        self.queues.tick(self.now)
        self.worker_reads.advance()
        while self.workers.work():
            pass
        self.answers.flush()

    def response(self, call_id: int) -> rpc_pb2.RangeResponse:
        return rpc_pb2.RangeResponse.FromString(self.engine.responses[call_id])

    def keys_of(self, call_id: int) -> list[bytes]:
        return [kv.key for kv in self.response(call_id).kvs]
