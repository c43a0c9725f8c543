"""Listen URLs, advertised URLs and the member list of ``--initial-cluster``."""

from __future__ import annotations

import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from raftkv_node.addresses import host_port

HOST_MAX_CHARACTERS = 253
"""Longest host of a URL, as of a name in DNS: URLs of members are part of every configuration."""

_BARE_IPV6 = re.compile(r"^(https?://)([0-9A-Fa-f]*:[0-9A-Fa-f:]*:[0-9A-Fa-f.]*)(:[0-9]+/?)$")


@dataclass(frozen=True)
class Address:
    """One URL to listen on or to advertise, taken apart."""

    scheme: str
    host: str
    port: int
    path: str = ""
    """Socket file of a ``unix`` or ``unixs`` URL, whose host is empty and whose port is 0."""

    @property
    def unix(self) -> bool:
        return self.scheme in ("unix", "unixs")

    @property
    def tls(self) -> bool:
        return self.scheme in ("https", "unixs")

    @property
    def url(self) -> str:
        if self.unix:
            return f"{self.scheme}://{self.path}"
        return f"{self.scheme}://{host_port(self.host, self.port)}"


def parse_url(text: str) -> Address:
    """An ``http://host:port`` URL (``https`` for TLS); a path is not allowed, as with etcd.

    An IPv6 address may lack its brackets: a kubelet fills in ``http://$(POD_IP):2379`` as it is, and a port is always
    there, so that the last colon is the port's.
    """
    try:
        parts = urlsplit(_BARE_IPV6.sub(r"\1[\2]\3", text.strip()))
        port = parts.port
    except ValueError:
        raise ValueError(f"{text!r} is not a URL such as http://127.0.0.1:2379") from None
    if parts.scheme not in ("http", "https") or not parts.hostname or port is None or parts.path not in ("", "/"):
        raise ValueError(f"{text!r} is not a URL such as http://127.0.0.1:2379")
    if len(parts.hostname) > HOST_MAX_CHARACTERS:
        raise ValueError(f"the host of {text[:40]!r}... is longer than {HOST_MAX_CHARACTERS} characters")
    return Address(parts.scheme, parts.hostname, port)


def parse_urls(text: str) -> tuple[Address, ...]:
    return tuple(parse_url(part) for part in text.split(",") if part.strip())


def parse_client_url(text: str) -> Address:
    """Like :func:`parse_url`, but also accepts a Unix socket. As in etcd, everything after ``://`` is the file name."""
    scheme, _, path = text.strip().partition("://")
    if scheme in ("unix", "unixs") and path:
        return Address(scheme, "", 0, path)
    return parse_url(text)


def parse_client_urls(text: str) -> tuple[Address, ...]:
    return tuple(parse_client_url(part) for part in text.split(",") if part.strip())


def parse_initial_cluster(text: str) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """``n1=http://a:2380,n2=http://b:2380``: names and their peer URLs, in the order given; a name may repeat."""
    members: dict[str, list[str]] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, url = part.partition("=")
        if not separator or not name:
            raise ValueError(f"{part!r} is not of the form name=URL")
        members.setdefault(name, []).append(parse_url(url).url)
    return tuple((name, tuple(urls)) for name, urls in members.items())
