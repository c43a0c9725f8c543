"""Forwards a port on 127.0.0.1 to a cluster's Service, as ``kubectl port-forward`` does on a real cluster.

The members' certificate names 127.0.0.1 but not the Service's address, so etcdctl can verify only this endpoint.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from raftkv_playground import client as api
from raftkv_playground.client import ApiClient, ApiError
from raftkv_playground.kubelet.proxy import relay

HOST = "127.0.0.1"


async def forward(kubeconfig: Path, namespace: str, service: str, port: int) -> asyncio.Server:
    """Listens on a free port. Each connection reads the Service again, because a re-created one has a new address."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with ApiClient.from_kubeconfig(kubeconfig) as client:
                found = await client.get(api.SERVICES, service, namespace)
            back = await asyncio.open_connection(found["spec"]["clusterIP"], port)
        except (ApiError, OSError):
            writer.close()
        else:
            await relay(reader, writer, *back)

    return await asyncio.start_server(serve, HOST)
