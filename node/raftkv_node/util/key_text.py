"""Converts keys, which are arbitrary bytes, to single-line text and back.

Printable UTF-8 is unchanged, a backslash is doubled, and every other byte is written as ``\\xNN``.
"""

from __future__ import annotations

import re

_ESCAPE = re.compile(rb"\\(\\|x[0-9a-fA-F]{2})?")


def key_text(key: bytes) -> str:
    """Returns the escaped text form of a key or a key prefix."""
    return "".join(map(_shown, key.decode(errors="surrogateescape")))


def _shown(character: str) -> str:
    if character == "\\":
        return "\\\\"
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape"))


def text_key(text: str) -> bytes:
    """Converts escaped text, from `key_text` or a user, to a key. Raises `ValueError` for an invalid escape."""

    def byte(found: re.Match[bytes]) -> bytes:
        match found[1]:
            case None:
                raise ValueError(rf"{text!r} has a backslash that is neither \\ nor part of \xNN")
            case b"\\":
                return b"\\"
            case number:
                return bytes.fromhex(number[1:].decode())

    return _ESCAPE.sub(byte, text.encode(errors="surrogateescape"))
