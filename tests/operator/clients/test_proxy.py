"""The choice of a proxy for the API server."""

import asyncio

import pytest
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.clients.proxy import bypasses_proxy
from raftkv_operator.observe.interfaces import CLUSTERS
from yarl import URL

from tests.support.operator.kubectl_server import server

__all__ = ["server"]  # fixtures


@pytest.mark.parametrize(
    ("host", "no_proxy", "direct"),
    [
        ("10.96.0.1", ".svc, 10.96.0.0/12", True),
        ("10.96.0.1", "10.0.0.0/16,fd00::/8,0.1,10.96.0.0/99,", False),
        ("10.96.0.1", "10.96.0.1:443", True),
        ("10.96.0.1:6443", "10.96.0.1:443", False),
        ("[fd00::1]", "fd00::/108", True),
        ("[fd00::1]", "[fd00::1]:443", True),
        ("api.example.com", "EXAMPLE.com", True),
        ("api.example.com", "*.example.com", True),
        ("example.com", ".example.com,ample.com", False),
        ("example.com", "a,*", True),
        ("localhost", "", True),
    ],
)
def test_no_proxy_accepts_networks_addresses_domains_and_ports(host, no_proxy, direct):
    assert bypasses_proxy(URL(f"https://{host}"), {"NO_PROXY": no_proxy}) == direct


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "direct"), [("http://{}", True), ("http://{}", False), ("{}", False), ("me:secret@{}", False)]
)
def test_the_kube_client_uses_the_proxy_unless_the_host_is_exempt(server, form, direct, monkeypatch):
    """The server also acts as the proxy. A request to a proxy has an absolute URL."""
    address, targets, handle = f"127.0.0.1:{server.server_address[1]}", [], server.RequestHandlerClass.do_GET
    monkeypatch.setattr(server.RequestHandlerClass, "do_GET", lambda self: (targets.append(self), handle(self)))
    for name in ("HTTP_PROXY", "http_proxy"):
        monkeypatch.setenv(name, form.format(address))
    monkeypatch.setenv("no_proxy", "127.0.0.0/8")
    if not direct:  # loopback is always exempt
        monkeypatch.setattr("raftkv_operator.clients.api_connection.bypasses_proxy", lambda *_: False)

    async def read():
        async with await KubeClient.connect() as kube:
            return await kube.get(CLUSTERS, "shop", "demo")

    assert asyncio.run(read())
    assert [target.path.startswith("/") for target in targets] == [direct]
    assert ("Proxy-Authorization" in targets[0].headers) == ("@" in form)
