"""The keys that a command applies to: prefixes, exact keys or patterns."""

from __future__ import annotations

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from raftkv_node.store.backend.prefix_metrics import prefix_end
from raftkv_node.util.key_text import key_text

EXACT, GLOB = "--exact", "--glob"
_SEPARATORS: Final = (b"", b"/", b":")


class Keys(NamedTuple):
    """A range of keys, with the meaning of the fields in etcd's requests."""

    key: bytes
    range_end: bytes = b""

    @staticmethod
    def under(prefix: bytes) -> Keys:
        """Returns the keys that start with `prefix`."""
        return Keys(prefix or b"\0", prefix_end(prefix) or b"\0")

    def include(self, key: bytes) -> bool:
        """Returns whether the key is in the range."""
        return key == self.key or (key > self.key and (self.range_end == b"\0" or key < self.range_end))


class Selection:
    """The keys that match any of several names. `mode` is `EXACT`, `GLOB`, or empty if the names are prefixes."""

    def __init__(self, names: Sequence[bytes], mode: str = "") -> None:
        if mode and not all(names):
            raise ValueError(f"{mode} requires a key or pattern that is not empty")
        self.names, self.mode = sorted(set(names)), mode
        self.ranges: list[Keys] = []
        """Disjoint ranges in ascending order that contain the keys. The user must be permitted to read them."""
        for keys in sorted(map(self._range, self.names), key=lambda keys: (keys.key, not keys.range_end)):
            if not (self.ranges and self.ranges[-1].include(keys.key)):
                self.ranges.append(keys)

    def __str__(self) -> str:
        return ", ".join(f'"{key_text(name)}"' for name in self.names)

    def _range(self, name: bytes) -> Keys:
        literal = re.split(rb"[*?[]", name)[0] if self.mode == GLOB else name
        return Keys(name) if self.mode and literal == name else Keys.under(literal)

    def matches(self, name: bytes, key: bytes) -> bool:
        """Returns whether the given name selects the key."""
        if self.mode == GLOB:
            return fnmatchcase(key, name)
        return key == name if self.mode == EXACT else key.startswith(name)

    def include(self, key: bytes) -> bool:
        """Returns whether any name selects the key."""
        return any(self.matches(name, key) for name in self.names)

    def splits_name(self, key: bytes) -> bool:
        """Returns whether the key is selected only by a prefix that ends inside a name, as `user/1` in `user/10`."""
        return not self.mode and not any(
            name[-1:] in _SEPARATORS or key[len(name) : len(name) + 1] in _SEPARATORS
            for name in self.names
            if key.startswith(name)
        )
