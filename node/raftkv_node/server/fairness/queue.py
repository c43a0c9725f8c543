"""A queue that serves clients in the order of the cost that they have caused (start-time fair queueing).

Each client has a FIFO queue and a usage, which is the cost charged to it divided by its weight. The next item belongs
to the waiting client with the lowest usage. The cost is charged after an item is taken, so it can be a measured time.

A client that starts to wait is raised to the usage of the client that was served last. It therefore earns no credit
while it is idle, and a client that was alone owes nothing for the capacity that no other client used.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Mapping
from heapq import heappop, heappush, heapreplace
from typing import Final, Generic, TypeVar

Client = str | int
"""A user's name, or the number of a connection whose calls have no user."""
Item = TypeVar("Item")

_RESERVE_DIVISOR: Final = 100


def has_space(waiting: int, waiting_of_client: int, limit: int) -> bool:
    """Whether a queue may grow to `waiting` items, of which `waiting_of_client` belong to the client that adds one.

    Above `limit`, only clients with up to a hundredth of it are accepted, until the queue holds twice the limit. One
    client therefore cannot cause the rejection of another.
    """
    return waiting <= limit or (waiting_of_client <= limit // _RESERVE_DIVISOR and waiting <= 2 * limit)


class FairQueue(Generic[Item]):
    """The waiting items of all clients. Not thread-safe."""

    def __init__(self, weights: Mapping[str, int]) -> None:
        """`weights` holds the weights of users. Every other client has weight 1."""
        self._weights = weights
        self._items: dict[Client, deque[Item]] = {}
        """The items of each client that is in `_order`. A client's queue may be empty."""
        self._usage: dict[Client, float] = {}
        self._order: list[tuple[float, int, Client]] = []
        """A heap of (usage, sequence number, client). A usage may be outdated, and is corrected at the top."""
        self._sequence = 0
        self._served_usage = 0.0
        """The usage of the client that was served last, before it was charged. It never decreases."""
        self.length = 0
        """Number of waiting items."""

    def length_of(self, client: Client) -> int:
        """Returns the number of waiting items of `client`."""
        items = self._items.get(client)
        return 0 if items is None else len(items)

    def push(self, client: Client, item: Item) -> None:
        """Adds an item behind the client's other items."""
        self._items_of(client).append(item)
        self.length += 1

    def push_front(self, client: Client, item: Item) -> None:
        """Adds an item before the client's other items, for example the remainder of an item that was just taken."""
        self._items_of(client).appendleft(item)
        self.length += 1

    def _items_of(self, client: Client) -> deque[Item]:
        items = self._items.get(client)
        if not items:
            self._usage[client] = max(self._usage.get(client, 0.0), self._served_usage)
        if items is None:
            items = self._items[client] = deque()
            self._sequence += 1
            heappush(self._order, (self._usage[client], self._sequence, client))
        return items

    def pop(self, excluded: Container[Client] = ()) -> tuple[Client, Item] | None:
        """Removes and returns the next item with its client, or returns None if only `excluded` clients are waiting."""
        order = self._order
        skipped: list[tuple[float, int, Client]] = []
        found: tuple[Client, Item] | None = None
        while order and found is None:
            usage, _, client = order[0]
            items = self._items[client]
            if not items:
                heappop(order)
                del self._items[client]
            elif usage < self._usage[client]:
                self._sequence += 1
                heapreplace(order, (self._usage[client], self._sequence, client))
            elif client in excluded:
                skipped.append(heappop(order))
            else:
                self._served_usage = max(self._served_usage, usage)
                self.length -= 1
                found = client, items.popleft()
        for entry in skipped:
            heappush(order, entry)
        return found

    def pop_newest(self, client: Client) -> Item:
        """Removes and returns the last item of a client that has waiting items."""
        self.length -= 1
        return self._items[client].pop()

    def charge(self, client: Client, cost: float) -> None:
        """Adds the cost of an item that was taken to its client's usage."""
        weight = self._weights.get(client, 1) if isinstance(client, str) else 1
        self._usage[client] = self._usage.get(client, self._served_usage) + cost / weight

    def remove(self, matches: Callable[[Item], bool]) -> list[Item]:
        """Removes and returns the items for which `matches` returns True. It is called once for each item."""
        removed: list[Item] = []
        for items in self._items.values():
            for _ in range(len(items)):
                item = items.popleft()
                if matches(item):
                    removed.append(item)
                else:
                    items.append(item)
        self.length -= len(removed)
        return removed

    def forget_idle(self) -> None:
        """Frees the state of clients that neither wait nor owe anything. Must be called periodically."""
        if not self._usage:
            return
        if self.length:
            served = self._served_usage
            self._usage = {
                client: usage for client, usage in self._usage.items() if usage > served or client in self._items
            }
        else:
            self._items.clear()
            self._usage.clear()
            self._order.clear()
            self._served_usage = 0.0
