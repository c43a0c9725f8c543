"""Turns the member into a scale model, in which 8 KiB stand for 1 MiB, and measures the memory of its data.

Every large constant of the server and the store whose name ends in `_BYTES` is divided by `SCALE`, as are the memory
limit, the quota and the sizes of values. A new byte limit therefore needs no entry here. A limit that counts requests
or records keeps its value, so it admits as many large values as in production and exceeds the scaled memory limit.
"""

from __future__ import annotations

import contextlib
import dataclasses
import gc
import sys
import time
import tracemalloc
from collections.abc import Callable, Iterator
from types import FrameType, FunctionType, ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import patch

from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET, resident_bytes

SCALE = 128
MIB = (1 << 20) // SCALE
SCALED_BYTES = range(256 << 10, 1 << 30)
"""Smaller constants are mostly sizes in formats. Larger ones mean "unlimited"."""
INTERPRETER_BYTES = 64 * MIB
"""The part of the memory limit that a process without data occupies."""
MIN_COUNTED_BYTES = 256
"""Smaller objects are not counted, because their overhead is not scaled."""
INTERNED_TABLE_BYTES = {32 + (4 << bits) + 16 * ((2 << bits) // 3) for bits in range(16, 24)}
"""The sizes of CPython's table of interned strings. Any job may reallocate it, depending on the process's history."""
PACKAGES = ("raftkv_node.server", "raftkv_node.store", "raftkv_node.api")


@contextlib.contextmanager
def scaled(clock: Callable[[], float], used_bytes: Callable[[], int]) -> Iterator[None]:
    """Replaces the byte limits, the clocks and the measurement of memory, in globals and in default arguments."""
    modules = [module for name, module in sys.modules.items() if name.startswith(PACKAGES)]
    replacements: dict[int, Any] = {
        id(time.monotonic): clock,
        id(time): SimpleNamespace(monotonic=clock, time=clock, sleep=lambda _: None),
        id(resident_bytes): used_bytes,
    }
    members = [(module, name, value) for module in modules for name, value in vars(module).items()]
    limits = [(module, name, value) for module, name, value in members if _is_limit(name, value)]
    with contextlib.ExitStack() as stack:
        budget = {name: size // SCALE for name, size in dataclasses.asdict(DEFAULT_BUDGET).items()}
        stack.enter_context(patch.multiple(DEFAULT_BUDGET, **budget))
        for module, name, value in members:
            if id(value) in replacements:
                stack.enter_context(patch.object(module, name, replacements[id(value)]))
        for module, name, value in limits:
            replacements[id(value)] = value // SCALE
            stack.enter_context(patch.object(module, name, value // SCALE))
        for module, _, value in members:
            for function in vars(value).values() if isinstance(value, type) else (value,):
                if isinstance(function, FunctionType) and function.__module__ == module.__name__:
                    _replace_defaults(function, replacements, stack)
        yield


def _replace_defaults(function: FunctionType, replacements: dict[int, Any], stack: contextlib.ExitStack) -> None:
    if positional := function.__defaults__:
        stack.callback(setattr, function, "__defaults__", positional)
        function.__defaults__ = tuple(replacements.get(id(value), value) for value in positional)
    if keywords := function.__kwdefaults__:
        stack.callback(setattr, function, "__kwdefaults__", keywords)
        function.__kwdefaults__ = {name: replacements.get(id(value), value) for name, value in keywords.items()}


def _is_limit(name: str, value: object) -> bool:
    return name.endswith("_BYTES") and isinstance(value, int) and value in SCALED_BYTES


def reachable_bytes(root: object, boundary: tuple[type, ...]) -> int:
    """Returns the size of the byte strings that `root` keeps alive. Instances of `boundary` are not entered.

    Neither is the Raft core, because its compiled form hides references and would change the run of a seed.
    """
    skipped = (int, float, str, type, ModuleType, FunctionType, FrameType, *boundary)
    is_entered: dict[type, bool] = {}
    seen: set[int] = set()
    total, level = 0, [root]
    while level:
        found, level = gc.get_referents(*level), []
        for item in found:
            kind = type(item)
            if kind not in is_entered:
                is_entered[kind] = not (issubclass(kind, skipped) or kind.__module__.startswith("raftkv_node.raft"))
            if is_entered[kind] and id(item) not in seen:
                seen.add(id(item))
                if kind is not bytes and kind is not bytearray:
                    level.append(item)
                elif len(item) >= MIN_COUNTED_BYTES:
                    total += len(item)
    return total


def peak_bytes(job: Callable[[], None]) -> int:
    """Runs a job, and returns the maximum of the memory that it has allocated at a time."""
    tracemalloc.start()
    try:
        job()
        remaining, peak = tracemalloc.get_traced_memory()
        blocks = tracemalloc.take_snapshot().traces if remaining >= min(INTERNED_TABLE_BYTES) else ()
        return peak - sum(block.size for block in blocks if block.size in INTERNED_TABLE_BYTES)
    finally:
        tracemalloc.stop()
