"""A member listens on every address of a URL's host."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node import _engine
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.urls import parse_url
from raftkv_node.server.lifecycle import start
from raftkv_node.server.transport.certificates import Certificates
from raftkv_node.server.transport.listeners import listen_on_all_addresses

from tests.support.server.processes import free_ports

HOSTS = {b"localhost": ["127.0.0.2", "127.0.0.1", "127.0.0.2"]}
"""A host name with two addresses and a duplicate. It works with and without IPv6."""


@pytest.fixture(autouse=True)
def names(monkeypatch: pytest.MonkeyPatch) -> None:
    real = socket.getaddrinfo

    def resolve(host: bytes, port: int, **options: int) -> list[object]:
        return [one for address in HOSTS.get(host, [host.decode()]) for one in real(address, port, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


@pytest.fixture
def engine() -> Iterator[_engine.Engine]:
    made = _engine.Engine()
    yield made
    made.shutdown(0)


def config(folder: Path, *urls: str) -> NodeConfig:
    flags = ("--listen-client-urls", "--listen-peer-urls", "--listen-metrics-urls")
    given = [word for flag, url in zip(flags, urls, strict=False) for word in (flag, url)]
    return parse_arguments(["--data-dir", str(folder), "--initial-cluster-state", "existing", *given])


def listen(wanted: NodeConfig, engine: _engine.Engine) -> None:
    start._listen(wanted, engine, Certificates(wanted))


def accepts(host: str, port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((host, port)) == 0


def test_clients_peers_and_metrics_are_served_on_all_addresses(tmp_path: Path, engine: _engine.Engine) -> None:
    """Regression: a client that resolved localhost to the other address could not connect."""
    ports = free_ports(3)
    listen(config(tmp_path, *(f"http://localhost:{port}" for port in ports)), engine)
    engine.start()
    for port in ports:
        assert accepts("127.0.0.1", port) and accepts("127.0.0.2", port)


@pytest.mark.parametrize("order", [1, -1])
def test_an_address_shared_by_two_urls_is_bound_once(tmp_path: Path, engine: _engine.Engine, order: int) -> None:
    (port, peer) = free_ports(2)
    urls = [f"http://localhost:{port}", f"http://127.0.0.1:{port}"][::order]
    listen(config(tmp_path, ",".join(urls), f"http://127.0.0.1:{peer}"), engine)
    engine.start()
    assert accepts("127.0.0.1", port) and accepts("127.0.0.2", port)


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"])
def test_startup_fails_if_the_port_is_in_use_on_any_address_of_the_listen_host(
    tmp_path: Path, engine: _engine.Engine, host: str
) -> None:
    with socket.socket() as other:
        other.bind((host, 0))
        other.listen()
        port = other.getsockname()[1]
        with pytest.raises(start.StartError, match=f"cannot listen on http://localhost:{port}: .*{host}.*in use"):
            listen(config(tmp_path, f"http://localhost:{port}"), engine)


@pytest.mark.parametrize("code", [errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL])
def test_an_unavailable_address_family_is_skipped(code: int) -> None:
    heard = []

    def listen(host: str, port: int, tls: _engine.TlsConfig | None = None) -> int:
        if host == "127.0.0.2":
            raise OSError(code, os.strerror(code))
        heard.append((host, port))
        return port

    listen_on_all_addresses(parse_url("http://localhost:1"), listen, None, set())
    assert heard == [("127.0.0.1", 1)]
    with pytest.raises(OSError, match=os.strerror(code)):
        listen_on_all_addresses(parse_url("http://127.0.0.2:1"), listen, None, set())


def test_port_0_selects_the_same_port_on_all_addresses(engine: _engine.Engine) -> None:
    bound: set[tuple[str, int, bool]] = set()
    listen_on_all_addresses(parse_url("http://localhost:0"), engine.listen_grpc, None, bound)
    assert len({port for _, port, _ in bound}) == 1 and len(bound) == 2
