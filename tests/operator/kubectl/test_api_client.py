"""The plugin reads metrics directly only from a pod on this machine, after the API server has refused to proxy."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from raftkv_operator.kubectl import api_client
from raftkv_operator.observe.interfaces import KubeError

REFUSAL = KubeError(400, "Bad Request", "address not allowed")


@pytest.mark.parametrize(
    ("server", "pod_address", "error", "is_direct"),
    [
        ("127.0.0.1", "127.77.0.10", REFUSAL, True),
        ("127.0.0.1", "127.77.0.10", KubeError(403, "Forbidden", "cannot get pods/proxy"), False),
        ("127.0.0.1", "192.0.2.1", REFUSAL, False),
        ("127.0.0.1", None, REFUSAL, False),
        ("127.example", "127.77.0.10", REFUSAL, False),
    ],
)
def test_metrics_bypass_the_proxy_only_on_loopback(
    server: str, pod_address: str | None, error: KubeError, is_direct: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, direct = api_client.ApiClient(SimpleNamespace(server=f"https://{server}:6443")), AsyncMock()
    monkeypatch.setattr(client, "_open", AsyncMock(side_effect=error))
    monkeypatch.setattr(client, "get", AsyncMock(return_value={"status": {"podIP": pod_address}}))
    monkeypatch.setattr(api_client, "_get_directly", direct)
    if is_direct:
        asyncio.run(client.metrics("default", "demo-1-0"))
        assert direct.await_args.args[0] == "http://127.77.0.10:2381/metrics"
    else:
        with pytest.raises(KubeError, match=error.message):
            asyncio.run(client.metrics("default", "demo-1-0"))
        direct.assert_not_called()
