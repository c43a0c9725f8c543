"""Reads a client's TLS files for each connection, so that a long-running command outlives its first certificate."""

from __future__ import annotations

import codecs
import ctypes
import os
import ssl
from pathlib import Path

from raftkv_node.util.usage import print_error

_MFD_CLOEXEC = 1

Contents = tuple[bytes | None, bytes | None, bytes | None]
"""The CA, the certificate and the key in PEM format."""


class TlsFiles:
    """The most recent usable contents of the CA, certificate and key files."""

    def __init__(self, cacert: Path | None, cert: Path | None, key: Path | None) -> None:
        self._paths = cacert, cert, key
        self._contents: Contents | None = None
        self._problem = ""

    def check(self) -> None:
        """Raises `ValueError` for unusable contents, and `OSError` for an unreadable file. Reads no pipe."""
        if not self._has_pipe:
            self._read()

    def current(self) -> Contents:
        """Returns the contents. Raises `OSError` for an unusable file, until a read succeeds."""
        if self._contents is None or not self._has_pipe:
            try:
                self._contents, self._problem = self._read(), ""
            except (OSError, ValueError) as error:
                if self._contents is None:
                    raise OSError(str(error)) from None
                if str(error) != self._problem:
                    self._problem = str(error)
                    print_error(f"warning: a TLS file is unusable, and the previous contents stay in use: {error}")
        return self._contents

    @property
    def _has_pipe(self) -> bool:
        """Whether a file can be read only once."""
        return any(path and path.is_fifo() for path in self._paths)

    def _read(self) -> Contents:
        # gRPC cannot parse a byte order mark. A bundle has one for each file from which it was concatenated.
        cacert, cert, key = (path.read_bytes().replace(codecs.BOM_UTF8, b"") if path else None for path in self._paths)
        if (cacert, cert, key) != self._contents:
            self._validate(cacert, cert, key)
        return cacert, cert, key

    def _validate(self, cacert: bytes | None, cert: bytes | None, key: bytes | None) -> None:
        """Raises `ValueError` that names an unusable file. gRPC would only fail to connect."""
        ca_file, cert_file, key_file = self._paths
        if cacert == b"":  # gRPC would trust its default CAs instead.
            raise ValueError(f"the CA file {ca_file} is empty: write the CA certificate to it in PEM format")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_ciphers("DEFAULT@SECLEVEL=0")  # The server decides which keys are too weak.
        for path, pem in ((ca_file, cacert), (cert_file, cert)):
            try:
                if pem is not None:
                    context.load_verify_locations(cadata=pem.decode("ascii", "ignore"))
            except (ssl.SSLError, ValueError):
                raise ValueError(f"{path} is not a PEM file with complete certificates, saved as UTF-8") from None
        if cert is None or key is None:
            return
        # `ssl` reads a key only from a file. conda's builds of Python lack `os.memfd_create`.
        if (fd := ctypes.CDLL(None, use_errno=True).memfd_create(b"identity", _MFD_CLOEXEC)) < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        with os.fdopen(fd, "wb", buffering=0) as both:
            both.write(cert + b"\n" + key)
            try:
                # Without a password, OpenSSL may prompt for one.
                context.load_cert_chain(f"/proc/self/fd/{both.fileno()}", password="")
            except ssl.SSLError:
                raise ValueError(f"{key_file} is not a PEM file with the unencrypted key of {cert_file}") from None
