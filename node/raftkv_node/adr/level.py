"""The durability levels, ordered from weakest to strongest (D12). The `environment` module defines and detects them."""

from __future__ import annotations

from enum import StrEnum


class Level(StrEnum):
    PROCESS = "process"
    KERNEL = "kernel"
    POWER = "power"

    @property
    def rank(self) -> int:
        return list(Level).index(self)
