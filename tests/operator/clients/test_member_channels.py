"""The operator verifies members only with their cluster's CAs."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from raftkv_operator.clients.members import Channels
from raftkv_operator.observe.interfaces import Credentials, MemberError


def test_no_call_is_sent_without_a_ca():
    invoke, without_ca = AsyncMock(), Credentials(b"", b"chain", b"key", "member")
    with pytest.raises(MemberError, match="no CA certificate"):
        asyncio.run(Channels().call("Describe", "127.0.0.1:0", invoke, without_ca))
    invoke.assert_not_called()
