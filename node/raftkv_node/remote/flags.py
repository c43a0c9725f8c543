"""The command-line flags with which commands connect to a cluster. `connection` reads them."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from raftkv_node.util.addresses import host_port

DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"
DEFAULT_PORT: Final = 2379


class Default(str):
    """The value of a flag that the user has not set."""


@dataclass(frozen=True)
class Endpoint:
    """One address of the server."""

    host: str
    port: int

    def __str__(self) -> str:
        return host_port(self.host, self.port)


def endpoint_urls(text: str, secure: bool = False, *, one_scheme: bool = True) -> tuple[str, ...]:
    """Converts a comma-separated list of ``HOST:PORT`` or URLs into URLs with a scheme and a port.

    An endpoint without a scheme uses TLS if `secure` is set or another endpoint uses TLS. `one_scheme` rejects a mix of
    http and https. Raises `ValueError` with a message for the user.
    """
    if "@" in text:
        raise ValueError("an endpoint must not contain credentials; use --user and --password-file")
    scheme = "https" if secure or "https://" in text.lower() else "http"
    found = []
    for part in filter(None, map(str.strip, text.split(","))):
        try:
            url = urlsplit(part if "://" in part else f"{scheme}://{part}")
            port = url.port or DEFAULT_PORT
        except ValueError as error:
            raise ValueError(f"{part!r}: {error}") from error
        if url.scheme not in ("http", "https"):
            raise ValueError(f"{part!r}: the scheme must be http or https")
        if not url.hostname or url.path.strip("/"):
            raise ValueError(f"{part!r} is not HOST:PORT or a URL without a path")
        found.append(f"{url.scheme}://{host_port(url.hostname, port)}")
    if not found:
        raise ValueError("the list of endpoints is empty")
    if one_scheme and len({url.startswith("https://") for url in found}) > 1:
        raise ValueError("endpoints must be all http or all https")
    return tuple(found)


def parse_endpoints(text: str) -> tuple[tuple[Endpoint, ...], bool]:
    """Returns the addresses of `endpoint_urls`, and whether they use TLS."""
    urls = [urlsplit(url) for url in endpoint_urls(text)]
    return tuple(Endpoint(url.hostname or "", url.port or 0) for url in urls), urls[0].scheme == "https"


def add_endpoints(parser: argparse._ActionsContainer) -> None:
    """Adds ``--endpoints``."""
    parser.add_argument(
        "--endpoints",
        default=Default(DEFAULT_ENDPOINT),
        help=f"comma-separated HOST:PORT or URLs (default {DEFAULT_ENDPOINT})",
    )


def add_credentials(parser: argparse._ActionsContainer, prefix: str = "", cluster: str = "the cluster") -> None:
    """Adds the flags for TLS and the login. `prefix` and `cluster` distinguish the flags of a second cluster."""
    parser.add_argument(f"--{prefix}cacert", type=Path, metavar="FILE", help=f"CA bundle for verifying {cluster}")
    parser.add_argument(f"--{prefix}cert", type=Path, metavar="FILE", help=f"client certificate for {cluster}")
    parser.add_argument(f"--{prefix}key", type=Path, metavar="FILE", help=f"private key of --{prefix}cert")
    parser.add_argument(
        f"--{prefix}user",
        default="",
        metavar="NAME[:PASSWORD]",
        help=f"user to log in as, if {cluster} has authentication enabled; prompts for a missing password",
    )
    parser.add_argument(
        f"--{prefix}password-file", type=Path, metavar="FILE", help=f"file with the password of --{prefix}user"
    )
    parser.add_argument(
        f"--{prefix}password", metavar="PASSWORD", help="the password itself, which is visible in the process list"
    )


def add_admin_token(parser: argparse._ActionsContainer, flag: str = "--admin-token-file") -> None:
    """Adds the flag for the members' admin token. Its released name differs between commands."""
    parser.add_argument(
        flag,
        dest="admin_token_file",
        type=Path,
        metavar="FILE",
        help="file with the admin token, if the members run with --admin-token-file",
    )
