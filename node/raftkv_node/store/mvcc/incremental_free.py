"""Frees a large state in small steps on a separate thread.

Freeing millions of keys at once would block all threads until it finished. This module is never compiled
(`docs/internals/map.md`), because other threads can only acquire the GIL between interpreted instructions.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import Any

from raftkv_node.store.sorted_keys import SortedKeys
from raftkv_node.util.threads import daemon


class Lifetime:
    """A sentinel that only its owning state references, so it is finalized when that state's last reader is done."""

    __slots__ = ("__weakref__",)


def free_after(
    lifetime: Lifetime, tables: Sequence[dict[bytes, Any]], key_sets: Sequence[SortedKeys], lists: Sequence[list[Any]]
) -> None:
    """Empties the given containers on a separate thread once `lifetime` is finalized, except at process exit."""
    weakref.finalize(lifetime, _free_in_background, tables, key_sets, lists).atexit = False


def _free_in_background(
    tables: Sequence[dict[bytes, Any]], key_sets: Sequence[SortedKeys], lists: Sequence[list[Any]]
) -> None:
    def free() -> None:
        for key_set in key_sets:
            key_set.free_incrementally()
        for items in lists:
            while items:
                items.pop()
        for table in tables:
            while table:
                table.popitem()

    daemon("store-free", free).start()
