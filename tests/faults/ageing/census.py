"""Measures the resources of a process, and compares two such measurements."""

from __future__ import annotations

import ctypes
import gc
import os
import sys
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

from raftkv_node.adr.volume import BALLAST_FILE

Census = Counter[str]
SLACK_ITEMS = 32
"""The fluctuation of one container. A leak of one item per round exceeds it in the shortest run."""
SLACK = {
    "objects": 3000,
    "object bytes": 1 << 20,
    "native heap bytes": 4 << 20,
    "frozen garbage": 0,
    "descriptors": 8,
    "threads": 8,
    "files": SLACK_ITEMS,
    "file bytes": 4 << 20,
    "database bytes": 2 << 20,
}
"""The fluctuation of each total."""
_LIBC = ctypes.CDLL(None)
_CONTAINERS = (list, dict, set, frozenset, deque, tuple)


class _MallocInfo(ctypes.Structure):
    _fields_ = (("fields", ctypes.c_size_t * 10),)


def container_sizes(objects: Iterable[object]) -> Census:
    """Returns the items in the containers of RaftKV's instances and modules, by attribute."""
    sizes = Census()
    for one in objects:
        kind = type(one)
        owner = vars(one).get("__name__", "") if kind is ModuleType else f"{kind.__module__}.{kind.__name__}"
        if owner.startswith("raftkv_"):
            for name in (*getattr(one, "__dict__", ()), *getattr(kind, "__slots__", ())):
                if not name.startswith("__") and isinstance(value := getattr(one, name, None), _CONTAINERS):
                    sizes[f"{owner}.{name}"] += len(value)
    return sizes


def reachable(root: object, outside: object) -> list[object]:
    """Returns the data that `root` refers to, other than through code or `outside`."""
    found, pending = {}, [root]
    while pending:
        one = pending.pop()
        if id(one) not in found and one is not outside and not callable(one) and not isinstance(one, ModuleType):
            found[id(one)] = one
            pending += gc.get_referents(one)
    return list(found.values())


@patch.object(gc, "freeze", lambda: None)  # The event loop would hide all objects again.
def of_process() -> Census:
    """Measures this process. Frozen garbage consists of cycles that a member would never free, and it stays alive."""
    gc.collect()
    if gc.get_freeze_count():
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.unfreeze()
        gc.collect()
        gc.set_debug(0)
    heap_bytes, tracked = _native_heap_bytes(), gc.get_objects()
    assert any(one is sys.modules for one in tracked), "old objects are hidden"
    census = container_sizes(tracked)
    objects = {id(one): one for one in tracked}
    while tracked := [one for one in gc.get_referents(*tracked) if id(one) not in objects and not gc.is_tracked(one)]:
        objects.update((id(one), one) for one in tracked)
    census["objects"], census["object bytes"] = len(objects), sum(map(sys.getsizeof, objects.values()))
    census["native heap bytes"], census["frozen garbage"] = heap_bytes, len(gc.garbage)
    census.update(f"frozen {getattr(one, '__qualname__', type(one).__name__)}" for one in gc.garbage)
    census["descriptors"] = len(list(Path("/proc/self/fd").iterdir()))
    census["threads"] = len(list(Path("/proc/self/task").iterdir()))
    objects.clear()
    return census


def _native_heap_bytes() -> int:
    """Returns the bytes that glibc has allocated, which include the engine's. Other C libraries report 0."""
    if (mallinfo := getattr(_LIBC, "mallinfo2", None)) is None:
        return 0
    mallinfo.restype = _MallocInfo
    _, _, _, _, mapped_bytes, _, _, used_bytes, _, _ = mallinfo().fields
    return mapped_bytes + used_bytes


def of_directory(directory: Path) -> Census:
    census = Census()
    for parent, _, names in os.walk(directory):
        for name in set(names) - {BALLAST_FILE}:
            with suppress(FileNotFoundError):
                census["database bytes" if name == "data.mdb" else "file bytes"] += Path(parent, name).stat().st_size
                census["files"] += 1
    return census


def growth(young: Census, old: Census, slack: Mapping[str, int] = SLACK) -> list[str]:
    """Describes each figure that has grown by more than its fluctuation."""
    grown = (
        name
        for name in sorted(old)
        if old[name] - young[name] > slack.get(name, 0 if name.startswith("frozen ") else SLACK_ITEMS)
    )
    return [f"{name} grew from {young[name]} to {old[name]}" for name in grown]
