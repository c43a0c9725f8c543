"""A three-member cluster for each test module, and a client connected to it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from raftkv_client import Client

from tests.support.client.clusters import endpoints, members
from tests.support.server.processes import Cluster


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with members(tmp_path_factory.mktemp("client"), 3) as made:
        yield made


@pytest.fixture
def client(three: Cluster) -> Iterator[Client]:
    with Client(endpoints(three)) as made:
        yield made
        made.delete_prefix("")
