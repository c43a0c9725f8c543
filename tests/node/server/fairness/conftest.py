"""Fixtures for the tests of fair scheduling."""

from __future__ import annotations

import pytest
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.metrics.counters import Metrics

from tests.support.server.connections import Connections


@pytest.fixture
def metrics() -> Metrics:
    return Metrics()


@pytest.fixture
def clients(metrics: Metrics) -> Clients:
    return Clients(Connections(), metrics, {"heavy": 3}, ())
