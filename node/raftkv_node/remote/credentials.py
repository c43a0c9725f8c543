"""Authenticates the calls of backup commands with the members' admin token or as a user."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import grpc

from raftkv_node.remote.client import bearer, log_in
from raftkv_node.util.secret_files import read_password

Metadata = list[tuple[str, str]]
_Result = TypeVar("_Result")

REJECTED: Final = frozenset(
    (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.INVALID_ARGUMENT)
)
"""The codes with which etcd's API rejects a caller. An outdated session is an invalid argument."""


class Credentials:
    """An admin token, a user, both or neither. Files are read each time they are needed, so they can be rotated.

    The token is tried first. Unlike a login, it works without a quorum and does not depend on root's password.
    """

    def __init__(self, token_file: Path | None = None, user: str = "", password: str | Path = "") -> None:
        """`password` is the password itself, or the file that holds it."""
        self._token_file, self._user, self._password = token_file, user, password
        self._session: str | None = None
        """The token from the last login. It is empty if auth was disabled then, and `None` before the first login."""

    def call(self, channel: grpc.Channel, rpc: Callable[[Metadata], _Result]) -> _Result:
        """Runs `rpc` with the first metadata that the member accepts.

        Raises:
            grpc.RpcError: the call or the login failed.
            OSError: the token or password file cannot be read.
        """
        admin = [] if self._token_file is None else [bearer(self._token_file)]
        if not self._user:
            return rpc(admin)
        candidates = [admin] if admin else []
        if self._session is not None:
            candidates.append([("token", self._session)] if self._session else admin)
        for metadata in candidates:
            try:
                return rpc(metadata)
            except grpc.RpcError as error:
                if error.code() not in REJECTED:
                    raise
        password = read_password(self._password) if isinstance(self._password, Path) else self._password
        self._session = session = log_in(channel, self._user, password)
        return rpc([("token", session)] if session else admin)
