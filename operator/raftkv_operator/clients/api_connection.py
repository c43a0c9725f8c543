"""Address, TLS settings and credentials for the Kubernetes API, shared by the operator's client and by kopf.

The ``kubernetes`` package reads the kubeconfig or the pod's service account. An aiohttp middleware applies the result
to each request. When the API server answers 401, the middleware reads the credentials again, which runs an exec plugin
again, and repeats the request once. The server has not processed a request that it answered with 401. The same
applies after a failed TLS handshake, because the CA may have been rotated.
"""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

import aiohttp
import yaml
from kubernetes.aio import client
from kubernetes.aio import config as untyped_config
from yarl import URL

from raftkv_operator.clients.credential_plugin import run_plugin
from raftkv_operator.clients.proxy import bypasses_proxy, proxy_without_scheme

log = logging.getLogger(__name__)

config: Final[Any] = untyped_config
HOME_CONFIG: Final = "~/.kube/config"
EXEC_TIMEOUT_SECONDS: Final = 300.0
"""Maximum run time of an exec plugin, which may wait for a login in a browser."""
RELOAD_INTERVAL_SECONDS: Final = 2.0
"""Minimum time between two reloads, so that rejected credentials do not start a plugin for every request."""

_UNUSABLE: Final = (config.ConfigException, yaml.YAMLError, LookupError, TypeError, ValueError, OSError, AttributeError)


class KubeconfigError(Exception):
    """The API server's address or the credentials for it cannot be determined."""


@dataclass(frozen=True, slots=True)
class _Credentials:
    settings: Any
    """The ``kubernetes`` package's ``Configuration``."""
    tls: ssl.SSLContext


class ApiConnection:
    """Creates HTTP sessions that authenticate to one API server."""

    def __init__(self, credentials: _Credentials, kubeconfig: str | None, context: str | None) -> None:
        self._credentials = credentials
        self._source = kubeconfig, context
        self._reloading = asyncio.Lock()
        self._next_reload = 0.0
        self.server: str = credentials.settings.host.rstrip("/")
        self._origin = URL(self.server).origin()
        self.rejected = False
        """Whether the latest request was answered with 401, even after a reload."""

    @classmethod
    async def open(cls, kubeconfig: str | None, context: str | None) -> Self:
        """Reads the given kubeconfig, else ``KUBECONFIG``, else the pod's service account.

        Raises ``KubeconfigError`` if none of them is usable.
        """
        return cls(await _load(kubeconfig, context), kubeconfig, context)

    def session(self, max_connections: int) -> aiohttp.ClientSession:
        """Returns a new session, which the caller must close. ``max_connections`` is 0 for no limit."""
        direct = bypasses_proxy(self._origin, os.environ)
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=max_connections),
            middlewares=(self._authenticate,),
            proxy=self._credentials.settings.proxy
            or (None if direct else proxy_without_scheme(self._origin, os.environ)),
            trust_env=not direct,
        )

    async def _authenticate(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        used = self._credentials
        try:
            response = await send(await self._prepare(request, used))
        except aiohttp.ClientSSLError:
            if not await self._reload(used):
                raise
            used = self._credentials
            response = await send(await self._prepare(request, used))
        if response.status == 401 and await self._reload(used):
            response.close()
            response = await send(await self._prepare(request, self._credentials))
        self.rejected = response.status == 401
        return response

    async def _prepare(self, request: aiohttp.ClientRequest, credentials: _Credentials) -> aiohttp.ClientRequest:
        request.headers.pop("Authorization", None)
        # A redirect to another host must not receive the credentials.
        if request.url.origin() != self._origin:
            return request
        # This call also reads a service account token again after the kubelet has rotated it.
        token = await credentials.settings.get_api_key_with_prefix("BearerToken")
        if token:
            request.headers["Authorization"] = token
        # aiohttp has no setter. It pools connections by context, so a new client certificate gets new connections.
        request._ssl = credentials.tls
        request.server_hostname = credentials.settings.tls_server_name
        return request

    async def _reload(self, used: _Credentials) -> bool:
        """Returns whether newer credentials than ``used`` are available. Concurrent requests share one reload."""
        async with self._reloading:
            if self._credentials is used and time.monotonic() >= self._next_reload:
                try:
                    loaded = await _load(*self._source)
                    if loaded.settings.host.rstrip("/") != self.server:
                        raise KubeconfigError("the kubeconfig now names another server; restart to use it")
                    self._credentials = loaded
                except (KubeconfigError, OSError) as error:  # The CA file of a pod may be incomplete.
                    log.warning("cannot renew the credentials for the API server: %s", error)
                self._next_reload = time.monotonic() + RELOAD_INTERVAL_SECONDS
            return self._credentials is not used


async def _load(kubeconfig: str | None, context: str | None) -> _Credentials:
    settings = client.Configuration()
    named = kubeconfig or os.environ.get("KUBECONFIG")
    if not named and context is None and _load_service_account(settings):
        return _Credentials(settings, _tls_context(settings))
    named = named or HOME_CONFIG
    files = [str(Path(path).expanduser()) for path in named.split(os.pathsep)]
    if not any(Path(path).is_file() for path in files):
        raise KubeconfigError(
            f"no kubeconfig found ({', '.join(files)}), and this process is not running in a pod. "
            "Specify a file with --kubeconfig FILE"
        )
    try:
        merged = config.kube_config.KubeConfigMerger(named).config
        await _Loader(config_dict=merged, active_context=context, config_base_path=None).load_and_set(settings)
        return _Credentials(settings, _tls_context(settings))
    except _UNUSABLE as error:
        message = " ".join(str(error).split())
        raise KubeconfigError(
            f"cannot use {', '.join(files)}: {message}. Specify another file with --kubeconfig FILE"
        ) from error


def _load_service_account(settings: Any) -> bool:
    try:
        config.load_incluster_config(client_configuration=settings)
    except config.ConfigException:
        return False
    return True


def _tls_context(settings: Any) -> ssl.SSLContext:
    """Builds a TLS context that verifies the certificate chain and the host name as kubectl does.

    Python 3.13 enables OpenSSL's strict mode, which rejects a CA without keyUsage, as MicroK8s and older EKS clusters
    have. kubectl accepts such a CA. It also accepts an intermediate CA as the trust anchor.
    """
    context = ssl.create_default_context(cafile=settings.ssl_ca_cert)
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    # kubectl accepts only subject alternative names. Python would fall back to the common name.
    context.hostname_checks_common_name = False
    if settings.cert_file:
        context.load_cert_chain(settings.cert_file, settings.key_file)
    if not settings.verify_ssl:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


class _Loader(config.kube_config.KubeConfigLoader):  # type: ignore[misc]  # the package has no annotations
    """A kubeconfig loader that raises an error if an exec plugin fails.

    The base class only logs the failure and continues without credentials.
    """

    async def load_from_exec_plugin(self) -> bool:
        plugin = config.exec_provider.ExecProvider(self._user["exec"])
        command = plugin.args[0]
        if os.sep in command:
            # As in kubectl, a relative path starts at the kubeconfig's directory.
            plugin.args[0] = str(Path(self._user.path).parent.absolute() / command)
        try:
            async with asyncio.timeout(EXEC_TIMEOUT_SECONDS):
                status = await run_plugin(plugin.args, plugin.env, plugin.api_version)
        except (ValueError, OSError) as error:
            raise ValueError(f"the credential plugin {command} failed: {str(error) or 'timed out'}") from error
        certificate, key = status.get("clientCertificateData"), status.get("clientKeyData")
        if not status.get("token") and not (certificate and key):
            raise ValueError(f"the credential plugin {command} returned neither a token nor a certificate and key")
        if status.get("token"):
            self.token = f"Bearer {status['token']}"
        if certificate and key:
            self.cert_file, self.key_file = (
                config.kube_config.FileOrData(status, None, name, base64_file_content=False).as_file()
                for name in ("clientCertificateData", "clientKeyData")
            )
        return True
