"""Reads the TLS files, and reads them again after a renewal."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

import grpc

from raftkv_client.connections import Tls
from raftkv_client.outages import log


class Certificates:
    """The gRPC credentials from the most recent usable contents of the TLS files. It is not thread-safe."""

    def __init__(self, tls: Tls) -> None:
        if (tls.cert_file is None) != (tls.key_file is None):
            raise ValueError("cert_file and key_file must be set together")
        # The process may change its directory. Symbolic links stay unresolved, because Kubernetes replaces them.
        self._paths = [Path(item).absolute() if item else None for item in (tls.ca_file, tls.key_file, tls.cert_file)]
        self._has_pipe = any(path and path.is_fifo() for path in self._paths)
        self._contents = self._read()
        if self._contents[0] == b"":  # gRPC would trust its default CAs instead.
            raise ValueError(
                f"the CA file {tls.ca_file} is empty: write the CA certificate to it in PEM format, "
                "or omit ca_file to trust the default CAs"
            )
        self._credentials = grpc.ssl_channel_credentials(*self._contents)
        self._problem = ""

    def current(self) -> Any:
        """Returns the credentials. The result is the same object until the files change and are usable."""
        if self._has_pipe:  # A pipe can be read only once.
            return self._credentials
        names = ", ".join(str(path) for path in self._paths if path)
        try:
            if (contents := self._read()) != self._contents:
                self._validate(contents)
                self._contents, self._credentials = contents, grpc.ssl_channel_credentials(*contents)
                log.info("new connections use the changed TLS files %s", names)
            self._problem = ""
        except OSError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.warning("the TLS files %s are unusable, so their previous contents stay in use: %s", names, error)
        return self._credentials

    def _read(self) -> list[bytes | None]:
        return [path.read_bytes() if path else None for path in self._paths]

    def _validate(self, contents: list[bytes | None]) -> None:
        """Raises OSError if a file is incomplete or the key does not match. gRPC would only fail to connect."""
        ca, key, cert = self._paths
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if ca:
            context.load_verify_locations(ca)
        if cert:
            context.load_cert_chain(cert, key, password="")  # Without a password, OpenSSL may prompt for one.
        if self._read() != contents:
            raise OSError("a file changed while it was being read")
