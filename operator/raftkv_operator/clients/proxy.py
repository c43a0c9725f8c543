"""Matches the API server against ``NO_PROXY``, by kubectl's rules.

Python's own rules ignore CIDRs in ``NO_PROXY``, which is how most clusters exempt their Service network.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from ipaddress import ip_address, ip_network

from yarl import URL


def proxy_without_scheme(server: URL, environment: Mapping[str, str]) -> str | None:
    """Returns the URL of a proxy that is set as ``HOST:PORT``, which kubectl accepts and aiohttp does not."""
    name = f"{server.scheme}_proxy"
    proxy = environment.get(name) or environment.get(name.upper())
    return f"http://{proxy}" if proxy and "://" not in proxy else None


def bypasses_proxy(server: URL, environment: Mapping[str, str]) -> bool:
    """Returns whether the connection must be direct, even if ``HTTPS_PROXY`` is set."""
    no_proxy = environment.get("NO_PROXY") or environment.get("no_proxy", "")
    exempt = ["localhost", "127.0.0.0/8", "::1", *no_proxy.lower().split(",")]
    return any(_matches(entry.strip(), server) for entry in exempt)


def _matches(entry: str, server: URL) -> bool:
    if entry == "*":
        return True
    host, name = server.raw_host or "", entry.removesuffix(f":{server.port}")
    try:
        address = ip_address(host)
    except ValueError:
        # "example.com" matches that host and its subdomains. ".example.com" and "*.example.com" match only subdomains.
        return bool(name) and (host == name or host.endswith(f".{name.lstrip('*.')}"))
    for network in (entry, name.strip("[]")):
        with contextlib.suppress(ValueError):
            return address in ip_network(network, strict=False)
    return False
