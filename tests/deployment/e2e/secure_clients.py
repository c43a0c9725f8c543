"""Clients that connect to a cluster with the contents of its Secrets, as an application does."""

from __future__ import annotations

import base64
import ssl
from collections.abc import Mapping
from typing import Any

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl
from tests.support.writer import CHANNEL_OPTIONS, Connect

SECRET_RELOAD_SECONDS = 300.0
"""The timeout for a changed Secret to take effect. Kubelets update mounted Secrets only periodically."""
_LOGIN_SECONDS = 30.0
_STALE_TOKEN = ("etcdserver: invalid auth token", "etcdserver: revision of auth store is old")


def secret_data(kubectl: Kubectl, secret: str) -> dict[str, bytes]:
    """Returns the decoded contents of a Secret."""
    return {name: base64.b64decode(text) for name, text in kubectl.get("secret", secret)["data"].items()}


def client_of(kubectl: Kubectl, name: str, user: str = "app") -> Connect:
    """Returns a client that uses TLS and logs in with a copy of the current contents of the user's Secret."""
    data = secret_data(kubectl, f"{name}-user-{user}")
    return logged_in(over_tls(data, data["host"].decode()), data["username"].decode(), data["password"].decode())


def tls_client(kubectl: Kubectl, name: str, *, anonymous: bool = False, secret: str = "") -> Connect:
    """Returns a client that does not log in. It uses a copy of the cluster's client Secret, or only of its CA."""
    data = secret_data(kubectl, secret or f"{name}-tls-client")
    return over_tls({"ca.crt": data["ca.crt"]} if anonymous else data, f"{name}.{kubectl.namespace}.svc")


def over_tls(data: Mapping[str, bytes], host: str) -> Connect:
    """Returns a client with the certificates of a Secret. It dials IP addresses, and verifies the name ``host``."""
    credentials = grpc.ssl_channel_credentials(data["ca.crt"], data.get("tls.key"), data.get("tls.crt"))
    options = [*CHANNEL_OPTIONS, ("grpc.ssl_target_name_override", host), ("grpc.use_local_subchannel_pool", 1)]
    return lambda address: grpc.secure_channel(address, credentials, options=options)


def logged_in(connect: Connect, user: str, password: str) -> Connect:
    """Returns a client that logs in over the connections of ``connect``."""

    def connected(address: str) -> grpc.Channel:
        channel = connect(address)
        return grpc.intercept_channel(channel, _Login(channel, user, password))

    return connected


class _Login(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):  # type: ignore[misc]
    """Logs in on the first call.

    Like etcd's clients, it logs in again and repeats a call whose token was rejected. Such a call had no effect.
    """

    def __init__(self, channel: grpc.Channel, user: str, password: str) -> None:
        self._authenticate = rpc_pb2_grpc.AuthStub(channel).Authenticate
        self._request = rpc_pb2.AuthenticateRequest(name=user, password=password)
        self._token = ""

    def _with_token(self, details: Any) -> Any:
        if not self._token:
            response = self._authenticate(self._request, timeout=_LOGIN_SECONDS, wait_for_ready=details.wait_for_ready)
            self._token = response.token
        return details._replace(metadata=[*(details.metadata or ()), ("token", self._token)])

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        call = continuation(self._with_token(details), request)
        if call.details() in _STALE_TOKEN:
            self._token = ""
            return continuation(self._with_token(details), request)
        return call

    def intercept_stream_stream(self, continuation: Any, details: Any, requests: Any) -> Any:
        return continuation(self._with_token(details), requests)


def presented_certificate(address: str) -> str:
    """Returns the certificate that a member presents."""
    return ssl.get_server_certificate((address, CLIENT_PORT), timeout=10)
