"""A gRPC client for an etcd or RaftKV cluster, with endpoint failover, TLS and user authentication."""

from __future__ import annotations

import errno
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar

import grpc

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.failures import (
    explain,
    is_closed_by_peer,
    is_permanent,
    is_tls_mismatch,
    is_transient,
    needs_login,
)
from raftkv_node.remote.flags import endpoint_urls
from raftkv_node.remote.tls_files import TlsFiles
from raftkv_node.util import signals
from raftkv_node.util.addresses import grpc_target
from raftkv_node.util.secret_files import read_password, read_token
from raftkv_node.util.threads import daemon

Metadata = list[tuple[str, str]]
_Result = TypeVar("_Result")

_MAX_RESPONSE: Final = "grpc.max_receive_message_length"
_OPTIONS: Final = (
    (_MAX_RESPONSE, -1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_send_message_length", -1),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),  # Newer gRPC releases use this timeout instead. It defaults to a minute.
    ("grpc.http2.max_pings_without_data", 0),  # By default, gRPC stops pinging on a stream that only receives.
    ("grpc.max_reconnect_backoff_ms", 1_000),
)
_FAILOVER_OPTIONS: Final = (("grpc.min_reconnect_backoff_ms", 3_000),)
"""Despite its name, this is gRPC's timeout for connecting. A frozen member accepts connections but sends nothing."""
_CALLER_REJECTED: Final = (
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.INVALID_ARGUMENT,
)
"""The codes with which etcd's API rejects a caller. An outdated session is an invalid argument."""
ABSENT_KEY: Final = b"\xffraftkv-follow"
"""A key that is not expected to exist. A read or a watch of it returns only revisions."""
CALL_SECONDS: Final = 10.0
PAUSE_SECONDS: Final = 0.2


class RemoteError(Exception):
    """A cluster is unreachable or has rejected a call. The message is meant for the user."""

    exit_code = 1


class Unreachable(RemoteError):
    """No endpoint responded in time. A retry may succeed."""


class Interrupted(BaseException):
    """SIGINT or SIGTERM has arrived. It is raised in the main thread, so that it also cancels a call in progress."""


class Unfinished(RemoteError):
    """A cutover stopped midway. It must be run again, or neither cluster may accept writes."""

    exit_code = 2


@dataclass(frozen=True)
class Access:
    """The endpoints and credentials for connecting to a cluster."""

    name: str
    """The cluster's name in error messages."""
    endpoints: tuple[str, ...]
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    user: str = ""
    password: str | Path = field(default="", repr=False)
    """The password, or a file that holds it. A file is read at each login, so that the password can be rotated."""
    admin_token_file: Path | None = None
    flag_prefix: str = ""
    """The prefix of this cluster's flags, such as `source-`, for the remedies in error messages."""
    may_lack_tls: bool = False
    """Whether the connection is plaintext although `ETCDCTL_CACERT` is set."""

    def current_password(self) -> str:
        """Returns the password. Raises `OSError` if its file cannot be read."""
        return read_password(self.password) if isinstance(self.password, Path) else self.password

    @staticmethod
    def urls(text: str) -> tuple[str, ...]:
        """Parses a comma-separated list of URLs. Raises `ValueError` if it is empty or mixes HTTP and HTTPS."""
        return endpoint_urls(text)


class Remote:
    """A connection to a cluster that fails over between endpoints and logs in when needed.

    It is not thread-safe, but a stream that was opened on it may be read by another thread.
    """

    def __init__(self, access: Access, *, grpc_retries: bool = True) -> None:
        """A caller that repeats its failed calls can disable `grpc_retries`, which cost CPU time in every call."""
        self.access = access
        self._tls_files = TlsFiles(access.cacert, access.cert, access.key)
        self._endpoint_index = 0
        self._has_responded = False
        self._options = {"grpc.enable_retries": int(grpc_retries)}
        self._channel: grpc.Channel | None = None
        self._token: str | None = None
        """The token from the last login. It is empty if auth was disabled then, and None before the first login."""
        self.login_refused = False
        """Whether the last login failed, so that calls carry only the admin token."""

    def close(self) -> None:
        """Closes the connection, which cancels all calls and streams."""
        channel, self._channel = self._channel, None
        if channel is not None and signals.interrupted.is_set():
            daemon("close-channel", channel.close).start()  # It waits forever for a call that was half started.
        elif channel is not None:
            channel.close()

    @property
    def endpoint(self) -> str:
        """The URL of the current endpoint."""
        return self.access.endpoints[self._endpoint_index % len(self.access.endpoints)]

    def channel(self) -> grpc.Channel:
        """Returns the channel to the current endpoint, and creates it if necessary."""
        try:
            return self._connect()
        except OSError as error:
            raise RemoteError(f"{self.access.name}: {error}") from error

    def _connect(self) -> grpc.Channel:
        if self._channel is None:
            files = self._tls_files.current() if self.endpoint.startswith("https://") else (None, None, None)
            fails_over = len(self.access.endpoints) > 1
            self._channel = connect(self.endpoint, *files, fails_over, self._options)
        return self._channel

    def detach(self) -> Remote:
        """Returns a client that takes over the connection and the login. This client reconnects on its next call."""
        other, self._channel = copy(self), None
        return other

    def limited(self, max_response_bytes: int) -> Remote:
        """Returns a client with the same login and its own connection, which rejects larger responses."""
        other = copy(self)
        other._channel, other._options = None, {**self._options, _MAX_RESPONSE: max_response_bytes}
        return other

    def use_next_endpoint(self) -> None:
        """Closes the connection and switches to the next endpoint."""
        self.close()
        self._endpoint_index += 1

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Returns the gRPC metadata that authenticates a call. Logs in first if there is a user but no token."""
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
            password = access.current_password()
        except OSError as error:
            raise RemoteError(f"{access.name}: {error}") from error
        try:
            self._token, self.login_refused = log_in(self.channel(), access.user, password), False
        except grpc.RpcError as error:
            # A replica learns a new password only from its source, and the admin token suffices to send it.
            if access.admin_token_file is None or "authentication failed" not in (error.details() or ""):
                raise
            self.login_refused = True

    def call(
        self, service: Callable[[grpc.Channel], Any], rpc: str, request: Any, seconds: float = CALL_SECONDS
    ) -> Any:
        """Makes a unary call, and retries it across the endpoints for up to `seconds`.

        Every endpoint is tried at least once, even if an unresponsive member has used up that time.

        Raises `Unreachable` if no endpoint responds, and `RemoteError` if the call is rejected. A write may be executed
        twice if the response to the first attempt was lost.
        """
        deadline, min_seconds = time.monotonic() + seconds, 0.1
        attempts = 0
        while True:
            attempts += 1
            try:
                method, metadata = getattr(service(self.channel()), rpc), self.metadata()
                response = method(request, timeout=max(min_seconds, deadline - time.monotonic()), metadata=metadata)
                self._has_responded = True
                return response
            except grpc.RpcError as error:
                text = f"{self.access.name}: {rpc}: {explain(error, self.access.flag_prefix)}"
                self._prepare_retry(error, text)
                tried_all = attempts >= len(self.access.endpoints)
                # After a successful call, a TLS error more likely means that certificates are being rotated.
                misconfigured = is_tls_mismatch(error) and not self._has_responded
                if self.access.may_lack_tls and is_closed_by_peer(error) and not self._has_responded:
                    text += f"; ETCDCTL_CACERT is ignored, so set --{self.access.flag_prefix}cacert"
                    misconfigured = True
                if tried_all and (misconfigured or time.monotonic() + PAUSE_SECONDS >= deadline):
                    raise Unreachable(text) from error
                min_seconds = 0.1 if tried_all else min(seconds, CALL_SECONDS)
                time.sleep(PAUSE_SECONDS)

    def call_once(self, rpc: Callable[[grpc.Channel, Metadata], _Result]) -> _Result:
        """Runs `rpc` on the current endpoint, without failover, with the first credentials that the member accepts.

        The admin token is tried first. Unlike a login, it works without a quorum and does not depend on a password.

        Raises:
            grpc.RpcError: the call or the login failed.
            OSError: a certificate, token or password file cannot be read.
        """
        access, channel = self.access, self._connect()
        admin = [] if access.admin_token_file is None else [bearer(access.admin_token_file)]
        if not access.user:
            return rpc(channel, admin)
        candidates = [admin] if admin else []
        if self._token is not None:
            candidates.append([("token", self._token)] if self._token else admin)
        for metadata in candidates:
            try:
                return rpc(channel, metadata)
            except grpc.RpcError as error:
                if error.code() not in _CALLER_REJECTED:
                    raise
        self._token = log_in(channel, access.user, access.current_password())
        return rpc(channel, [("token", self._token)] if self._token else admin)

    def read_header(self) -> rpc_pb2.ResponseHeader:
        """Returns the header of a linearizable read, which holds the cluster ID and the current revision."""
        request = rpc_pb2.RangeRequest(key=ABSENT_KEY, count_only=True)
        header: rpc_pb2.ResponseHeader = self.call(rpc_pb2_grpc.KVStub, "Range", request).header
        return header

    def _prepare_retry(self, error: grpc.RpcError, text: str) -> None:
        """Discards the login or the connection of a failed call. Raises `RemoteError` if a retry cannot succeed."""
        if self.access.user and needs_login(error):
            self._token = ""
        elif is_transient(error):
            self.use_next_endpoint()
        else:
            raise RemoteError(text) from error


def connect(
    url: str,
    cacert: bytes | None,
    cert: bytes | None,
    key: bytes | None,
    fails_over: bool = False,
    overrides: Mapping[str, int] | None = None,
) -> grpc.Channel:
    """Returns a channel to one endpoint. The CA, the certificate and the key are in PEM format."""
    address, named = grpc_target(url.partition("://")[2].rstrip("/") if "://" in url else url)
    defaults = dict(_OPTIONS + _FAILOVER_OPTIONS if fails_over else _OPTIONS)
    options = list({**defaults, **(overrides or {})}.items())
    if not url.startswith("https://"):
        return grpc.insecure_channel(address, options)
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(cacert, key, cert), [*options, *named])


def system_ca_file() -> Path:
    """Returns the system's CA bundle. Raises `RemoteError` if there is none."""
    known = ssl.get_default_verify_paths().cafile
    if known is None:
        raise RemoteError("https endpoints require --cacert, because this system has no default CA bundle")
    return Path(known)


def bearer(token_file: Path) -> tuple[str, str]:
    """Returns the metadata entry that carries the members' admin token.

    The file is read on every call, because the token may have been rotated. Raises `OSError` if it cannot be read.
    """
    token = read_token(token_file)
    if not (token.isascii() and token.isprintable()):  # gRPC's own error would contain the token.
        raise OSError(errno.EINVAL, "the token is not one line of ASCII text; specify a token file", str(token_file))
    return "authorization", f"Bearer {token}"


def log_in(channel: grpc.Channel, user: str, password: str, seconds: float = CALL_SECONDS) -> str:
    """Logs in and returns the token, or an empty string if auth is disabled. Raises `grpc.RpcError` on failure."""
    request = rpc_pb2.AuthenticateRequest(name=user, password=password)
    try:
        return str(stub("Auth", channel).Authenticate(request, timeout=seconds).token)
    except grpc.RpcError as error:
        if "authentication is not enabled" not in (error.details() or ""):
            raise
        return ""


def stub(service: str, channel: grpc.Channel) -> Any:
    """Returns the client stub of the etcd service with the given name."""
    return getattr(rpc_pb2_grpc, f"{service}Stub")(channel)


def describe(error: grpc.RpcError) -> str:
    """Returns a one-line description of a failed gRPC call."""
    if isinstance(error, grpc.Call):
        return f"{error.code().name}: {explain(error)}"
    return str(error)


def is_silent(error: RemoteError) -> bool:
    """Returns whether an error suggests that the cluster is down. A TLS mismatch shows that an endpoint responds."""
    is_misconfigured = isinstance(error.__cause__, grpc.RpcError) and is_tls_mismatch(error.__cause__)
    return isinstance(error, Unreachable) and not is_misconfigured


def stream_error(error: grpc.RpcError, access: Access) -> RemoteError:
    """Converts a stream's error into `RemoteError` for a known rejection, and into `Unreachable` otherwise.

    `Unreachable` is the default, because a broken stream is reported with many different status codes.
    """
    kind = RemoteError if is_permanent(error) else Unreachable
    return kind(f"{access.name}: {explain(error, access.flag_prefix)}")


def in_pages(items: Sequence[Any], size: int) -> list[Sequence[Any]]:
    """Splits `items` into pages of at most `size` items."""
    return [items[at : at + size] for at in range(0, len(items), size)]
