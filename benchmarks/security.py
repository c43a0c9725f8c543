"""The protection of a default cluster on Kubernetes, for either store: TLS on both ports, and an ordinary user."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from raftkv_node.pb import auth_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import connect, log_in

from tests.support.engine.certificates import CertificateAuthority
from tests.support.server.processes import START_SECONDS

USER = "app"
"""A user who may read and write all keys, but lacks the role root."""
PASSWORD = "benchmark"


@dataclass
class _Token(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
    """Adds an auth token to every call."""

    token: str

    def intercept_unary_unary(self, continuation: Callable[..., Any], details: Any, request: Any) -> Any:
        return continuation(details._replace(metadata=[("token", self.token)]), request)

    intercept_stream_stream = intercept_unary_unary


class Security:
    """A temporary CA, a certificate for members at `addresses`, and certificates that identify `USER` and root.

    Clients log in with a password, unless `by_certificate` is set.
    """

    def __init__(
        self, directory: Path, addresses: Sequence[str] = ("127.0.0.1",), *, by_certificate: bool = False
    ) -> None:
        self.by_certificate = by_certificate
        ca = CertificateAuthority(directory)
        self.ca_file = Path(ca.file)
        self.user_certificate = ca.pair(USER)
        self.root_certificate = ca.pair("root")
        self._member = ca.pair("member", names=[x509.IPAddress(ip_address(address)) for address in addresses])

    def flags(self) -> list[str]:
        """Returns the flags of a member."""
        return [
            *(f"--{port}cert-file={self._member.cert}" for port in ("", "peer-")),
            *(f"--{port}key-file={self._member.key}" for port in ("", "peer-")),
            *(f"--peer-trusted-ca-file={self.ca_file}", "--peer-client-cert-auth"),
            *((f"--trusted-ca-file={self.ca_file}", "--client-cert-auth") if self.by_certificate else ()),
        ]

    def client_flags(self, user: str = USER) -> list[str]:
        """Returns the flags for etcd's tools and for `raftkv bench`."""
        certificate = (f"--cert={self.user_certificate.cert}", f"--key={self.user_certificate.key}")
        return [f"--cacert={self.ca_file}", *(certificate if self.by_certificate else [f"--user={user}:{PASSWORD}"])]

    def context(self) -> ssl.SSLContext:
        """Returns the TLS context for health checks and metrics."""
        context = ssl.create_default_context(cafile=self.ca_file)
        context.load_cert_chain(self.user_certificate.cert, self.user_certificate.key)
        return context

    @contextmanager
    def channel(self, endpoint: str, user: str = USER) -> Iterator[grpc.Channel]:
        """Opens a separate connection, whose calls are authenticated as `user` unless that is empty."""
        key, certificate = self.user_certificate.pem()
        overrides = {"grpc.use_local_subchannel_pool": 1}
        with connect(f"https://{endpoint}", self.ca_file.read_bytes(), certificate, key, overrides=overrides) as opened:
            yield grpc.intercept_channel(opened, _Token(log_in(opened, user, PASSWORD))) if user else opened

    def enable_auth(self, endpoint: str) -> None:
        """Creates root and `USER`, and enables authentication."""
        with self.channel(endpoint, user="") as channel:
            auth = rpc_pb2_grpc.AuthStub(channel)
            for name in ("root", USER):
                auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD), timeout=START_SECONDS)
                auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=name), timeout=START_SECONDS)
                auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name), timeout=START_SECONDS)
            keys = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"\0", range_end=b"\0")
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=USER, perm=keys)
            auth.RoleGrantPermission(grant, timeout=START_SECONDS)
            auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=START_SECONDS)
