"""Clients for clusters that require a TLS client certificate or user authentication."""

from __future__ import annotations

import base64
import ssl
from collections.abc import Callable
from typing import Any

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl
from tests.support.writer import CHANNEL_OPTIONS, Connect, insecure_channel

SECRET_RELOAD_SECONDS = 300.0
"""The timeout for a changed Secret to take effect. Kubelets update mounted Secrets only periodically."""
_LOGIN_SECONDS = 30.0


def _data(kubectl: Kubectl, secret: str) -> dict[str, bytes]:
    return {name: base64.b64decode(text) for name, text in kubectl.get("secret", secret)["data"].items()}


def tls_client(kubectl: Kubectl, name: str, *, anonymous: bool = False, secret: str = "") -> Connect:
    """Returns a client that uses a copy of the current contents of the cluster's Secret, or only of its CA."""
    data = _data(kubectl, secret or f"{name}-tls-client")
    options = [*CHANNEL_OPTIONS, ("grpc.ssl_target_name_override", f"{name}.{kubectl.namespace}.svc")]
    identity = () if anonymous else (data["tls.key"], data["tls.crt"])
    known = grpc.ssl_channel_credentials(data["ca.crt"], *identity)
    return lambda address: grpc.secure_channel(
        address, known, options=[*options, ("grpc.use_local_subchannel_pool", 1)]
    )


def presented_certificate(address: str) -> str:
    """Returns the certificate that a member presents."""
    return ssl.get_server_certificate((address, CLIENT_PORT), timeout=10)


class _Login(grpc.UnaryUnaryClientInterceptor):  # type: ignore[misc]
    """Authenticates on the first call, and again after a rejection. The rejected call is not retried."""

    def __init__(self, login: Callable[[], str]) -> None:
        self._login, self._token = login, ""

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        self._token = self._token or self._login()
        named = details._replace(metadata=[*(details.metadata or ()), ("token", self._token)])
        answer = continuation(named, request)
        if answer.exception() is not None:
            self._token = ""
        return answer


def as_user(kubectl: Kubectl, name: str, user: str = "root", connect: Connect = insecure_channel) -> Connect:
    """Returns a client that uses the current password in the user's Secret, over any kind of connection."""
    data = _data(kubectl, f"{name}-user-{user}")
    request = rpc_pb2.AuthenticateRequest(name=user, password=data["password"].decode())

    def connected(address: str) -> grpc.Channel:
        channel = connect(address)

        def login() -> str:
            return str(rpc_pb2_grpc.AuthStub(channel).Authenticate(request, timeout=_LOGIN_SECONDS).token)

        return grpc.intercept_channel(channel, _Login(login))

    return connected


def client_of(kubectl: Kubectl, name: str) -> Connect:
    """Returns a client with full access, which uses TLS and authentication if the cluster requires them."""
    spec = kubectl.get("rkv", name)["spec"]
    connect = tls_client(kubectl, name) if "tls" in spec else insecure_channel
    return as_user(kubectl, name, connect=connect) if "auth" in spec else connect
