"""Decodes the engine's description of a client: its address and the common name of its certificate."""

from __future__ import annotations

from typing import Final

CLIENT_HEADER: Final = ":client"
"""The pseudo-header in which the engine passes the description. See `Engine.report_calls`."""


def split_client(client: bytes | None) -> tuple[str, str]:
    """Returns the client's address and its certificate's common name. Each is empty if it is unknown."""
    address, _, common_name = (client or b"").decode(errors="replace").partition(" ")
    return address, common_name


def host_of(client: bytes | None) -> str:
    """Returns the client's IP address without the port. All clients on Unix sockets have the same, empty host."""
    return split_client(client)[0].rpartition(":")[0]
