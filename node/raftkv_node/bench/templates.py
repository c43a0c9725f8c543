"""Request templates: serialized protobuf messages with placeholders that the native load generator fills in.

The generator does not know the message types. To locate a placeholder, the message is serialized again with only that
placeholder changed, and the differing bytes give its position. This module therefore assumes nothing about the protobuf
encoding, except that each placeholder has a fixed length.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

_STAMP_BYTES = 16
_FRESH_BYTES = 8
_VARINT_BYTES = 10
# The native generator scatters key numbers by multiplying them by `_SPREAD`. `_GATHER` is the modular inverse.
_SPREAD = 0x9E37_79B9_7F4A_7C15
_GATHER = pow(_SPREAD, -1, 1 << 64)
# Both numbers encode as ten-byte varints. Their last bytes are equal, and all other bytes differ.
_NUMBERS = (-1, -(1 << 63))


class Message(Protocol):
    """Any protobuf message."""

    def SerializeToString(self) -> bytes: ...


@dataclass(frozen=True)
class Shape:
    """The layout of a workload's keys and values: the key prefix and the sizes."""

    prefix: bytes
    key_bytes: int
    value_bytes: int

    @property
    def digits(self) -> int:
        """The number of hexadecimal digits at the end of a key that encode the key's number."""
        return min(16, self.key_bytes - len(self.prefix))

    @property
    def stem(self) -> bytes:
        """The part that all keys share: the prefix, padded with zeros so that keys have the configured length."""
        return self.prefix + b"0" * (self.key_bytes - len(self.prefix) - self.digits)

    def key(self, number: int) -> bytes:
        """Returns the key for a key number when keys are scattered (not `ordered`)."""
        return b"%s%0*x" % (self.stem, self.digits, number * _SPREAD % 16**self.digits)

    def number(self, key: bytes, *, ordered: bool) -> int | None:
        """Returns the number that a key encodes, or None if the key does not have this layout."""
        if len(key) != self.key_bytes or not key.startswith(self.stem):
            return None
        try:
            digits = int(key[len(self.stem) :], 16)
        except ValueError:
            return None
        return digits if ordered else digits * _GATHER % 16**self.digits

    @property
    def end(self) -> bytes:
        """The exclusive end of the range that contains all keys with the prefix."""
        return _after(self.prefix)


def _after(prefix: bytes) -> bytes:
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\x00"


class Placeholders:
    """Supplies the placeholders for building a message. The placeholder `changed` gets other bytes, to locate it."""

    def __init__(self, shape: Shape, changed: tuple[str, int] | None = None) -> None:
        self.shape = shape
        self.used: dict[tuple[str, int], int] = {}
        """The length in bytes of each requested placeholder, by kind and argument."""
        self._changed = changed

    def _bytes(self, kind: str, argument: int, length: int) -> bytes:
        self.used[kind, argument] = length
        return bytes([1 if self._changed == (kind, argument) else 0]) * length

    def _number(self, kind: str) -> int:
        self.used[kind, 0] = _VARINT_BYTES
        return _NUMBERS[self._changed == (kind, 0)]

    def key(self, offset: int = 0) -> bytes:
        """Returns a placeholder for the key whose number is the call's key number plus `offset`."""
        return self.shape.stem + self._bytes("key", offset, self.shape.digits)

    def value(self, *, stamped: bool = False) -> bytes:
        """Returns a placeholder for a value that differs in each call. A `stamped` value carries the call's
        timestamp."""
        size = self.shape.value_bytes
        filler = random.Random(7).randbytes(size)
        if stamped:
            return (self._bytes("stamp", 0, _STAMP_BYTES) + filler)[: max(size, _STAMP_BYTES)]
        fresh = min(size, _FRESH_BYTES)
        return self._bytes("random", fresh, fresh) + filler[fresh:] if fresh else b""

    def key_number(self) -> int:
        """Returns a placeholder for the number stored for the call's key, such as its last-seen revision."""
        return self._number("key_number")

    def client_number(self) -> int:
        """Returns a placeholder for the number that the client captured from an earlier response."""
        return self._number("client_number")

    def client_key(self) -> bytes:
        """Returns a placeholder for the key that the client captured from an earlier response."""
        return self._bytes("client_bytes", self.shape.key_bytes, self.shape.key_bytes)


@dataclass(frozen=True)
class Template:
    """A serialized request and the patches to write over it, each as (kind, byte offset, argument)."""

    body: bytes
    patches: list[tuple[str, int, int]]


def template(shape: Shape, make: Callable[[Placeholders], Message]) -> Template:
    """Returns the template of the message that ``make`` builds, with a patch for each placeholder that it uses."""
    plain = Placeholders(shape)
    body = make(plain).SerializeToString()
    patches = []
    for (kind, argument), length in plain.used.items():
        other = make(Placeholders(shape, (kind, argument))).SerializeToString()
        assert len(other) == len(body), f"{kind}: the placeholder changes the message's length"
        differing = [at for at in range(len(body)) if body[at] != other[at]]
        shown = length - 1 if kind.endswith("_number") else length
        assert differing and len(differing) % shown == 0, f"{kind}: not found"
        for at in differing[::shown]:
            assert all(body[at + n] != other[at + n] for n in range(shown)), (
                f"{kind}: the placeholder is not contiguous"
            )
            patches.append((kind, at, argument))
    return Template(body, patches)
