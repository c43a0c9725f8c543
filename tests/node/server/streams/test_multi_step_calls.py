"""Calls with several steps: cancellation, failed steps and limits."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from raftkv_node.server.runtime.faults import INTERNAL_FAULT
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams import multi_step_calls
from raftkv_node.server.streams.multi_step_calls import Cancel, MultiStepCalls, Resume, Steps
from raftkv_node.store.errors import REQUEST_CANCELED, TOO_MANY_REQUESTS, EtcdError

from tests.support.server.connections import CALLS_PER_CONNECTION, new_queues


class Client:
    """A call that records its responses."""

    method = 40

    def __init__(self, call_id: int, user: str = "") -> None:
        self.call_id = call_id
        self.user = user
        self.answers: list[bytes | EtcdError] = []

    def ok(self, message: bytes) -> None:
        self.answers.append(message)

    def error(self, error: EtcdError) -> None:
        self.answers.append(error)


class World:
    """Steps that the test completes explicitly."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.broken_off: list[str] = []
        self.resume: dict[str, Resume] = {}

    def step(self, name: str, changes: bool = False) -> Callable[[Resume], Cancel | None]:
        def begin(resume: Resume) -> Cancel | None:
            self.begun.append(name)
            self.resume[name] = resume
            return None if changes else lambda: self.broken_off.append(name)

        return begin

    def work(self) -> Steps[bytes]:
        """Makes a change, waits, and undoes the change if the wait fails."""
        made = yield self.step("make", changes=True)
        try:
            seen = yield self.step("wait")
        except EtcdError:
            yield self.step("take back", changes=True)
            raise
        return made + seen


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def calls() -> MultiStepCalls:
    return with_space_for(1000)


def with_space_for(calls: int) -> MultiStepCalls:
    return MultiStepCalls(Workers(0, lambda: None), new_queues().clients, calls * multi_step_calls.RUNNING_CALL_BYTES)


def test_a_call_runs_its_steps_in_order(world: World, calls: MultiStepCalls) -> None:
    client = Client(1)
    calls.begin(client, world.work(), may_wait=True)
    world.resume["make"](b"a")
    assert (world.begun, client.answers, calls.count) == (["make", "wait"], [], 1)
    world.resume["wait"](b"b")
    assert (client.answers, calls.count) == ([b"ab"], 0)
    assert not calls.closed(1)


def test_a_cancelled_call_waits_for_its_pending_write_and_then_undoes_it(world: World, calls: MultiStepCalls) -> None:
    client = Client(1)
    calls.begin(client, world.work(), may_wait=True)
    assert calls.closed(1)
    assert world.begun == ["make"]
    world.resume["make"](b"a")
    assert world.begun == ["make", "wait", "take back"] and world.broken_off == ["wait"]
    world.resume["wait"](b"nobody's")
    assert client.answers == []
    world.resume["take back"](b"")
    assert client.answers == [REQUEST_CANCELED]


def test_a_call_with_a_failed_step_undoes_its_write_and_returns_the_error(world: World, calls: MultiStepCalls) -> None:
    client = Client(1)
    calls.begin(client, world.work(), may_wait=True)
    world.resume["make"](b"a")
    world.resume["wait"](TOO_MANY_REQUESTS)
    world.resume["take back"](b"")
    assert client.answers == [TOO_MANY_REQUESTS]


def test_an_exception_fails_only_its_own_call(calls: MultiStepCalls, world: World) -> None:
    def wrong() -> Steps[bytes]:
        yield world.step("wait")
        raise KeyError("planted")

    client = Client(1)
    calls.begin(client, wrong(), may_wait=True)
    world.resume["wait"](b"")
    assert client.answers == [INTERNAL_FAULT]
    assert "planted" in repr(calls._workers.failures.popleft())


def test_shutdown_fails_waiting_calls_without_undoing_their_writes(world: World, calls: MultiStepCalls) -> None:
    client = Client(1)
    calls.begin(client, world.work(), may_wait=True)
    world.resume["make"](b"a")
    calls.abandon(TOO_MANY_REQUESTS)
    assert (client.answers, world.begun, world.broken_off) == ([TOO_MANY_REQUESTS], ["make", "wait"], ["wait"])
    world.resume["wait"](b"nobody's")
    assert len(client.answers) == 1


def test_non_blocking_calls_are_accepted_when_too_many_calls_are_waiting(world: World) -> None:
    calls = with_space_for(2)
    clients = [Client(number) for number in range(4)]
    for client in clients[:3]:
        calls.begin(client, world.work(), may_wait=True)
    assert [client.answers for client in clients] == [[], [], [multi_step_calls.TOO_MANY_WAITING], []]
    calls.begin(clients[3], world.work(), may_wait=False)
    assert (calls.count, clients[3].answers) == (3, [])
    calls.closed(0)
    calls.closed(1)
    calls.begin(clients[2], world.work(), may_wait=True)
    assert len(clients[2].answers) == 1


@pytest.mark.parametrize(
    ("flooder", "other"),
    [("ann", Client(5000, "bob")), ("", Client(CALLS_PER_CONNECTION))],
    ids=["users", "connections"],
)
def test_a_client_with_too_many_waiting_calls_is_rejected_and_other_clients_are_not(
    world: World, flooder: str, other: Client
) -> None:
    calls = with_space_for(100)
    flood = [Client(call_id, flooder) for call_id in range(101)]
    for client in (*flood, other):
        calls.begin(client, world.work(), may_wait=True)
    assert [client for client in (*flood, other) if client.answers] == flood[100:]
    calls.end(other.call_id)
    calls.begin(other, world.work(), may_wait=True)
    assert calls.count == 101, "a finished call no longer counts for its client"


def test_waiting_calls_are_limited_by_the_size_of_their_requests(world: World) -> None:
    calls, clients = with_space_for(500), [Client(call_id) for call_id in range(3)]
    for client in clients:
        calls.begin(client, world.work(), may_wait=True, request_bytes=100_000)
    assert [client.answers for client in clients] == [[], [], [multi_step_calls.TOO_MANY_WAITING]]
