"""Keep-alive streams with a leader that responds, does not respond, or has lost leadership."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
from raftkv_node.api.errors import NO_LEADER, NOT_LEADER, TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.pb import auth_pb2, rpc_pb2
from raftkv_node.server.leases import keep_alives as module
from raftkv_node.server.leases.keep_alives import KeepAlives, pack_numbers, unpack_numbers
from raftkv_node.server.leases.lessor import UNDECIDED
from raftkv_node.server.runtime.faults import INTERNAL_FAULT
from raftkv_node.store import commands
from raftkv_node.store.commands import Batch
from raftkv_node.store.errors import (
    AUTH_OLD_REVISION,
    INVALID_AUTH_TOKEN,
    MALFORMED_REQUEST,
    TOO_MANY_REQUESTS,
    EtcdError,
)
from raftkv_node.store.store import Store

from tests.support.server.connections import new_queues
from tests.support.server.workers import Workers

pytestmark = pytest.mark.interpreted("stands in for the lessor")

TIMEOUT_SECONDS = 7.0


class Follower:
    """The keep-alive streams of a follower. The test acts as the leader."""

    def __init__(self, folder: Path) -> None:
        self.store = Store.open(folder, cluster_id=1, member_id=2, start_thread=False)
        self.lessor = SimpleNamespace(leads=lambda _now: self.leads, renew=self._renew, knows_leader=True)
        self.leads = False
        self.reachable = True
        self.asked: list[tuple[list[int], Callable[[Any], None]]] = []
        """The batches sent to the leader, with their response callbacks."""
        self.sent: dict[int, list[tuple[int, int]]] = {}
        """The lease IDs and TTLs sent to clients, by call ID."""
        self.headers: list[int] = []
        self.closed: dict[int, tuple[int, str]] = {}
        self.queued_bytes = 0
        lessor: Any = self.lessor
        transport: Any = self
        self.workers, clients = Workers(), new_queues().clients
        self.streams = KeepAlives(self.store, lessor, self._ask, transport, clients, self.workers, TIMEOUT_SECONDS)

    def _renew(self, leases: Sequence[int], _now: float, answer: Callable[[Any], None]) -> None:
        self.asked.append((list(leases), answer))

    def _ask(self, method: int, message: bytes, _deadline: float, told: Callable[[Any], None], revision: str) -> bool:
        assert method == Method.LEASE_KEEP_ALIVE
        self.auth_revision = revision
        if self.reachable:
            self.asked.append((unpack_numbers(message), told))
        return self.reachable

    def stream_send(self, messages: Sequence[tuple[int, bytes]]) -> list[int]:
        for call_id, message in messages:
            answer = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
            self.sent.setdefault(call_id, []).append((answer.ID, answer.TTL))
            self.headers.append(answer.header.revision)
        return [self.queued_bytes] * len(messages)

    def stream_close(self, call_id: int, code: int, message: str) -> None:
        assert call_id not in self.closed
        self.closed[call_id] = code, message

    def say(self, call_id: int, *leases: int) -> None:
        for lease in leases:
            assert self.streams.receive(call_id, rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString())


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Follower]:
    made = Follower(tmp_path)
    for call_id in (1, 2):
        made.streams.open(call_id, needs_leader=call_id == 2)
    yield made
    assert not made.workers.failures
    made.store.close(commit=False)


def status_of(error: EtcdError) -> tuple[int, str]:
    return error.grpc_code, error.message


def test_keep_alives_are_batched_to_the_leader_and_each_client_gets_its_own_ttls(member: Follower) -> None:
    member.say(1, 7, -8)
    member.say(2, 7, 1 << 40)
    member.streams.advance(10.0)
    ((leases, answer),) = member.asked
    assert leases == [7, -8, 7, 1 << 40]
    member.store.apply(1, 1, Batch(9, 1, bytes((commands.PUT,)), [rpc_pb2.PutRequest(key=b"k").SerializeToString()]))
    answer(pack_numbers([60, 0, 60, 9_000_000_000]))
    assert member.sent == {1: [(7, 60), (-8, 0)], 2: [(7, 60), (1 << 40, 9_000_000_000)]}
    assert set(member.headers) == {1}, "a response must not carry a revision at which the lease may have expired"
    member.streams.advance(11.0)
    assert len(member.asked) == 1


def test_any_valid_protobuf_encoding_of_the_lease_id_is_accepted(member: Follower) -> None:
    member.streams.receive(1, b"")
    member.streams.receive(1, b"\x08\x87\x00")  # 7 in an overlong encoding
    member.streams.receive(1, b"\x08\x05\x08\x07")  # the last value wins
    member.streams.receive(1, b"\x08\x07\x98\x06\x01")  # with an unknown field
    member.streams.advance(10.0)
    member.asked[0][1](pack_numbers([0, 60, 60, 60]))
    assert member.sent == {1: [(0, 0), (7, 60), (7, 60), (7, 60)]}


def test_lost_or_misdirected_keep_alives_are_retried_and_the_first_response_wins(member: Follower) -> None:
    member.say(1, 7)
    member.streams.advance(10.0)
    member.streams.tick(10.1)
    assert len(member.asked) == 1
    member.streams.tick(10.6)
    member.asked[1][1](NOT_LEADER)
    member.streams.tick(10.7)
    assert len(member.asked) == 3
    member.asked[0][1](pack_numbers([60]))
    member.asked[2][1](pack_numbers([0]))
    assert member.sent == {1: [(7, 60)]}
    member.streams.tick(12.0)
    assert len(member.asked) == 3
    assert not member.closed


def test_a_member_that_becomes_leader_serves_its_pending_keep_alives(member: Follower) -> None:
    member.reachable = False
    member.say(1, 7)
    member.streams.advance(10.0)
    assert not member.asked
    member.leads = True
    member.streams.tick(10.6)
    member.asked[0][1]([60])
    assert member.sent == {1: [(7, 60)]}


@pytest.mark.parametrize(("knows_leader", "error"), [(True, TIMEOUT), (False, NO_LEADER)])
def test_a_stream_fails_if_no_leader_responds_in_time(member: Follower, knows_leader: bool, error: EtcdError) -> None:
    member.lessor.knows_leader = knows_leader
    member.say(1, 7, 8)
    member.streams.advance(10.0)
    for tenth in range(1, 71):
        assert not member.closed
        member.streams.tick(10.0 + tenth / 10)
    assert member.closed == {1: status_of(error)}
    member.asked[0][1](pack_numbers([60, 60]))
    assert not member.sent
    assert member.streams.count == 1


def test_a_half_closed_stream_gets_its_responses_before_it_closes(member: Follower) -> None:
    member.say(1, 7)
    member.streams.half_closed(1)
    member.streams.half_closed(2)
    assert member.closed == {2: (0, "")}
    member.streams.advance(10.0)
    member.asked[0][1](pack_numbers([60]))
    assert member.sent == {1: [(7, 60)]}
    assert member.closed == {1: (0, ""), 2: (0, "")}


def test_streams_that_require_a_leader_fail_without_one(member: Follower) -> None:
    member.streams.cancel_without_leader(NO_LEADER)
    assert member.closed == {2: status_of(NO_LEADER)}


def test_malformed_requests_and_queue_overflows_close_only_their_own_stream(
    member: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    member.streams.receive(1, b"\x08")
    assert member.closed == {1: status_of(MALFORMED_REQUEST)}
    assert not member.streams.receive(1, b"")
    member.streams.open(3, needs_leader=False)
    member.say(3, 7)
    member.streams.advance(10.0)
    member.queued_bytes = module.MAX_QUEUED_BYTES
    member.asked[0][1](pack_numbers([60]))
    assert member.closed[3] == status_of(TOO_MANY_REQUESTS)
    monkeypatch.setattr(module, "MAX_WAITING", 2)
    member.say(2, 7, 8, 9)
    assert member.closed[2] == status_of(TOO_MANY_REQUESTS)
    assert member.streams.count == 0


def test_a_keep_alive_queue_overflow_closes_only_the_stream_that_filled_the_queue(
    member: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_WAITING", 100)
    member.say(1, *range(100))
    member.say(2, 7)
    member.say(1, 7)
    assert member.closed == {1: status_of(TOO_MANY_REQUESTS)}


def test_the_leader_returns_the_ttls_of_forwarded_keep_alives_in_request_order_or_returns_an_error(
    member: Follower,
) -> None:
    answers: list[Any] = []
    call: Any = SimpleNamespace(user="1", ok=answers.append, error=answers.append)
    member.streams.renew_forwarded(call, pack_numbers([8, 7]), 10.0)
    member.streams.renew_forwarded(call, pack_numbers([8, 7])[:-1], 10.0)
    assert answers == [MALFORMED_REQUEST]
    (leases, answer), answers[:] = member.asked[0], []
    assert leases == [8, 7]
    answer([5, 0])
    answer(None)
    assert answers == [pack_numbers([5, 0]), NOT_LEADER]


def test_responses_match_the_standard_protobuf_encoding(member: Follower) -> None:
    """The member builds responses without protobuf, and reuses the client's encoding of the lease ID."""
    seen: list[bytes] = []

    def send(messages: Sequence[tuple[int, bytes]]) -> list[int]:
        seen.extend(message for _, message in messages)
        return [0] * len(messages)

    member.stream_send = send  # type: ignore[method-assign]
    for lease in ((1 << 63) - 1, 1, 127, 128, -1, 0):
        member.say(1, lease)
        member.streams.advance(10.0)
        member.asked[-1][1](pack_numbers([60]))
        made = rpc_pb2.LeaseKeepAliveResponse.FromString(seen[-1])
        assert (lease, 60) == (made.ID, made.TTL)
        assert made.SerializeToString(deterministic=True) == seen[-1]


def test_only_the_unanswered_keep_alives_of_a_forwarded_batch_are_retried(member: Follower) -> None:
    member.say(1, 7, 8)
    member.say(2, 9)
    member.streams.half_closed(1)
    member.streams.advance(10.0)
    member.asked[0][1](pack_numbers([module.UNDECIDED, 60, 30]))
    assert (member.sent, member.closed) == ({1: [(8, 60)], 2: [(9, 30)]}, {})
    for attempt, seconds in ((1, module.UNDECIDED), (2, 0)):
        member.streams.tick(10.0 + attempt / 10)
        assert member.asked[attempt][0] == [7]
        member.asked[attempt][1](pack_numbers([seconds]))
    assert (member.sent[1], member.closed) == ([(8, 60), (7, 0)], {1: (0, "")})


def test_the_leader_answers_part_of_a_forwarded_keep_alive_batch(member: Follower) -> None:
    responses: list[Any] = []
    call: Any = SimpleNamespace(user="1", ok=responses.append, error=responses.append)
    member.streams.renew_forwarded(call, pack_numbers([7, 8]), 10.0)
    member.asked[0][1]([module.UNDECIDED, 60])
    assert responses == [pack_numbers([module.UNDECIDED, 60])]


@pytest.mark.parametrize("step", ["store.header", "streams._tail", "stream_send"])
def test_an_exception_fails_only_the_keep_alives_that_are_being_answered(member: Follower, step: str) -> None:
    owner, _, name = step.rpartition(".")
    member.say(1, 7)
    member.say(2, 8)
    with patch.object(getattr(member, owner, member), name, Mock(side_effect=KeyError)):
        member.streams.advance(10.0)
        for _, answer in member.asked:
            answer(pack_numbers([60, UNDECIDED]))
    member.streams.tick(10.1)
    for _, answer in member.asked[1:]:
        answer(pack_numbers([30]))
    failed, renewed = ((1, 2), {}) if name == "header" else ((1,), {2: [(8, 30)]})
    assert (member.closed, member.sent) == (dict.fromkeys(failed, status_of(INTERNAL_FAULT)), renewed)
    assert member.streams._waiting == 0
    assert isinstance(member.workers.failures.pop().error, KeyError)


def log_in(member: Follower, *names: str) -> None:
    """Enables authentication at auth revision 5, and starts a session whose token is the user's name."""
    accounts = member.store.accounts
    accounts.enabled, accounts.revision = True, 5
    for name in names:
        accounts.users[name] = auth_pb2.User(name=name.encode(), roles=["root"])
        accounts.sessions.begin(name.encode(), name)


def test_the_leader_renews_no_lease_for_a_member_with_outdated_users(member: Follower) -> None:
    log_in(member)
    errors: list[Any] = []
    for lease, revision in enumerate(("4", "5", "6")):
        call: Any = SimpleNamespace(user=revision, error=errors.append)
        member.streams.renew_forwarded(call, pack_numbers([lease]), 10.0)
    assert errors == [AUTH_OLD_REVISION]
    assert [leases for leases, _ in member.asked] == [[1], [2]]


def test_a_round_is_sent_again_without_the_tokens_that_were_revoked_meanwhile(member: Follower) -> None:
    log_in(member, "revoked", "valid")
    for call_id, token in ((1, b"revoked"), (2, b"valid")):
        member.streams.open(call_id, False, token)
        member.say(call_id, 70 + call_id)
    member.streams.advance(10.0)
    assert member.auth_revision == "5"
    member.asked.pop()[1](AUTH_OLD_REVISION)
    member.store.accounts.sessions.end("revoked")
    member.store.accounts.revision = 6
    member.streams.tick(10.1)
    ((leases, answer),) = member.asked
    assert (leases, member.auth_revision) == ([72], "6")
    answer(pack_numbers([60]))
    assert (member.sent, member.closed) == ({2: [(72, 60)]}, {1: status_of(INVALID_AUTH_TOKEN)})
    assert member.streams._waiting == 0
