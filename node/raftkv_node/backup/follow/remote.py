"""A cluster as its clients see it: endpoints that take turns, certificates, a user."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import grpc

from raftkv_node.addresses import grpc_target
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.secret_files import read_password, read_token

_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.max_reconnect_backoff_ms", 1_000),
)
_ELSEWHERE: Final = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
)
"""Another endpoint may answer, or this one later."""
_REFUSALS: Final = (
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.UNIMPLEMENTED,
)
CALL_SECONDS: Final = 10.0
PAUSE_SECONDS: Final = 0.2


class RemoteError(Exception):
    """A cluster cannot be reached, or has refused; the text says which, for people."""


class Unreachable(RemoteError):
    """No endpoint has answered in time: it may be worth while to try again."""


class Interrupted(BaseException):
    """SIGINT or SIGTERM has arrived. It is raised in the main thread, so that it also cancels a call in progress."""


class Unfinished(RemoteError):
    """Ended in the middle of a cutover: it is to be run again, or clients may find no cluster that takes writes."""


@dataclass(frozen=True)
class Access:
    """How to speak to a cluster."""

    name: str
    """For messages."""
    endpoints: tuple[str, ...]
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    user: str = ""
    password: str = ""
    admin_token_file: Path | None = None
    password_file: Path | None = None
    """If set, the password is read from this file at each login, so that a long-running command follows a rotation."""

    @staticmethod
    def urls(text: str) -> tuple[str, ...]:
        """A list with commas. `ValueError` says what is wrong with it."""
        found = tuple(one.strip() for one in text.split(",") if one.strip())
        if not found or len({one.startswith("https://") for one in found}) > 1:
            raise ValueError("endpoints are URLs with commas between them, all http:// or all https://")
        return found


class Remote:
    """See the module's text. Of one thread at a time, but for streams that were opened."""

    def __init__(self, access: Access) -> None:
        self.access = access
        self._at = 0
        self._channel: grpc.Channel | None = None
        self._token = ""
        self.login_refused = False
        """Whether the last login failed, so that calls carry only the admin token."""

    def close(self) -> None:
        """End all calls and streams."""
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    def channel(self) -> grpc.Channel:
        """The connection to the endpoint whose turn it is."""
        if self._channel is None:
            access = self.access
            url = access.endpoints[self._at % len(access.endpoints)]
            try:
                self._channel = connect(url, access.cacert, access.cert, access.key)
            except OSError as error:
                raise RemoteError(f"{access.name}: {error}") from error
        return self._channel

    def elsewhere(self) -> None:
        """The next endpoint has its turn."""
        self.close()
        self._at += 1

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """What says who calls."""
        access = self.access
        found: list[tuple[str, str]] = []
        if access.admin_token_file is not None:
            try:
                found.append(bearer(access.admin_token_file))
            except OSError as error:
                raise RemoteError(f"{access.name}: {error}") from error
        if access.user and not self._token:
            self._log_in()
        if self._token:
            found.append(("token", self._token))
        return tuple(found)

    def _log_in(self) -> None:
        access = self.access
        try:
            password = access.password if access.password_file is None else read_password(access.password_file)
        except OSError as error:
            raise RemoteError(f"{access.name}: {error}") from error
        try:
            self._token, self.login_refused = log_in(self.channel(), access.user, password), False
        except grpc.RpcError as error:
            # A replica learns a new password only from its source, and the admin token suffices to send it.
            if access.admin_token_file is None or "authentication failed" not in (error.details() or ""):
                raise
            self.login_refused = True

    def ask(self, service: Callable[[grpc.Channel], Any], rpc: str, request: Any, seconds: float = CALL_SECONDS) -> Any:
        """One call, at whichever endpoint answers. `Unreachable`: none did; `RemoteError`: it was refused.

        A write may be made twice where the answer to the first was lost.
        """
        deadline = time.monotonic() + seconds
        while True:
            try:
                call = getattr(service(self.channel()), rpc)
                return call(request, timeout=max(0.1, deadline - time.monotonic()), metadata=self.metadata())
            except grpc.RpcError as error:
                self._failed(error, rpc, deadline)

    def _failed(self, error: grpc.RpcError, rpc: str, deadline: float) -> None:
        """Come back to try again, or raise."""
        text = f"{self.access.name}: {rpc}: {error.details() or error.code().name}"
        outdated = "auth token" in text or "revision of auth store is old" in text or "user name is empty" in text
        if self.access.user and (outdated or error.code() == grpc.StatusCode.UNAUTHENTICATED):
            self._token = ""
        elif error.code() in _ELSEWHERE:
            self.elsewhere()
        else:
            raise RemoteError(text) from error
        if time.monotonic() + PAUSE_SECONDS >= deadline:
            raise Unreachable(text) from error
        time.sleep(PAUSE_SECONDS)


def connect(url: str, cacert: Path | None, cert: Path | None, key: Path | None) -> grpc.Channel:
    """To one endpoint. `OSError`: a certificate or the key cannot be read."""
    address, named = grpc_target(url.partition("://")[2].rstrip("/") if "://" in url else url)
    if not url.startswith("https://"):
        return grpc.insecure_channel(address, _OPTIONS)
    files = [None if one is None else one.read_bytes() for one in (cacert, key, cert)]
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), [*_OPTIONS, *named])


def bearer(token_file: Path) -> tuple[str, str]:
    """What shows the members' admin token, read anew each time: it may have been renewed. `OSError`: it cannot be."""
    return "authorization", f"Bearer {read_token(token_file)}"


def log_in(channel: grpc.Channel, user: str, password: str) -> str:
    """A token, or nothing where nobody has to log in. `grpc.RpcError`: he may not."""
    request = rpc_pb2.AuthenticateRequest(name=user, password=password)
    try:
        return str(stub("Auth", channel).Authenticate(request, timeout=CALL_SECONDS).token)
    except grpc.RpcError as error:
        if "authentication is not enabled" not in (error.details() or ""):
            raise
        return ""


def stub(service: str, channel: grpc.Channel) -> Any:
    """The calls of one of etcd's services."""
    return getattr(rpc_pb2_grpc, f"{service}Stub")(channel)


def told(error: grpc.RpcError, access: Access) -> RemoteError:
    """What ended a stream. One that breaks is told in many ways."""
    kind = RemoteError if error.code() in _REFUSALS else Unreachable
    return kind(f"{access.name}: {error.details() or error.code().name}")


def in_pages(items: Sequence[Any], size: int) -> list[Sequence[Any]]:
    """So many at a time."""
    return [items[at : at + size] for at in range(0, len(items), size)]
