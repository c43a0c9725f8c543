"""TLS certificates for the members and clients of one cluster, and their renewal."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path

import grpc

from tests.support.engine.certificates import CertificateAuthority
from tests.support.server.processes import CHANNEL_OPTIONS

HANDSHAKE_SECONDS = 5.0


class Certificates:
    """A CA, a client key pair, and one key pair per member for both client and peer connections."""

    def __init__(self, folder: Path) -> None:
        self._authority = CertificateAuthority(folder)
        self._client = self._authority.pair("client")

    def renew(self, name: str, host: str) -> None:
        """Overwrites a member's key pair: first the certificate, then the key."""
        self._authority.pair(name, hosts=(host,))

    def arguments(self, name: str) -> list[str]:
        """Returns a member's TLS flags."""
        folder, authority = Path(self._client.cert).parent, self._authority.file
        pair = [str(folder / f"{name}.{end}") for end in ("crt", "key")]
        return [
            *("--cert-file", pair[0], "--key-file", pair[1], "--client-cert-auth", "--trusted-ca-file", authority),
            *("--peer-cert-file", pair[0], "--peer-key-file", pair[1]),
            *("--peer-client-cert-auth", "--peer-trusted-ca-file", authority),
        ]

    def client_arguments(self, prefix: str) -> list[str]:
        """Returns the TLS flags of a command that connects as a client."""
        files = {"cacert": self._authority.file, "cert": self._client.cert, "key": self._client.key}
        return [f"{prefix}{name}={file}" for name, file in files.items()]

    def open_channel(self, endpoint: str, *options: tuple[str, int]) -> grpc.Channel:
        """Opens a client channel."""
        key, chain = self._client.pem()
        credentials = grpc.ssl_channel_credentials(Path(self._authority.file).read_bytes(), key, chain)
        return grpc.secure_channel(endpoint, credentials, options=(*CHANNEL_OPTIONS, *options))

    def client_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self._authority.file)
        context.load_cert_chain(self._client.cert, self._client.key)
        return context

    def presents_newest(self, name: str, address: tuple[str, int], host: str) -> bool:
        """Whether the member presents its newest certificate on a new connection to this address."""
        newest = (Path(self._client.cert).parent / f"{name}.crt").read_text()
        try:
            with (
                socket.create_connection(address, HANDSHAKE_SECONDS) as plain,
                self.client_context().wrap_socket(plain, server_hostname=host) as line,
            ):
                shown = line.getpeercert(binary_form=True)
        except OSError:
            return False
        return shown == ssl.PEM_cert_to_DER_cert(newest)
