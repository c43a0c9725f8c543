"""Converts a command's connection flags into an `Access`. Every command that connects to a cluster uses it."""

from __future__ import annotations

import argparse
import getpass
import os
import ssl
import warnings
from pathlib import Path
from typing import Any

from raftkv_node.remote import flags
from raftkv_node.remote.client import Access, bearer
from raftkv_node.remote.tls_files import TlsFiles
from raftkv_node.util.secret_files import read_password
from raftkv_node.util.usage import print_error

_ETCDCTL_FLAGS = ("cacert", "cert", "key", "user")
"""The flags that etcdctl also reads from variables."""


def access_from(
    args: argparse.Namespace,
    name: str = "the cluster",
    prefix: str = "",
    *,
    endpoints_flag: str = "endpoints",
    one_scheme: bool = False,
) -> Access:
    """Validates the flags that `flags.add_credentials` added with `prefix`, and prompts for a missing password.

    `one_scheme` is passed to `flags.endpoint_urls`. Released commands differ in it.

    Raises:
        ValueError: the flags are invalid. The message never contains a password.
        OSError: a file that a flag names cannot be read.
    """

    def value(flag: str) -> Any:
        return getattr(args, f"{prefix}{flag}".replace("-", "_"), None)

    text = getattr(args, endpoints_flag.replace("-", "_"))
    files = {flag: path for flag in ("cacert", "cert", "key") if (path := value(flag))}
    if ("cert" in files) != ("key" in files):
        raise ValueError(f"--{prefix}cert and --{prefix}key must be set together")
    if not text.strip(", "):
        raise ValueError(f"--{endpoints_flag} is empty")
    try:
        urls = flags.endpoint_urls(text, bool(files), one_scheme=one_scheme)
    except ValueError as error:
        raise ValueError(f"--{endpoints_flag}: {error}") from None
    if isinstance(text, flags.Default) and os.environ.get("ETCDCTL_ENDPOINTS"):
        print_error(f"warning: ETCDCTL_ENDPOINTS is ignored, and this command connects to {urls[0]}; set --endpoints")
    ignored = [flag for flag in _ETCDCTL_FLAGS if os.environ.get(f"ETCDCTL_{flag.upper()}") and not value(flag)]
    for flag in ignored:
        print_error(f"warning: ETCDCTL_{flag.upper()} is ignored; set --{prefix}{flag} if {name} requires it")
    plaintext = [url for url in urls if url.startswith("http://")]
    uses_tls = len(plaintext) < len(urls)
    if plaintext and (files or uses_tls):
        print_error(f"warning: the connection to {plaintext[0]} is not encrypted; use https:// for TLS")
    if uses_tls:
        TlsFiles(files.get("cacert"), files.get("cert"), files.get("key")).check()
    token_file = value("admin-token-file")
    if token_file is not None and not token_file.is_fifo():
        bearer(token_file)
    user, password = _login(value("user") or "", value("password"), value("password-file"), prefix)
    cacert = files.get("cacert") or (_system_ca() if uses_tls else None)
    lacks_tls = "cacert" in ignored and not uses_tls
    return Access(
        name, urls, cacert, files.get("cert"), files.get("key"), user, password, token_file, prefix, lacks_tls
    )


def _system_ca() -> Path | None:
    """Returns the system's CA bundle, or None if gRPC's own bundle applies."""
    found = os.environ.get("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH") or ssl.get_default_verify_paths().cafile
    return Path(found) if found else None


def _login(user: str, password: str | None, file: Path | None, prefix: str) -> tuple[str, str | Path]:
    """Returns the user's name and password. As in etcdctl, a name may contain a colon if the password is separate."""
    if password is not None and file is not None:
        raise ValueError(f"--{prefix}password and --{prefix}password-file must not be set together")
    if not user:
        if password is not None:
            raise ValueError(f"--{prefix}password requires --{prefix}user")
        if file is not None:
            print_error(f"warning: --{prefix}password-file is ignored without --{prefix}user")
        return "", ""
    if file is not None:
        current = read_password(file)
        return user, file if file.is_file() else current  # A pipe can be read only once.
    if password is not None:
        return user, password
    name, colon, inline = user.partition(":")
    if colon:
        return name, inline
    try:
        with warnings.catch_warnings(action="ignore", category=getpass.GetPassWarning):
            return name, getpass.getpass(f"Password for {name}: ")
    except (EOFError, OSError):
        print_error("")
        raise ValueError(f"--{prefix}user has no password, and none was entered; set --{prefix}password-file") from None
