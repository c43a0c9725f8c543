"""Reloads TLS certificates that are renewed while the node runs.

A background thread checks the files for changes every few seconds. The engine uses the new contents from the next
handshake on, for clients, for inbound peers and for this member's outbound connections. Existing connections stay open.

A renewal is not atomic. The certificate and the key may be replaced one after the other, a file may be empty before it
is written, or a whole directory may be swapped, as Kubernetes does for a Secret. If the files do not match, cannot be
read or are not currently valid, the old certificates stay in use and the files are checked again. A warning is logged
if the problem persists.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic, sleep, time
from typing import Final

from raftkv_node import _engine
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.transport.failures import FailureLog
from raftkv_node.server.transport.tls_settings import TlsSettings, client_settings, metrics_settings, peer_settings
from raftkv_node.util.threads import side_job

CHECK_INTERVAL_SECONDS: Final = 2.0
GRACE_SECONDS: Final = 10.0
"""Grace period before unusable files are logged, because they may be in the middle of a renewal."""

FileVersion = tuple[int, ...] | None


class PortCertificates:
    """The most recent usable certificates of one port."""

    def __init__(self, port: str, settings: TlsSettings) -> None:
        """Raises ValueError if a file cannot be used. If there is only a CA file, it may remain unusable until this
        member connects to a peer over TLS."""
        self.port = port
        self._settings = settings
        self._versions = self._file_versions()
        self._reload_again = True
        """Whether to reload the files at the next check, even if their metadata has not changed."""
        self._unusable_since: float | None = None
        self._logged_reason = ""
        self._logged_expired: set[tuple[str, int]] = set()
        self.tls: _engine.TlsConfig | None = None
        """The TLS configuration that listeners and peer connections share. A renewal updates it in place."""
        try:
            self.tls = self._settings.load()
        except ValueError:
            if not settings.has_only_ca:
                raise

    def _file_versions(self) -> list[FileVersion]:
        return [_file_version(path) for path in self._settings.files]

    def expirations(self) -> Iterator[tuple[str, int]]:
        """Yields (kind, Unix time) for the expiry of this port's certificate, and of the CAs that the port needs.

        It needs each CA in the chain of its certificate, and at least one trusted CA.
        """
        if self.tls is None:
            return
        if self.tls.validity is not None:
            yield "certificate", self.tls.validity[1]
        trusted = self.tls.authorities_validity
        needed = [until for until in (self.tls.issuers_expiry, trusted[1] if trusted else None) if until is not None]
        if needed:
            yield "authority", min(needed)

    def check(self, now: float, logger: Logger) -> None:
        """Reloads the files if they have changed, and logs certificates that have expired."""
        versions = self._file_versions()
        changed = versions != self._versions
        if changed or self._reload_again:
            self._versions, self._reload_again = versions, True  # Any exception must lead to another attempt.
            try:
                self._reload(logger)
            except ValueError as error:
                self._reload_failed(str(error), now, logger)
            else:
                self._unusable_since, self._logged_reason = None, ""
                # Reload once more. A file that has just changed may have been read before it was complete, and its
                # metadata may not show that.
                self._reload_again = changed
        self._log_expired(logger)

    def _reload(self, logger: Logger) -> None:
        renewed = self._settings.load()
        if self.tls is None:
            self.tls = renewed
            return
        own_files = " or ".join(
            str(path) for path in (self._settings.cert_file, self._settings.client_cert_file) if path
        )
        for file, old, new in (
            (own_files, self.tls.validity, renewed.validity),
            (self._settings.ca_file, self.tls.authorities_validity, renewed.authorities_validity),
        ):
            if old is not None and new is not None and _is_valid_now(old) and not _is_valid_now(new):
                raise ValueError(
                    f"the certificate in {file} is only valid from {_format_time(new[0])} until {_format_time(new[1])}"
                )
        if self.tls.renew(renewed):
            until = {f"{kind}_until": _format_time(at) for kind, at in self.expirations()}
            logger.info("renewed certificates are in use", port=self.port, **until)

    def _reload_failed(self, reason: str, now: float, logger: Logger) -> None:
        if self._unusable_since is None:
            self._unusable_since = now
        if now - self._unusable_since >= GRACE_SECONDS and reason != self._logged_reason:
            self._logged_reason = reason
            logger.warn("cannot use the renewed certificates, keeping the old ones", port=self.port, reason=reason)

    def _log_expired(self, logger: Logger) -> None:
        expired = {(kind, until) for kind, until in self.expirations() if until < time()}
        for kind, until in sorted(expired - self._logged_expired):
            subject = "CA certificate" if kind == "authority" else kind
            logger.error(f"the {subject} has expired: renew its file", port=self.port, until=_format_time(until))
        self._logged_expired = expired


def _file_version(path: Path) -> FileVersion:
    try:
        status = path.stat()  # follows symbolic links
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _is_valid_now(validity: tuple[int, int]) -> bool:
    return validity[0] <= time() <= validity[1]


def _format_time(unix_seconds: int) -> str:
    return datetime.fromtimestamp(unix_seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _unprotected_urls(config: NodeConfig) -> list[str]:
    """The listen URLs to which a trusted CA does not apply, because they never use TLS."""
    ports = (
        (config.trusted_ca_file, config.client_tls, config.listen_client_urls + config.listen_client_http_urls),
        (config.peer_trusted_ca_file, config.peer_tls, config.listen_peer_urls),
    )
    return [url.url for ca_file, mode, urls in ports if ca_file and mode == "url" for url in urls if not url.tls]


class Certificates:
    """The certificates of the client, peer and metrics ports."""

    def __init__(self, config: NodeConfig) -> None:
        """Loads the certificates. Raises ValueError if one cannot be used."""
        client, peer = client_settings(config), peer_settings(config)
        metrics = metrics_settings(config, client)
        self.client = PortCertificates("client", client) if client else None
        self.metrics = PortCertificates("metrics", metrics) if metrics else None
        self.peer = PortCertificates("peer", peer) if peer else None
        self._unprotected = _unprotected_urls(config)

    def __iter__(self) -> Iterator[PortCertificates]:
        return (port for port in (self.client, self.peer, self.metrics) if port is not None)

    def log_warnings(self, logger: Logger) -> None:
        """Logs the settings that accept more connections than they suggest."""
        for url in self._unprotected:
            logger.warn(
                "a plaintext URL accepts connections without a certificate although a trusted CA is set",
                url=url,
                remedy="use an https or unixs URL",
            )

    def check(self, now: float, logger: Logger, metrics: Metrics) -> None:
        """Checks the files of all ports. An exception is raised only afterwards, so that it delays no other renewal."""
        faults = []
        for port in self:
            try:
                port.check(now, logger)
            except Exception as fault:
                faults.append(fault)
            expirations = {(port.port, kind): until for kind, until in port.expirations()}
            metrics.certificates = metrics.certificates | expirations  # The event loop may be iterating.
        if faults:
            raise faults[0]

    def start(self, engine: _engine.Engine, logger: Logger, metrics: Metrics) -> None:
        """Starts the thread that reloads the files and logs failed connections. It runs until the process exits."""
        failures = FailureLog(engine, logger)
        self.log_warnings(logger)

        def run() -> None:
            while True:
                now = monotonic()
                self.check(now, logger, metrics)
                failures.check(now)
                sleep(CHECK_INTERVAL_SECONDS)

        side_job("certificates", run).start()
