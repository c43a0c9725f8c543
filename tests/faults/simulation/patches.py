"""Patches the module-level limits and file operations that a `SimEnvironment` does not provide.

The limits are small enough for a run to reach them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from raftkv_node.adr import held_files, next_generation
from raftkv_node.adr import log as log_module
from raftkv_node.server.consensus import replica as replica_module
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.peers import generations as openings_module
from raftkv_node.server.services import reads as read_service_module
from raftkv_node.server.snapshots import receiver as receiving_module
from raftkv_node.server.snapshots import sender as sending_module
from raftkv_node.store import recovery as recovery_module
from raftkv_node.store.backend import snapshot as snapshot_module

from tests.faults.simulation.disk import SimRing
from tests.faults.simulation.fakes import InlineExecutor

if TYPE_CHECKING:
    from tests.faults.simulation.member import SimulatedWorld

CHUNK_BYTES = 600
SMALL_TRANSFERS = {"CHUNK_BYTES": CHUNK_BYTES, "WINDOW_BYTES": 4 * CHUNK_BYTES, "MAX_TRANSFERS": 2}
SHORT_TRANSFER_WAITS = {
    "STALL_SECONDS": 5.0,
    "BASE_TIMEOUT_SECONDS": 15.0,
    "RESEND_SECONDS": 0.3,
    "RESEND_MAXIMUM_SECONDS": 1.0,
    "RETRY_SECONDS": 0.2,
    "RETRY_MAXIMUM_SECONDS": 1.0,
}
DEFAULT_TRANSFER_WAITS = {name: getattr(sending_module, name) for name in SHORT_TRANSFER_WAITS}
MAX_HELD_SEGMENTS = 256
"""A run must not depend on the machine's limit on file descriptors."""
CLOCK_STEP_SECONDS = 0.0001
"""Each clock read advances time by this much, so that work uses up a turn's budgets deterministically."""


@contextlib.contextmanager
def installed(world: SimulatedWorld) -> Iterator[None]:
    """Applies the patches and the injected bugs. File operations use the disk of `world.starting`."""

    def token_bytes(size: int) -> bytes:
        return world.starting.rng.randbytes(size)

    patches: dict[Any, dict[str, Any]] = {
        replica_module: {
            "WINDOW_ENTRIES": world.setup.window_entries,
            "COMPACT_EVERY_ENTRIES": world.setup.window_entries // 3,
        },
        sending_module: SMALL_TRANSFERS | ({} if world.setup.default_waits else SHORT_TRANSFER_WAITS),
        receiving_module: {"CHUNK_BYTES": CHUNK_BYTES, "QUEUE_BYTES": 4 * CHUNK_BYTES},
        snapshot_module: {
            "PIECE_BYTES": CHUNK_BYTES // 2,
            "SINK_BYTES": 2 * CHUNK_BYTES,
            "ThreadPoolExecutor": lambda *_: InlineExecutor(),
        },
        read_service_module: {"monotonic": world.clock, "READS_PER_SLICE": 1},
        identities: {"Files": lambda: world.starting.files},
        openings_module: {"Files": lambda: world.starting.files},
        next_generation: {
            "Ring": lambda path, *rest: SimRing(world.starting.place, path, *rest),
            "secrets": SimpleNamespace(token_bytes=token_bytes),
        },
        held_files: {"max_held_segments": lambda: MAX_HELD_SEGMENTS},
        recovery_module: {"run_at_low_priority": lambda _name, job: job()},
        log_module.Log: {"_start_thread": lambda *_: None},
    }
    with contextlib.ExitStack() as stack:
        for where, replaced in [*patches.items(), *world.injected.items()]:
            stack.enter_context(patch.multiple(where, **replaced))
        yield


class Clock:
    """The simulated clock, which advances slightly on each read."""

    def __init__(self, world: SimulatedWorld) -> None:
        self._world = world
        self._moment, self._reads = 0.0, 0

    def __call__(self) -> float:
        moment = self._world.seconds()
        if moment != self._moment:
            self._moment, self._reads = moment, 0
        self._reads += 1
        return moment + self._reads * CLOCK_STEP_SECONDS
