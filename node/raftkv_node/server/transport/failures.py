"""Logs TLS and protocol errors with the remote address and the reason, in etcd's wording where it has one.

All clients may fail at once, each many times per second. Each combination of host and reason is therefore logged once
per minute, with at most `MAX_LINES_PER_MINUTE` lines for each of the `EVENTS`, so that failing clients cannot hide a
failing peer. Suppressed failures are counted.
"""

from __future__ import annotations

from typing import Final, Protocol

from raftkv_node.server.runtime.log import Logger

MINUTE_SECONDS: Final = 60.0
MAX_LINES_PER_MINUTE: Final = 20
EVENTS: Final = {
    "client": "rejected connection on client endpoint",
    "peer": "rejected connection on peer endpoint",
    "link": "connection to a peer failed",
    "request": "a client request was not served normally",
}
REMEDIES: Final = {
    "remote error": "the other side refused this member's certificate or TLS settings; its log has the cause",
    "key too weak": "reissue the certificate and its CA with RSA of at least 2048 bits, ECDSA or Ed25519",
    "digest algorithm too weak": "reissue the certificate with a SHA-256 signature",
    "unknown authority": "add the issuing CA to the trusted CA file, and send intermediates with the certificate",
    "has expired": "renew the certificate or its CA, and check the clocks",
    "incompatible key usage": (
        "issue clients' certificates for clientAuth and members' certificates for serverAuth and clientAuth, "
        "or set --peer-client-cert-file on all members"
    ),
    "invalid CA certificate": "reissue the CA certificate with basicConstraints CA:TRUE and keyUsage keyCertSign",
    "unhandled critical extension": "reissue the certificate without the extension, or mark it as not critical",
    "subtree violation": "issue the certificate for names that the CA's name constraints permit",
    "path length": "issue the certificate from a CA whose path length constraint permits the chain",
    "is revoked": "issue a new certificate; the serial number is in the revocation list",
    "no allowed common name": "use a certificate with an allowed CN, or add its CN to the allowed names",
    "any allowed hostname": "use a certificate that lists an allowed hostname as a subject alternative name",
    "hostname mismatch": "add the host of the peer URL to the certificate's subject alternative names",
    "IP address mismatch": "add the address of the peer URL to the certificate's subject alternative names",
    "didn't provide a certificate": (
        "configure a client certificate from the trusted CA, with an RSA, P-256, P-384, P-521 or Ed25519 key"
    ),
    "wrong curve": "use a certificate with an RSA, P-256, P-384, P-521 or Ed25519 key",
    "does not look like a TLS handshake": "use an https URL on both sides",
    "unsupported protocol": "use a TLS version between --tls-min-version and --tls-max-version",
    "no shared cipher": "add a suite that matches the server's key and the client to --cipher-suites",
    "source address matches no": (
        "add the address from which the peer connects to its certificate, or set --peer-skip-client-san-verification"
    ),
    "too many DNS lookups": "check this host's resolver, or add the peers' IP addresses to their certificates",
    "does not use the peer protocol": "check the port and the scheme of the peer URL, and that both sides run RaftKV",
    "too_many_pings": "raise the client's keep-alive interval, or lower --grpc-keepalive-min-time",
    "http: 400": "check that the client uses the scheme of this URL, http or https",
    "several chunks": "if the client parses each HTTP chunk separately, create its watch with fragment set to true",
}
"""The remedy for a failure whose reason contains the key. The first match applies."""


class Engine(Protocol):
    """The part of the engine that collects the failures."""

    def connection_failures(self) -> tuple[list[tuple[str, str, str, int]], int]: ...


class FailureLog:
    """Writes TLS and protocol errors to the log, with rate limiting."""

    def __init__(self, engine: Engine, logger: Logger) -> None:
        self._engine = engine
        self._logger = logger
        self._logged: set[tuple[str, str, str]] = set()
        self._suppressed = 0
        self._window_ends_at = 0.0

    def check(self, now: float) -> None:
        """Logs the failures since the last call."""
        if now >= self._window_ends_at:
            if self._suppressed:
                self._logger.warn(
                    "more connections and requests failed in the last minute than were logged", times=self._suppressed
                )
            self._logged.clear()
            self._suppressed = 0
            self._window_ends_at = now + MINUTE_SECONDS
        failures, others = self._engine.connection_failures()
        self._suppressed += others
        for side, remote, reason, times in failures:
            key = side, remote.rpartition(":")[0], reason
            if key in self._logged or sum(logged[0] == side for logged in self._logged) >= MAX_LINES_PER_MINUTE:
                self._suppressed += times
                continue
            self._logged.add(key)
            fields: dict[str, object] = {"remote-addr": remote, "error": reason, "times": times}
            if remedy := next((text for cause, text in REMEDIES.items() if cause in reason), None):
                fields["remedy"] = remedy
            self._logger.warn(EVENTS[side], **fields)
