"""Certificates that are renewed while the node runs.

A thread of its own looks every few seconds whether the files have changed, and has the engine use what they hold from
the next handshake on: for clients, for members that connect, and for this member's own links. Connections go on.

Whoever renews them does it in steps: certificate and key are replaced one after the other, a file is empty before it is
written, a folder is swapped as a whole (Kubernetes does that with a Secret). So what does not fit together, cannot be
read or does not hold at this time leaves everything as it was, and is looked at again. It is said when that goes on.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic, sleep, time
from typing import Final

from raftkv_node import _engine
from raftkv_node.config import NodeConfig
from raftkv_node.server.process.handshakes import HandshakeLog
from raftkv_node.server.process.log import Logger
from raftkv_node.server.process.metrics import Metrics
from raftkv_node.threads import daemon

LOOK_SECONDS: Final = 2.0
PATIENCE_SECONDS: Final = 10.0
"""For so long files may not fit together before that is said: they are being replaced."""

Stamp = tuple[int, ...] | None


class PortCertificates:
    """The certificates of one port, as they were last fit for use."""

    def __init__(self, port: str, cert: Path | None, key: Path | None, authority: Path | None, required: bool) -> None:
        """Raises ValueError where they cannot be used, unless only members' certificates are to be checked by them:
        whether that is ever needed is seen when this member connects."""
        self.port = port
        self._cert, self._key, self._authority = cert, key, authority
        self._required = required
        self._stamps = self._look_at_files()
        self._again = True
        """To be read at the next look, whatever the files' stamps say."""
        self._unfit_since: float | None = None
        self._said = ""
        self._said_expired: set[tuple[str, int]] = set()
        self.tls: _engine.TlsConfig | None = None
        """What listeners and links were given; its content changes."""
        try:
            self.tls = self._read()
        except ValueError:
            if cert is not None:
                raise

    def _look_at_files(self) -> list[Stamp]:
        return [_stamp(path) for path in (self._cert, self._key, self._authority) if path is not None]

    def _read(self) -> _engine.TlsConfig:
        cert, key, authority = (str(path) if path else None for path in (self._cert, self._key, self._authority))
        return _engine.TlsConfig(cert, key, authority, self._required, servers_only=self.port == "peer")

    def expirations(self) -> Iterator[tuple[str, int]]:
        """Until when the own certificate holds, and the last of the authorities: Unix time."""
        if self.tls is not None:
            for kind, validity in (
                ("certificate", self.tls.validity),
                ("authority", self.tls.authorities_validity),
            ):
                if validity is not None:
                    yield kind, validity[1]

    def look(self, now: float, logger: Logger) -> None:
        """Takes up what has changed in the files."""
        stamps = self._look_at_files()
        changed = stamps != self._stamps
        if changed or self._again:
            self._stamps = stamps
            # A file that has just changed may have been read before it was complete, and its stamp need not tell.
            self._again = changed
            try:
                self._take_up(logger)
                self._unfit_since, self._said = None, ""
            except ValueError as error:
                self._again = True
                self._stays_unfit(str(error), now, logger)
        self._say_expired(logger)

    def _take_up(self, logger: Logger) -> None:
        renewed = self._read()
        if self.tls is None:
            self.tls = renewed
            return
        for file, old, new in (
            (self._cert, self.tls.validity, renewed.validity),
            (self._authority, self.tls.authorities_validity, renewed.authorities_validity),
        ):
            if old is not None and new is not None and _holds(old) and not _holds(new):
                raise ValueError(f"what {file} holds is valid from {_shown(new[0])} until {_shown(new[1])}")
        if self.tls.renew(renewed):
            until = {f"{kind}_until": _shown(at) for kind, at in self.expirations()}
            logger.info("renewed certificates are in use", port=self.port, **until)

    def _stays_unfit(self, reason: str, now: float, logger: Logger) -> None:
        if self._unfit_since is None:
            self._unfit_since = now
        if now - self._unfit_since >= PATIENCE_SECONDS and reason != self._said:
            self._said = reason
            logger.warn("renewed certificates cannot be used: the old ones stay", port=self.port, reason=reason)

    def _say_expired(self, logger: Logger) -> None:
        expired = {(kind, until) for kind, until in self.expirations() if until < time()}
        for kind, until in sorted(expired - self._said_expired):
            logger.error(f"the {kind} has expired: renew its file", port=self.port, until=_shown(until))
        self._said_expired = expired


def _stamp(path: Path) -> Stamp:
    try:
        status = path.stat()  # of what a link leads to
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _holds(validity: tuple[int, int]) -> bool:
    return validity[0] <= time() <= validity[1]


def _shown(moment: int) -> str:
    return datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Certificates:
    """Those of all ports."""

    def __init__(self, config: NodeConfig) -> None:
        """Raises ValueError where one cannot be used."""
        cert, key, authority = config.cert_file, config.key_file, config.trusted_ca_file
        self.client = PortCertificates("client", cert, key, authority, config.client_cert_auth) if cert else None
        with_metrics = cert and (config.metrics_tls != "url" or any(url.tls for url in config.listen_metrics_urls))
        self.metrics = PortCertificates("metrics", cert, key, None, False) if with_metrics else None
        cert, key, authority = config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file
        both_ways = cert or authority  # without an own certificate those of others can still be checked
        self.peer = PortCertificates("peer", cert, key, authority, config.peer_client_cert_auth) if both_ways else None

    def __iter__(self) -> Iterator[PortCertificates]:
        return (one for one in (self.client, self.peer, self.metrics) if one is not None)

    def start(self, engine: _engine.Engine, logger: Logger, metrics: Metrics) -> None:
        """Begins to look after the files, and to tell who was refused; for as long as the process lives."""
        certificates, handshakes = list(self), HandshakeLog(engine, logger)

        def run() -> None:
            while True:
                now = monotonic()
                for one in certificates:
                    one.look(now, logger)
                    metrics.certificates.update({(one.port, kind): until for kind, until in one.expirations()})
                handshakes.look(now)
                sleep(LOOK_SECONDS)

        if certificates:
            daemon("certificates", run).start()
