"""A real `Node` on a fake engine, whose batches and ticks a test supplies. It requires interpreted modules."""

from __future__ import annotations

import io
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from raftkv_node.config.loading import parse_arguments
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.datadir.identity import load_or_format
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.lifecycle.start import _load_signed_tokens, identity_of
from raftkv_node.server.node.node import Node
from raftkv_node.server.runtime.log import Logger

from tests.support.polling import wait_until
from tests.support.server.single_member import Engine
from tests.support.storage import durability_variables


class SteppedNode:
    """The only member of an open cluster. Unary calls that pass all stages are recorded instead of served."""

    def __init__(self, directory: Path, *flags: str) -> None:
        directory.mkdir(exist_ok=True)
        config = parse_arguments(
            ["--data-dir", str(directory), "--memory-limit=256Mi", *flags], durability_variables(directory)
        )
        self.engine: Any = Engine()
        self.engine.stats = lambda: defaultdict(int)
        self.engine.connection_memory_bytes = lambda: 0
        self.engine.stream_close = lambda *status: self.engine.reply_errors([status])
        self.log = io.StringIO()
        identity = identity_of(config, load_or_format(directory, config.number, config.name))
        logger = Logger(stream=self.log)
        self.node: Any = Node(config, *identity, self.engine, logger, signer=_load_signed_tokens(config, logger))
        self.member = self.node.member
        wait_until("the feature level", lambda: self._turns() == FEATURE_LEVEL)
        self.now = 0.0
        self.served: list[Calls] = []
        self.node.frontend.kv.handle = self.node.calls._serve_each = self.served.append

    def _turns(self) -> int:
        for _ in range(100):
            self.node.turn()
        return int(self.member.feature_level)

    @property
    def served_ids(self) -> list[int]:
        return [call_id for calls in self.served for call_id in calls.call_ids]

    @property
    def errors(self) -> dict[int, str]:
        """The error message of each failed call or stream."""
        self.node.answers.flush()
        return dict(self.engine.errors)

    def call(self, method: int, call_id: int, message: bytes = b"") -> None:
        self.node.calls.dispatch(Calls(method, [call_id], [message], self.now))

    def event(self, *event: Any) -> None:
        self.node._handle_batch(SimpleNamespace(unary=[], events=[event], peer=[]), self.now)

    def finish_reads(self) -> None:
        """Resumes the calls that wait for a linearizable read, such as changes that are authorized after one."""
        wait_until("the reads", lambda: not (self.node.frontend.advance(self.now) or self.member.reads.waiting))

    def tick(self, now: float) -> None:
        self.now = now
        self.node.queues.tick(now)
        self.node.resume_waiting(now)


@contextmanager
def stepped_node(directory: Path, *flags: str) -> Iterator[SteppedNode]:
    stepped = SteppedNode(directory, *flags)
    try:
        yield stepped
    finally:
        stepped.node.workers.close()
        stepped.member.close(clean=False)
