"""Applies a member's own log to a store while the member is not running."""

from __future__ import annotations

from pathlib import Path
from time import sleep
from typing import Final

from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.adr.log import Log
from raftkv_node.adr.segments import READ_CHUNK_BYTES
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.types import Entry
from raftkv_node.server.consensus.applier import apply_offline
from raftkv_node.server.consensus.failed_entry import raise_for
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.store.store import Store

BACKPRESSURE_POLL_SECONDS: Final = 0.01


def open_for_replay(config: NodeConfig, directory: Path) -> Store:
    """Opens a store whose cache and commit queue fit the member's memory limit."""
    memory = MemoryBudget.for_limit(config.memory_limit)
    return Store.open(
        directory,
        quota_backend_bytes=config.quota_backend_bytes,
        value_cache_bytes=memory.value_cache_bytes,
        buffer_limit_bytes=memory.backend_buffer_bytes,
    )


def replay_log(store: Store, log: Log, last_index: int) -> None:
    """Applies the entries up to `last_index` with bounded memory. The store's backend thread must be running."""
    while store.applied_index < last_index:
        stored = log.read_entries(store.applied_index + 1, last_index + 1, READ_CHUNK_BYTES)
        if not stored:
            raise Refused(Refusal.CORRUPT, f"entry {store.applied_index + 1} is missing from the log")
        for item in stored:
            while store.backpressure:
                if store.failed is not None:
                    raise store.failed
                sleep(BACKPRESSURE_POLL_SECONDS)
            entry = Entry(item.term, item.index, item.kind, item.payload)
            try:
                apply_offline(store, entry)
            except Exception as error:
                raise_for(entry, error)
