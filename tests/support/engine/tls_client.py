"""An HTTPS client for tests of which connections a server accepts."""

from __future__ import annotations

import http.client
import ssl

from tests.support.engine.certificates import Pair


def client_context(pair: Pair | None = None, version: ssl.TLSVersion | None = None, suites: str = "") -> ssl.SSLContext:
    """A client that does not verify the server, so that every failure is the server's decision."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if pair is not None:
        context.load_cert_chain(pair.cert, pair.key)
    if version is not None:
        context.minimum_version = context.maximum_version = version
    if suites:
        context.set_ciphers(suites)
    return context


def status(port: int, context: ssl.SSLContext | None, path: str = "/version", body: str | None = None) -> int:
    """The HTTP status, or 0 if the connection is refused. Without a context the request is plaintext."""
    if context is None:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    else:
        connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context)
    try:
        connection.request("GET" if body is None else "POST", path, body)
        return connection.getresponse().status
    except (ssl.SSLError, ConnectionError, http.client.BadStatusLine):
        return 0
    finally:
        connection.close()
