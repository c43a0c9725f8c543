"""Allocation of loopback address blocks, so that playgrounds on the same machine use distinct addresses.

A process reserves a block by binding an abstract Unix socket (Linux). The kernel releases the socket when the process
exits.
"""

from __future__ import annotations

import socket
from dataclasses import dataclass

BLOCKS = 16
"""Maximum number of playgrounds per machine. Each uses 4,096 addresses of 127.77.0.0/16 and of 127.78.0.0/16."""


@dataclass(slots=True)
class Block:
    """A reservation of one block of pod addresses and one of Service addresses, held while ``holder`` is open."""

    number: int
    holder: socket.socket

    @property
    def pods(self) -> str:
        return f"127.77.{self.number * 16}.0/20"

    @property
    def services(self) -> str:
        return f"127.78.{self.number * 16}.0/20"

    def release(self) -> None:
        self.holder.close()


def reserve_block() -> Block:
    """Reserves and returns the first free block. Raises RuntimeError if all blocks are in use."""
    for number in range(BLOCKS):
        holder = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            holder.bind(f"\0raftkv-playground-block-{number}")
        except OSError:
            holder.close()
            continue
        return Block(number, holder)
    raise RuntimeError(f"no loopback address block is free, because {BLOCKS} playgrounds are running. Stop one.")
