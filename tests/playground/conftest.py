"""Fixtures of all the playground's tests."""

from __future__ import annotations

import socket

import pytest


@pytest.fixture(params=["127.0.0.1", "::1"])
def loopback(request: pytest.FixtureRequest) -> str:
    """The IPv4 or IPv6 loopback address."""
    host = str(request.param)
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        pytest.skip(f"{host} cannot be used here")
    return host
