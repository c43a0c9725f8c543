"""A three-member cluster for each test module, and a client connected to it."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest
from raftkv_client import Client

from tests.support.client.blocking import blocking_aio_client
from tests.support.client.clusters import endpoints, members
from tests.support.client.fake_member import FakeMember
from tests.support.server.processes import Cluster


@pytest.fixture(autouse=True)
def _without_errors_of_earlier_event_loops(monkeypatch):
    """gRPC logs an error in the current test if it completes a call of an earlier test, whose event loop is closed."""

    def is_current(record):
        is_from_grpc = "PollerCompletionQueue" in record.getMessage()
        return not (is_from_grpc and record.exc_info and str(record.exc_info[1]) == "Event loop is closed")

    monkeypatch.setattr(logging.getLogger("asyncio"), "filters", [is_current])


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with members(tmp_path_factory.mktemp("client"), 3) as made:
        yield made


@pytest.fixture
def client(three: Cluster) -> Iterator[Client]:
    with Client(endpoints(three)) as made:
        yield made
        made.delete_prefix("")


@pytest.fixture
def aio_client():
    """The asyncio client's class, with the synchronous API."""
    with blocking_aio_client() as kind:
        yield kind


@pytest.fixture(params=["threads", "asyncio"])
def connect(request):
    """The class of each client."""
    return Client if request.param == "threads" else request.getfixturevalue("aio_client")


@pytest.fixture
def fake() -> Iterator[FakeMember]:
    member = FakeMember()
    member.start()
    yield member
    member.stop()
