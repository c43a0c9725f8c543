"""Formats keys and values. No stored byte reaches the terminal as a control sequence."""

from __future__ import annotations

import base64
import difflib
import json
from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.util.key_text import key_text

MAX_LISTED_KEYS: Final = 20
"""Maximum number of keys of each kind in a summary."""
MAX_DIFF_LINES: Final = 5000
"""Longer values are shown as replaced entirely, because finding the common lines takes quadratic time."""


class JsonList:
    """Prints a JSON object whose first field is a list of any length. After a failure, the JSON is left invalid."""

    def __init__(self, name: str) -> None:
        self._opening = f'{{"{name}": ['

    def add(self, item: Mapping[str, object]) -> None:
        """Prints the next item of the list."""
        print(self._opening or ",", json.dumps(item), sep="\n", end="")
        self._opening = ""

    def finish(self, fields: Mapping[str, object]) -> None:
        """Prints the object's other fields."""
        print(f"{self._opening}\n], {json.dumps(fields)[1:]}")


class Summary:
    """Counts keys by kind, and prints the first keys of each kind."""

    def __init__(self, lists_all: bool) -> None:
        self.counts: Counter[str] = Counter()
        self._lists_all = lists_all

    def add(self, kind: str, key: bytes, remark: str = "") -> None:
        """Counts a key, and prints it unless too many of its kind came before."""
        self.counts[kind] += 1
        if self._lists_all or self.counts[kind] <= MAX_LISTED_KEYS:
            print(f"{kind:9} {key_text(key)}{remark and f' ({key_text(remark.encode())})'}")

    def finish(self) -> None:
        """Prints the totals."""
        hidden = sum(max(0, count - MAX_LISTED_KEYS) for count in self.counts.values())
        if hidden and not self._lists_all:
            print(f"and {hidden:,} more keys, which --values and --json list")
        totals = ", ".join(f"{kind}: {count:,}" for kind, count in self.counts.items())
        print(totals or "No keys differ.")


def encoded(data: bytes | None) -> str | None:
    """Returns bytes in base64, as in etcd's JSON."""
    return None if data is None else base64.b64encode(data).decode()


def key_fields(key: bytes) -> dict[str, object]:
    """Returns a key's JSON fields: the exact bytes, and readable text."""
    return {"key": encoded(key), "key_text": key_text(key)}


def value_fields(found: KeyValue | None) -> dict[str, object] | None:
    """Returns a value's JSON fields. The lease ID is a string, because it exceeds the precision of JSON tools."""
    if found is None:
        return None
    return {"value": encoded(found.value), "mod_revision": found.mod_revision, "lease": str(found.lease)}


def print_value_diff(key: bytes, before: bytes | None, after: bytes | None) -> None:
    """Prints a unified diff of two text values, or the sizes of binary values."""
    if before == after:
        return
    old, new = _lines(before), _lines(after)
    if old is None or new is None:
        print(f"Binary values differ: {len(before or b''):,} and {len(after or b''):,} bytes")
        return
    for mark, value in (("---", before), ("+++", after)):
        print(mark, "/dev/null" if value is None else key_text(key))
    if max(len(old), len(new)) > MAX_DIFF_LINES:
        print(f"@@ -{int(bool(old))},{len(old)} +{int(bool(new))},{len(new)} @@")
        lines: Iterable[str] = (mark + line for mark, side in (("-", old), ("+", new)) for line in side)
    else:
        lines = islice(difflib.unified_diff(old, new, lineterm=""), 2, None)
    for line in lines:
        print("\t".join(key_text(part.encode()) for part in line.split("\t")))


def _lines(value: bytes | None) -> list[str] | None:
    """Returns the lines of a text value, or None if it is binary. A final line break adds an empty line."""
    if not value:
        return []
    try:
        return None if b"\0" in value else value.decode().split("\n")
    except UnicodeDecodeError:
        return None
