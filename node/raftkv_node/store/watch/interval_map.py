"""Finds which of many key intervals contain a given key.

The intervals form a treap: a search tree that is ordered by their bounds and balanced by pseudo-random priorities. Each
node stores the greatest end in its subtree, so a query visits only subtrees that can contain a match. A change visits
one path from the root, however much the intervals overlap, so the event loop never rebuilds anything.
"""

from __future__ import annotations

from typing import Any, Final, Generic, TypeVar, final

from mypy_extensions import mypyc_attr

V = TypeVar("V")


@final
@mypyc_attr(acyclic=True)
class _Node:
    """An interval and its subtree. Its value is in `IntervalMap._values`, because a value may refer back to the map."""

    __slots__ = ("bounds", "end", "left", "max_end", "priority", "right", "start")

    def __init__(self, start: bytes, end: bytes | None) -> None:
        self.start: Final = start
        self.end: Final = end
        self.bounds: Final[Any] = (start, end)  # With a tuple type, compiled code would allocate it at each use.
        # The hash is seeded per process, so a client cannot choose intervals that unbalance the tree.
        self.priority: Final = hash(self.bounds) & 0xFFFF_FFFF
        self.max_end = end
        self.left: _Node | None = None
        self.right: _Node | None = None

    def precedes(self, start: bytes, end: bytes | None) -> bool:
        return self.start < start or (self.start == start and _ends_before(self.end, end))

    def with_children(self, left: _Node | None, right: _Node | None) -> _Node:
        """Sets the children, updates `max_end`, and returns this node."""
        self.left, self.right, self.max_end = left, right, self.end
        if left is not None and _ends_before(self.max_end, left.max_end):
            self.max_end = left.max_end
        if right is not None and _ends_before(self.max_end, right.max_end):
            self.max_end = right.max_end
        return self


def _ends_before(end: bytes | None, other: bytes | None) -> bool:
    return end is not None and (other is None or end < other)


def _insert(node: _Node | None, new: _Node) -> _Node:
    """Returns the subtree `node` with `new` added."""
    if node is None:
        return new
    if node.precedes(new.start, new.end):
        right = _insert(node.right, new)
        if right.priority > node.priority:
            return right.with_children(node.with_children(node.left, right.left), right.right)
        return node.with_children(node.left, right)
    left = _insert(node.left, new)
    if left.priority > node.priority:
        return left.with_children(left.left, node.with_children(left.right, node.right))
    return node.with_children(left, node.right)


def _remove(node: _Node | None, start: bytes, end: bytes | None) -> _Node | None:
    """Returns the subtree `node` without an interval that it contains."""
    assert node is not None
    if node.precedes(start, end):
        return node.with_children(node.left, _remove(node.right, start, end))
    if node.start == start and node.end == end:
        return _join(node.left, node.right)
    return node.with_children(_remove(node.left, start, end), node.right)


def _join(left: _Node | None, right: _Node | None) -> _Node | None:
    """Returns one tree for two. All intervals of `left` must precede those of `right`."""
    if left is None or right is None:
        return right if left is None else left
    if left.priority > right.priority:
        return left.with_children(left.left, _join(left.right, right))
    return right.with_children(_join(left, right.left), right.right)


class IntervalMap(Generic[V]):
    """A map from half-open key intervals to values. An end of `None` is unbounded."""

    __slots__ = ("_root", "_values")

    def __init__(self) -> None:
        self._values: dict[Any, V] = {}
        self._root: _Node | None = None

    def __len__(self) -> int:
        return len(self._values)

    def get(self, start: bytes, end: bytes | None) -> V | None:
        """Returns the value of exactly this interval, or None."""
        return self._values.get((start, end))

    def values(self) -> list[V]:
        """Returns all values."""
        return list(self._values.values())

    def set(self, start: bytes, end: bytes | None, value: V) -> None:
        """Sets the value of an interval."""
        node = _Node(start, end)
        if node.bounds not in self._values:
            self._root = _insert(self._root, node)
        self._values[node.bounds] = value

    def remove(self, start: bytes, end: bytes | None) -> None:
        """Removes an interval, which must exist."""
        del self._values[start, end]
        self._root = _remove(self._root, start, end)

    def containing(self, key: bytes) -> list[V]:
        """Returns the values of all intervals that contain `key`, ordered by their bounds."""
        found: list[V] = []
        self._collect(self._root, key, found)
        return found

    def _collect(self, node: _Node | None, key: bytes, found: list[V]) -> None:
        while node is not None and _ends_before(key, node.max_end):
            if key < node.start:
                node = node.left
                continue
            self._collect(node.left, key, found)
            if _ends_before(key, node.end):
                found.append(self._values[node.bounds])
            node = node.right
