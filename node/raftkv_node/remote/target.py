"""A cluster's endpoints, TLS settings, login and leader lookup, for ``raftkv bench`` and ``raftkv archive``."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc

from raftkv_node._engine import TlsConfig
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.util.addresses import grpc_target, host_port

DEFAULT_PORT = 2379
_PAGE_KEYS = 5_000
_AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled"
_IS_COMPACTED = "etcdserver: mvcc: required revision has been compacted"
_CHANNEL_OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", 64 << 20)]


class TargetError(Exception):
    """The server is unreachable or cannot be used as requested. The message is meant for the user."""


@dataclass(frozen=True)
class Endpoint:
    """One address of the server."""

    host: str
    port: int

    def __str__(self) -> str:
        return host_port(self.host, self.port)


@dataclass(frozen=True)
class Target:
    """The endpoints of a cluster and the settings for connecting to them."""

    endpoints: tuple[Endpoint, ...]
    secure: bool = False
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    timeout_seconds: float = 10.0
    token: str | None = None
    """The auth token of the authenticated user, if any."""

    @property
    def _metadata(self) -> tuple[tuple[str, str], ...]:
        return (("token", self.token),) if self.token else ()

    def logged_in(self, name: str, password: str) -> Target:
        """Authenticates and returns a copy of this target with the auth token.

        If authentication is disabled on the server, the target is returned unchanged, as other clients also continue
        without a token.

        Raises:
            TargetError: if authentication fails.
        """
        with self.channel(self.endpoints[0]) as channel:
            stub = rpc_pb2_grpc.AuthStub(channel)  # type: ignore[no-untyped-call]
            request = rpc_pb2.AuthenticateRequest(name=name, password=password)
            try:
                response = stub.Authenticate(request, timeout=self.timeout_seconds)
            except grpc.RpcError as error:
                if isinstance(error, grpc.Call) and error.details() == _AUTH_NOT_ENABLED:
                    return self
                raise TargetError(f"{self.endpoints[0]}: {describe(error)}") from error
        return replace(self, token=response.token)

    def tls(self) -> TlsConfig | None:
        """Returns the TLS configuration for the native clients, or None if TLS is not used."""
        if not self.secure:
            return None
        try:
            return TlsConfig(
                cert_file=str(self.cert) if self.cert else None,
                key_file=str(self.key) if self.key else None,
                ca_file=str(self._ca_file()),
            )
        except ValueError as error:
            raise TargetError(str(error)) from error

    def _ca_file(self) -> Path:
        if self.cacert is not None:
            return self.cacert
        known = ssl.get_default_verify_paths().cafile
        if known is None:
            raise TargetError("https endpoints require --cacert, because this system has no default CA bundle")
        return Path(known)

    def channel(self, endpoint: Endpoint) -> grpc.Channel:
        """Returns a gRPC channel for individual calls outside the measured workload."""
        address, named = grpc_target(str(endpoint))
        if not self.secure:
            return grpc.insecure_channel(address, _CHANNEL_OPTIONS)
        try:
            credentials = grpc.ssl_channel_credentials(
                self._ca_file().read_bytes(),
                self.key.read_bytes() if self.key else None,
                self.cert.read_bytes() if self.cert else None,
            )
        except OSError as error:
            raise TargetError(str(error)) from error
        return grpc.secure_channel(address, credentials, [*_CHANNEL_OPTIONS, *named])

    def addresses(self) -> list[tuple[str, str, str]]:
        """Checks that each endpoint accepts connections and returns the addresses for the native clients.

        Each address consists of IP:PORT, the HTTP/2 ``:authority``, and the host name that the certificate must match.
        """
        return [
            (_reachable(endpoint, self.timeout_seconds), str(endpoint), endpoint.host) for endpoint in self.endpoints
        ]

    def leader_only(self) -> Target:
        """Returns a copy of this target whose only endpoint is the leader's.

        Raises:
            TargetError: if none of the endpoints belongs to the leader.
        """
        leaders = []
        for endpoint in self.endpoints:
            with self.channel(endpoint) as channel:
                try:
                    stub = rpc_pb2_grpc.MaintenanceStub(channel)  # type: ignore[no-untyped-call]
                    status = stub.Status(rpc_pb2.StatusRequest(), timeout=self.timeout_seconds, metadata=self._metadata)
                except grpc.RpcError as error:
                    raise TargetError(f"{endpoint}: {describe(error)}") from error
            if status.leader == status.header.member_id:
                leaders.append(endpoint)
        if not leaders:
            raise TargetError(
                "--target-leader: none of the endpoints belongs to the leader; list all members in --endpoints"
            )
        return replace(self, endpoints=(leaders[-1],))

    def revision(self, key: bytes = b"\0") -> int:
        """Returns the store's current revision. `key` must be a key that the user is allowed to read."""
        return int(self._call("Range", rpc_pb2.RangeRequest(key=key, count_only=True)).header.revision)

    def compact(self, revision: int) -> None:
        """Compacts the history before `revision`. It is not an error if that revision is already compacted."""
        try:
            self._call("Compact", rpc_pb2.CompactionRequest(revision=revision))
        except TargetError as error:
            if _IS_COMPACTED not in str(error):
                raise

    def delete(self, key: bytes, range_end: bytes) -> None:
        """Deletes all keys in a range."""
        self._call("DeleteRange", rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end))

    def _call(self, method: str, request: Any) -> Any:
        with self.channel(self.endpoints[0]) as channel:
            stub = rpc_pb2_grpc.KVStub(channel)  # type: ignore[no-untyped-call]
            try:
                return getattr(stub, method)(request, timeout=self.timeout_seconds, metadata=self._metadata)
            except grpc.RpcError as error:
                raise TargetError(f"{self.endpoints[0]}: {describe(error)}") from error

    def revisions(self, key: bytes, range_end: bytes) -> Iterator[tuple[bytes, int]]:
        """Yields each key in a range with its `mod_revision`, reading the range in pages."""
        with self.channel(self.endpoints[0]) as channel:
            stub = rpc_pb2_grpc.KVStub(channel)  # type: ignore[no-untyped-call]
            more = True
            while more:
                request = rpc_pb2.RangeRequest(key=key, range_end=range_end, keys_only=True, limit=_PAGE_KEYS)
                try:
                    response = stub.Range(request, timeout=self.timeout_seconds, metadata=self._metadata)
                except grpc.RpcError as error:
                    raise TargetError(f"{self.endpoints[0]}: {describe(error)}") from error
                for kv in response.kvs:
                    yield kv.key, kv.mod_revision
                    key = kv.key + b"\0"
                more = response.more

    def count(self, key: bytes, range_end: bytes) -> int:
        """Returns the number of keys in a range."""
        return int(self._call("Range", rpc_pb2.RangeRequest(key=key, range_end=range_end, count_only=True)).count)


def describe(error: grpc.RpcError) -> str:
    """Returns a one-line description of a failed gRPC call."""
    if isinstance(error, grpc.Call):
        return f"{error.code().name}: {error.details()}"
    return str(error)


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


def _reachable(endpoint: Endpoint, seconds: float) -> str:
    try:
        with socket.create_connection((endpoint.host, endpoint.port), timeout=seconds) as connected:
            host, port = connected.getpeername()[:2]
    except OSError as error:
        raise TargetError(f"cannot connect to {endpoint}: {error.strerror or error}") from error
    return host_port(host, port)
