"""Formatting of network addresses."""

from __future__ import annotations


def host_port(host: str, port: int | str) -> str:
    """Returns ``HOST:PORT``. An IPv6 address is put in brackets, which separate its colons from the port's."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
