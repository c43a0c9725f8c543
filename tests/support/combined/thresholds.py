"""Internal thresholds that a seed may shrink, so that small data takes the code paths of large data.

No threshold changes the result of a request, so the members of one cluster may use different values. mypyc inlines
constants, so shrinking requires a process whose server and store are interpreted.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import random
import re
import sys
from collections.abc import Iterator, Mapping
from types import ModuleType
from unittest.mock import patch

from raftkv_node import compiled

PACKAGE = "raftkv_node"
KIB = 1 << 10

THRESHOLDS: Mapping[str, Mapping[str, tuple[float, ...]]] = {
    "paused entries": {
        "store.budget.SLICE_KEYS": (1, 2, 8),
        "store.budget.BYTES_PER_KEY": (256, 4 * KIB),
        "server.member.member.APPLY_BUDGET_SECONDS": (0.0, 0.0002),
        "store.mvcc.state.MAX_PAUSED_EVENTS": (2, 20),
        "store.apply.state_machine.MAX_PAUSED_CHUNK_RECORDS": (2, 20),
        "store.mvcc.quotas.COUNTED_KEYS": (2, 20),
        "store.lease.state.MAX_UNORDERED_KEYS": (1, 4),
    },
    "deferred responses": {
        "store.apply.deferred.MAX_INLINE_KEYS": (1, 4),
        "store.apply.deferred.MAX_INLINE_RANGE_BYTES": (256, 8 * KIB),
        "store.apply.deferred.MAX_INLINE_BYTES": (KIB, 32 * KIB),
    },
    "cold reads": {
        "store.mvcc.cache.INITIAL_CAPACITY_BYTES": (256, 4 * KIB),
        "store.mvcc.cache.SMALL_RECORDS_CAPACITY_BYTES": (256, 4 * KIB),
        "store.mvcc.cache.MISS_WINDOW_KEYS": (2, 20),
        "store.reads.cold.SCAN_BYTES": (256, 4 * KIB),
        "store.mvcc.cached_reader.INLINE_KEYS": (2, 20),
        "store.mvcc.cached_reader.INLINE_BYTES": (256, 8 * KIB),
        "store.mvcc.cursor.SLICE_KEYS": (1, 3, 16),
        "store.mvcc.cursor.SLICE_BYTES": (KIB, 64 * KIB),
        "store.reads.cold.PART_BYTES": (64, 4 * KIB),
    },
    "prefetch limits": {
        "store.apply.prefetch.MAX_PREFETCH_RECORDS": (2, 20),
        "server.consensus.prefetch.MAX_PREFETCH_ENTRIES": (2, 8),
    },
    "responses in parts": {
        "server.services.worker_reads.SMALL_RESPONSE_BYTES": (256, 4 * KIB),
        "server.streams.range_streams.TOTAL_CHUNK_BYTES": (4 * KIB, 32 * KIB),
        "server.streams.range_streams.MIN_CHUNK_BYTES": (KIB,),
        "store.reads.range_stream.FIRST_KEYS": (1, 3),
    },
    "watch replays": {
        "store.watch.cached_history.MAX_CACHED_EVENTS": (1, 4),
        "store.watch.catch_up.RETAINED_EVENTS": (2, 50),
        "store.watch.catch_up.RESYNC_WATCHERS": (1, 3),
        "store.watch.resync_job.SLICE_RECORDS": (2, 10),
        "store.watch.resync_job.JOB_RECORDS": (10, 50),
        "store.watch.resync_job.JOB_BYTES": (8 * KIB, 64 * KIB),
        "store.watch.watchers.MANY_CHANGES": (2, 10),
        "store.mvcc.state.MAX_EVENT_PREV_BYTES": (256, 16 * KIB),
    },
    "index and purge slices": {
        "store.sorted_keys.CHUNK_KEYS": (4, 16),
        "store.sorted_keys.MERGE_THRESHOLD_KEYS": (4, 16),
        "store.sorted_keys.UNSORTED_KEYS": (2, 4),
        "store.mvcc.compaction.SWEEP_KEYS": (2, 10),
        "store.mvcc.compaction.SWEEP_RECORDS": (10, 50),
        "store.backend.reader.SLICE_RECORDS": (4, 32),
    },
    "lease batches": {
        "server.leases.lessor.MAX_EXPIRING": (2, 8),
        "server.leases.lessor.PLACED_PER_TURN": (1, 4),
        "server.leases.lessor.CHECKPOINT_SECONDS": (1, 3),
        "server.services.leases.MAX_INLINE_ITEMS": (1, 4),
    },
    "compression": {"server.consensus.compression.MIN_REQUEST_BYTES": (128, 512)},
    "backpressure": {
        "server.fairness.large_txns.LARGE_TXN_BYTES": (128, KIB),
        "server.fairness.large_txns.LARGE_BATCH_BYTES": (256, 2 * KIB),
        "server.fairness.write_load.BUSY_COST": (4, 32),
        "server.fairness.write_load.FULL_ENTRY_COST": (32, 64),
    },
}
"""The candidate values of each constant, in groups that are shrunk together."""


def draw(rng: random.Random, share: float = 0.6) -> dict[str, float]:
    """Returns small values for about `share` of the groups. The result can be serialized as JSON."""
    groups = [group for group in THRESHOLDS.values() if rng.random() < share]
    return {name: rng.choice(values) for group in groups for name, values in group.items()}


@contextlib.contextmanager
def shrunk(values: Mapping[str, float]) -> Iterator[None]:
    """Sets constants, also in the modules that import them. Enter it before a member is created.

    Raises `AttributeError` for a constant that no longer exists.
    """
    importlib.import_module(f"{PACKAGE}.server.lifecycle")  # A module that is imported later would keep a small value.
    for path in values:
        importlib.import_module(f"{PACKAGE}.{path}".rpartition(".")[0])
    modules = [module for name, module in sys.modules.items() if name.startswith(f"{PACKAGE}.")]
    with contextlib.ExitStack() as stack:
        for path, value in values.items():
            module_name, _, name = f"{PACKAGE}.{path}".rpartition(".")
            if compiled(module_name):
                raise RuntimeError(f"{module_name} is compiled, so {name} cannot be changed: run the sources")
            owner = importlib.import_module(module_name)
            original = getattr(owner, name)
            for module in modules:
                if module is owner or (vars(module).get(name) is original and _imports(module, name)):
                    stack.enter_context(patch.object(module, name, value))
        yield


@functools.cache
def _imports(module: ModuleType, name: str) -> bool:
    """Returns False if the module defines its own constant of that name."""
    return not re.search(rf"^{name}\b", inspect.getsource(module), re.MULTILINE)
