"""Formats ``HOST:PORT`` addresses and resolves host names through a hosts file."""

from __future__ import annotations

import os
from pathlib import Path

HOSTS_FILE = "hosts-file:"
"""The prefix of a ``--resolver`` or ``RAFTKV_RESOLVER`` value that names a hosts file."""
HOSTS_FILE_MAX_BYTES = 4 << 20


def host_port(host: str, port: int | str) -> str:
    """Returns ``HOST:PORT``. An IPv6 address is put in brackets to separate its colons from the port."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_hosts(text: str) -> dict[str, str]:
    """Parses a hosts file into a map from lower-case name to address. The first line for a name takes precedence."""
    addresses: dict[str, str] = {}
    for line in text.splitlines():
        words = line.partition("#")[0].split()
        for name in words[1:]:
            addresses.setdefault(name.lower(), words[0])
    return addresses


def grpc_target(address: str) -> tuple[str, list[tuple[str, str]]]:
    """Returns the gRPC target for ``HOST:PORT``, and the channel options that keep the host name for TLS verification.

    gRPC uses the system resolver. If members resolve each other through a hosts file (``RAFTKV_RESOLVER``), their
    clients must use the same file, so this function looks the host up there.
    """
    host, _, port = address.rpartition(":")
    resolver = os.environ.get("RAFTKV_RESOLVER", "")
    if not resolver.startswith(HOSTS_FILE):
        return address, []
    try:
        found = parse_hosts(Path(resolver.removeprefix(HOSTS_FILE)).read_text(errors="replace")).get(host.lower())
    except OSError:
        found = None
    return (host_port(found, port), [("grpc.ssl_target_name_override", host)]) if found else (address, [])
