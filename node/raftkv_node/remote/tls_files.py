"""Reads a client's TLS files for each connection, so that a long-running command outlives its first certificate."""

from __future__ import annotations

import ssl
from pathlib import Path

from raftkv_node.util.usage import print_error

Contents = tuple[bytes | None, bytes | None, bytes | None]
"""The CA, the certificate and the key in PEM format."""


class TlsFiles:
    """The most recent usable contents of the CA, certificate and key files."""

    def __init__(self, cacert: Path | None, cert: Path | None, key: Path | None) -> None:
        self._paths = cacert, cert, key
        self._contents: Contents | None = None
        self._problem = ""

    def current(self) -> Contents:
        """Returns the contents. Raises `OSError` for an unreadable file or an empty CA, until a read succeeds."""
        if self._contents is None:
            self._contents = self._read()
        elif not any(path and path.is_fifo() for path in self._paths):  # A pipe can be read only once.
            self._reload()
        return self._contents

    def _reload(self) -> None:
        try:
            if (contents := self._read()) != self._contents:
                self._validate(contents)
            self._contents, self._problem = contents, ""
        except OSError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                names = ", ".join(str(path) for path in self._paths if path)
                print_error(f"warning: the TLS files {names} are unusable; the previous contents stay in use: {error}")

    def _read(self) -> Contents:
        cacert, cert, key = (path.read_bytes() if path else None for path in self._paths)
        if cacert == b"":  # gRPC would trust its default CAs instead.
            raise OSError(f"the CA file {self._paths[0]} is empty: write the CA certificate to it in PEM format")
        return cacert, cert, key

    def _validate(self, contents: Contents) -> None:
        """Raises `OSError` if a file is incomplete or the key does not match. gRPC would only fail to connect."""
        cacert, cert, key = self._paths
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if cacert:
            context.load_verify_locations(cacert)
        if cert:
            context.load_cert_chain(cert, key, password="")  # Without a password, OpenSSL may prompt for one.
        if self._read() != contents:
            raise OSError("a file changed while it was being read")
