"""Unresponsive clusters do not delay the operator's calls to other clusters."""

from __future__ import annotations

import asyncio
import socket

import pytest
from raftkv_operator.clients import members
from raftkv_operator.observe.interfaces import MemberError


def test_hung_members_do_not_block_calls_to_other_clusters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(members, "READ_TIMEOUT_SECONDS", 60.0)

    async def run(silent: int, closed: int) -> None:
        channels = members.Channels()
        broken = [channels.for_cluster(f"broken-{number}") for number in range(20)]
        hanging = [asyncio.create_task(client.describe(f"127.0.0.1:{silent}")) for client in broken for _ in range(50)]
        await asyncio.sleep(0)
        with pytest.raises(MemberError, match="UNAVAILABLE"):  # connection refused
            await asyncio.wait_for(channels.for_cluster("healthy").describe(f"127.0.0.1:{closed}"), 30)
        assert not any(task.done() for task in hanging)
        for task in hanging:
            task.cancel()
        await asyncio.gather(*hanging, return_exceptions=True)
        await channels.close()

    with socket.socket() as silent, socket.socket() as closed:
        for one in (silent, closed):
            one.bind(("127.0.0.1", 0))
        silent.listen()  # accepts connections but never responds
        asyncio.run(run(silent.getsockname()[1], closed.getsockname()[1]))
