"""Allocation of loopback addresses to pods. Linux routes all of 127.0.0.0/8 without any configuration."""

from __future__ import annotations

import ipaddress


class AddressPool:
    """Allocates the addresses of one block, each to at most one pod at a time.

    Addresses are allocated round-robin, so a re-created pod gets a new address, as on a real cluster.
    """

    RESERVED = 10
    """Number of addresses at the start of the block that are reserved for nodes."""

    def __init__(self, block: str) -> None:
        self._network = ipaddress.IPv4Network(block)
        self._holders: dict[str, str] = {}
        self._next = self.RESERVED

    def host(self, number: int) -> str:
        """Returns the reserved node address with the given index."""
        return str(self._network[number])

    def take(self, uid: str, preferred: str | None = None) -> str:
        """Returns the address of the pod ``uid``, and allocates one if the pod has none.

        Allocates ``preferred`` if it is free, and otherwise the next free address. Raises RuntimeError if the pool is
        exhausted.
        """
        for address, holder in self._holders.items():
            if holder == uid:
                return address
        if preferred and preferred not in self._holders and ipaddress.IPv4Address(preferred) in self._network:
            self._holders[preferred] = uid
            return preferred
        last = self._network.num_addresses - 1
        for _ in range(self.RESERVED, last):
            address = str(self._network[self._next])
            self._next = self._next + 1 if self._next + 1 < last else self.RESERVED
            if address not in self._holders:
                self._holders[address] = uid
                return address
        raise RuntimeError(f"no free pod address in {self._network}")

    def release(self, uid: str) -> None:
        for address in [address for address, holder in self._holders.items() if holder == uid]:
            del self._holders[address]
