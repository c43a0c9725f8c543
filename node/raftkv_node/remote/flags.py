"""The command-line flags with which commands connect to a cluster. Each command adds the groups that it supports."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from raftkv_node.util.addresses import host_port

DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"
DEFAULT_PORT: Final = 2379


@dataclass(frozen=True)
class Endpoint:
    """One address of the server."""

    host: str
    port: int

    def __str__(self) -> str:
        return host_port(self.host, self.port)


def add_endpoints(parser: argparse._ActionsContainer) -> None:
    """Adds ``--endpoints``."""
    parser.add_argument(
        "--endpoints", default=DEFAULT_ENDPOINT, help=f"comma-separated HOST:PORT or URLs (default {DEFAULT_ENDPOINT})"
    )


def split_endpoints(text: str) -> list[str]:
    """Splits a comma-separated list of endpoints, and drops empty items and surrounding spaces."""
    return [endpoint.strip() for endpoint in text.split(",") if endpoint.strip()]


def parse_endpoints(text: str) -> tuple[tuple[Endpoint, ...], bool]:
    """Parses a comma-separated list of ``HOST:PORT`` or URLs. Returns the endpoints and whether they use https.

    Raises:
        ValueError: if the list is invalid. The message is meant for the user.
    """
    found, schemes = [], set()
    for part in text.split(","):
        url = urlsplit(part if "://" in part else f"http://{part}")
        if url.scheme not in ("http", "https"):
            raise ValueError(f"{part!r}: the scheme must be http or https")
        try:
            port = url.port or DEFAULT_PORT
        except ValueError as error:
            raise ValueError(f"{part!r}: {error}") from error
        if not url.hostname or url.path.strip("/"):
            raise ValueError(f"{part!r} is not HOST:PORT or a URL without a path")
        found.append(Endpoint(url.hostname, port))
        schemes.add(url.scheme)
    if len(schemes) > 1:
        raise ValueError("endpoints must be all http or all https")
    return tuple(found), schemes == {"https"}


def add_tls(parser: argparse._ActionsContainer, prefix: str = "", cluster: str = "the cluster") -> None:
    """Adds ``--cacert``, ``--cert`` and ``--key``. `prefix` and `cluster` distinguish the flags of a second cluster."""
    parser.add_argument(f"--{prefix}cacert", type=Path, metavar="FILE", help=f"CA bundle for verifying {cluster}")
    parser.add_argument(f"--{prefix}cert", type=Path, metavar="FILE", help=f"client certificate for {cluster}")
    parser.add_argument(f"--{prefix}key", type=Path, metavar="FILE", help=f"private key of --{prefix}cert")


def add_root_user(
    parser: argparse._ActionsContainer, prefix: str = "", cluster: str = "the cluster", *, inline_password: bool = False
) -> None:
    """Adds ``--user`` and ``--password-file``. With `inline_password`, the help shows the form NAME:PASSWORD."""
    parser.add_argument(
        f"--{prefix}user",
        default="",
        metavar="NAME[:PASSWORD]" if inline_password else "NAME",
        help=f"user with the root role, if {cluster} has authentication enabled",
    )
    parser.add_argument(
        f"--{prefix}password-file", type=Path, metavar="FILE", help=f"file with the password of --{prefix}user"
    )


def add_etcdctl_user(parser: argparse._ActionsContainer) -> None:
    """Adds ``--user`` and ``--password`` as etcdctl has them, for a user with any role."""
    parser.add_argument("--user", metavar="NAME[:PASSWORD]", help="user to log in as; prompts for a missing password")
    parser.add_argument("--password", help="password, if --user has only the name")


def add_admin_token(parser: argparse._ActionsContainer, flag: str) -> None:
    """Adds the flag for the members' admin token. Its released name differs between commands."""
    parser.add_argument(
        flag, type=Path, metavar="FILE", help="file with the admin token, if the members run with --admin-token-file"
    )
