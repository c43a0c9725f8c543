"""Reads the TLS files, and reads them again after a renewal."""

from __future__ import annotations

import ssl
from codecs import BOM_UTF8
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
        self._validate(self._contents)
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
                if self._read() != contents:
                    raise ValueError("a file changed while it was being read")
                self._contents, self._credentials = contents, grpc.ssl_channel_credentials(*contents)
                log.info("new connections use the changed TLS files %s", names)
            self._problem = ""
        except (OSError, ValueError) as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.warning("the TLS files %s are unusable, so their previous contents stay in use: %s", names, error)
        return self._credentials

    def _read(self) -> list[bytes | None]:
        """Removes byte order marks, which gRPC rejects. A concatenation of files may have several."""
        return [path.read_bytes().replace(BOM_UTF8, b"") if path else None for path in self._paths]

    def _validate(self, contents: list[bytes | None]) -> None:
        """Raises ValueError if a file is unusable. gRPC would fail to connect, or trust its default CAs."""
        ca, key, cert = self._paths
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_ciphers("DEFAULT:@SECLEVEL=0")  # The member decides whether a key is strong enough.
        for name, pem in ((f"the CA file {ca}", contents[0]), (f"the certificate file {cert}", contents[2])):
            try:
                if pem is not None:
                    context.load_verify_locations(cadata=pem.decode("ascii", "ignore"))
            except (ssl.SSLError, ValueError):
                problem = "is incomplete, or is not a PEM certificate in UTF-8" if pem else "is empty"
                raise ValueError(f"{name} {problem}: write the certificate to it in PEM format") from None
        if cert and not self._has_pipe:
            try:
                context.load_cert_chain(cert, key, password="")  # Without a password, OpenSSL may prompt for one.
            except ssl.SSLError:
                raise ValueError(
                    f"the key file {key} is incomplete or encrypted, or does not match {cert}: "
                    "write that certificate's key to it in PEM format, without a password"
                ) from None
