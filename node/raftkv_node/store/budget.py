"""The work budget that lets a long log entry pause, so that the event loop can serve other work.

A command whose cost grows with the data is a generator. It reports its work with `Budget.spend`, and yields None when
that returns True. Its last value is its result. `apply.state_machine` describes the state of the store during a pause.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, final

from raftkv_node.store.yielding import yield_gil

SLICE_KEYS: Final = 250
"""Keys that are processed between two opportunities to pause. A slice takes a few tenths of a millisecond."""
BYTES_PER_KEY: Final = 4096
"""Reading or copying this many bytes counts as processing one key."""


@final
class Budget:
    """Counts the work of the entry that is being applied, and decides when it pauses."""

    __slots__ = ("must_pause", "response_bytes", "slice_keys", "spent_keys")

    def __init__(self) -> None:
        self.slice_keys = SLICE_KEYS
        self.must_pause: Callable[[], bool] | None = None
        """Called after each slice. If None, the entry never pauses."""
        self.spent_keys = 0
        """The work done in the current slice."""
        self.response_bytes = 0
        """The size of the records that were read for the responses of the current entry."""

    def spend(self, keys: int) -> bool:
        """Records that `keys` keys were processed. Returns True if the command must pause now."""
        self.spent_keys += keys
        if self.spent_keys < self.slice_keys:
            return False
        self.spent_keys = 0
        yield_gil()
        return self.must_pause is not None and self.must_pause()

    def count_read(self, size_bytes: int) -> None:
        """Records that `size_bytes` of stored values were parsed. The next `spend` takes them into account."""
        self.spent_keys += size_bytes // BYTES_PER_KEY

    def count_response(self, size_bytes: int) -> None:
        """Records that `size_bytes` were read for a response. The next `spend` takes them into account."""
        self.response_bytes += size_bytes
        self.count_read(size_bytes)
