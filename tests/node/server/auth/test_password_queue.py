"""Logins wait for bcrypt in a bounded queue in which hosts and user names take turns."""

from __future__ import annotations

import json
import math
import weakref
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import Full
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.auth import password_queue
from raftkv_node.server.auth.clients import host_of
from raftkv_node.server.auth.password_queue import PasswordQueue
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, RequestFault
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.store.errors import AUTH_FAILED, TOO_MANY_REQUESTS

from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.server.users import Client, add_user, enable

LOGIN_SECONDS = 600.0


class Logins:
    """A queue whose jobs run when the test says so. It is also the queue's workers and its engine."""

    def __init__(self, max_waiting_calls: int = 100) -> None:
        stand_in: Any = self
        self.rejected: list[str] = []
        self.queue = PasswordQueue(stand_in, self.rejected.append, (), max_waiting_calls)
        self.done: deque[Callable[[], None]] = deque()
        self.jobs: deque[Callable[[], None]] = deque()
        self.checked: list[str] = []
        self.errors: dict[int, str] = {}
        self._answers = Responses(stand_in)
        self._calls = 0

    def submit_long(self, job: Callable[[], None]) -> None:
        self.jobs.append(job)

    def reply_errors(self, errors: list[tuple[int, int, str]]) -> None:
        self.errors |= {call_id: message for call_id, _, message in errors}

    def log_in(
        self, host: str, user: str, prepare: Any = None, password: str | None = "pw", deadline: float = math.inf
    ) -> int:
        self._calls += 1
        call = ClientCall(self._calls, Method.AUTHENTICATE, self._answers)
        call.host, call.deadline = host, deadline

        def job() -> Callable[[], None]:
            return lambda: self.checked.append(f"{user}@{host}")

        self.queue.submit(call, user, prepare or (lambda: job), password)
        return self._calls

    def share(self, user: str, max_calls: int = 100) -> list[int]:
        return [call.call_id for call in self.queue.take_matching(user, "pw", max_calls)]

    def run(self) -> None:
        while self.jobs or self.done:
            assert len(self.jobs) <= 1, "a job that is handed to the worker can no longer be overtaken"
            (self.done or self.jobs).popleft()()
        self._answers.flush()


def test_logins_are_served_round_robin_by_user_name() -> None:
    logins = Logins()
    for user in ["eve"] * 5 + ["ann", "bob", "ann"]:
        logins.log_in("a", user)
    logins.run()
    assert [name[:3] for name in logins.checked] == ["eve", "eve", "ann", "bob", "eve", "ann", "eve", "eve"]


def test_a_login_flood_from_one_host_delays_another_host_by_one_password_check() -> None:
    logins = Logins()
    for number in range(20):
        logins.log_in("a", "ann")
        logins.log_in("a", f"user{number}")
    logins.log_in("b", "ann")
    logins.run()
    assert logins.checked.index("ann@b") == 2, "after the running check and one more"


def test_a_full_queue_rejects_the_newest_login_of_the_client_with_the_most_waiting_logins() -> None:
    logins = Logins(max_waiting_calls=4)
    flood = [logins.log_in("a", "eve") for _ in range(6)]
    logins.log_in("a", "ann")
    logins.log_in("b", "eve")
    assert (logins.queue.waiting, len(logins.rejected)) == (4, 3)
    logins.run()
    assert logins.errors == dict.fromkeys(flood[3:], TOO_MANY_REQUESTS.message)
    assert sorted(logins.checked) == ["ann@a", "eve@a", "eve@a", "eve@a", "eve@b"]


def test_the_password_of_a_cancelled_login_is_not_checked() -> None:
    logins = Logins()
    calls = [logins.log_in(host, "ann") for host in "abcd"]
    logins.queue.cancel({calls[1], calls[3], 999})
    logins.run()
    assert (logins.checked, logins.queue.waiting) == (["ann@a", "ann@c"], 0)


def test_a_password_check_that_raises_an_exception_does_not_block_later_logins() -> None:
    logins = Logins()
    faulty = logins.log_in("a", "ann", lambda: lambda: int("not a number"))
    deleted = logins.log_in("a", "bob", lambda: AUTH_FAILED)
    logins.log_in("a", "eve")
    with pytest.raises(RequestFault):
        logins.run()
    logins.run()
    assert logins.errors == {faulty: INTERNAL_FAULT.message, deleted: AUTH_FAILED.message}
    assert logins.checked == ["eve@a"]


def busy(max_waiting_calls: int = 100) -> Logins:
    """Returns a queue whose worker is checking another login."""
    logins = Logins(max_waiting_calls)
    logins.log_in("elsewhere", "first")
    return logins


def test_a_check_answers_each_hosts_logins_of_that_user_up_to_its_first_mismatch() -> None:
    logins = busy()
    logins.log_in("a", "bob")
    logins.log_in("a", "ann", password=None)
    first = [logins.log_in("a", "ann", password=password) for password in ("pw", "pw", "pw2", "pw")]
    for password in ("", "pw"):
        logins.log_in("b", "ann", password=password)
    last = logins.log_in("c", "ann")
    assert logins.share("ann", max_calls=1) == first[:1]
    assert logins.share("ann") == [first[1], last]
    assert logins.share("ann") == []
    logins.run()
    assert sorted(logins.checked[1:]) == ["ann@a"] * 3 + ["ann@b"] * 2 + ["bob@a"]


@pytest.mark.parametrize("escape", ["cancellation", "deadline", "full queue"])
def test_a_wrong_password_that_was_compared_still_costs_its_host_a_check(escape: str) -> None:
    logins = busy(max_waiting_calls=2)
    wrong = logins.log_in("a", "ann", password="wrong", deadline=0 if escape == "deadline" else math.inf)
    assert logins.share("ann") == []
    logins.log_in("a", "bob")
    if escape == "cancellation":
        logins.queue.cancel([wrong])
    if escape == "full queue":
        logins.log_in("b", "bob")
        logins.log_in("c", "bob")
    logins.run()
    assert logins.checked[1] == "ann@a"


def test_a_login_that_cannot_finish_in_time_is_checked_only_after_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    logins = Logins()
    monkeypatch.setattr(password_queue, "monotonic", lambda: len(logins.checked))  # A check takes one second.
    for host, deadline in {"a": 0.1, "b": 1.5, "c": 2.5, "d": 9, "e": math.inf}.items():
        logins.log_in(host, "ann", deadline=deadline)
    logins.run()
    assert ([name[-1] for name in logins.checked], logins.errors) == (list("adecb"), {})


@pytest.mark.slow
def test_a_herd_of_different_users_that_time_out_and_retry_drains(monkeypatch: pytest.MonkeyPatch) -> None:
    """A check takes 100 steps, and a client waits for 500. Their starts are spread, so one is always about to leave."""
    logins, now, clients = Logins(400), 0, 400
    monkeypatch.setattr(password_queue, "monotonic", lambda: now)
    calls: dict[int, int] = {}
    admitted: set[int] = set()

    def attempt(client: int, deadline: int) -> int:
        def finish() -> None:
            if now < deadline:
                admitted.add(client)

        return logins.log_in("a", str(client), lambda: lambda: finish, deadline=deadline)

    for now in range(2 * 100 * clients):
        if (client := now % 500) < clients and client not in admitted:
            logins.queue.cancel([calls.get(client, 0)])
            calls[client] = attempt(client, now + 500)
        if now % 100 == 99 and logins.jobs:
            logins.jobs.popleft()()
            while logins.done:
                logins.done.popleft()()
    assert len(admitted) == clients


def test_neither_the_queue_nor_its_worker_keeps_a_finished_job_with_its_password() -> None:
    logins, jobs = Logins(), [lambda: lambda: None]
    job = weakref.ref(jobs[0])
    logins.log_in("a", "ann", jobs.pop)
    _kept_by_the_idle_worker = logins.jobs[0]
    logins.run()
    assert job() is None


@pytest.mark.parametrize(
    ("client", "host"),
    [(b"10.0.0.7:5123", "10.0.0.7"), (b"[fd00::1]:5123 a name: b", "[fd00::1]"), (b"unix", ""), (None, "")],
)
def test_the_host_is_parsed_from_a_client_address(client: bytes | None, host: str) -> None:
    assert host_of(client) == host


def start_logins(client: Client, count: int, name: str, password: str) -> list[Any]:
    request = rpc_pb2.AuthenticateRequest(name=name, password=password)
    return [client.auth.stub.Authenticate.future(request, timeout=LOGIN_SECONDS) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("cost", [4, pytest.param(10, marks=pytest.mark.long)])
def test_a_thousand_concurrent_logins_get_their_tokens(tmp_path: Path, cost: int) -> None:
    with cluster(tmp_path, 1, "adr", ("--bcrypt-cost", str(cost))) as single:
        root = enable(single.members[0])
        tokens = {login.result().token for login in start_logins(root, 1000, "root", "pw")}
        assert len(tokens) == 1000
        assert Client(single.members[0], tokens.pop()).auth.AuthStatus(rpc_pb2.AuthStatusRequest()).enabled


@pytest.mark.slow
def test_wrong_passwords_do_not_lock_another_user_out(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr") as single:
        (member,) = single.members
        root = enable(member)
        add_user(root, "ann")
        wrong = start_logins(Client(member), 2000, "root", "wrong")
        wait_until("backlog of logins", lambda: member.metric("raftkv_password_queue_calls") > 1000)
        assert Client(member).log_in("ann").token
        finished = [login for login in wrong if login.done()]
        assert len(finished) < 2000, "the correct login overtook the backlog"
        assert {login.code() for login in finished} <= {grpc.StatusCode.INVALID_ARGUMENT}
        for login in wrong:
            login.cancel()
        wait_until("empty queue", lambda: member.metric("raftkv_password_queue_calls") == 0)
        assert Client(member).log_in("root").token


@pytest.mark.slow
def test_logins_succeed_during_a_password_change_that_keeps_the_same_password(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk", ("--bcrypt-cost", "4")) as single:
        root = enable(single.members[0])
        add_user(root, "ann")
        change = rpc_pb2.AuthUserChangePasswordRequest(name="ann", password="pw")
        for _ in range(5):
            with ThreadPoolExecutor(1) as pool:
                changed = pool.submit(root.auth.UserChangePassword, change)
                assert all(login.result().token for login in start_logins(root, 30, "ann", "pw"))
                changed.result()


def test_a_login_that_the_worker_rejects_does_not_block_later_logins(monkeypatch: pytest.MonkeyPatch) -> None:
    logins = Logins()
    with monkeypatch.context() as patched:
        patched.setattr(logins, "submit_long", Mock(side_effect=Full))
        rejected = logins.log_in("a", "ann")
    logins.log_in("a", "bob")
    logins.run()
    assert (logins.errors, logins.checked) == ({rejected: TOO_MANY_REQUESTS.message}, ["bob@a"])


@pytest.mark.slow
def test_logins_that_share_a_check_each_get_a_token_and_an_audit_record(tmp_path: Path) -> None:
    audit = tmp_path / "audit.log"
    with cluster(tmp_path, 1, "adr", (f"--audit-log-path={audit}",)) as single:
        (member,) = single.members
        root = enable(member)
        early, (wrong,), late = (start_logins(root, n, "root", pw) for n, pw in ((200, "pw"), (1, "no"), (200, "pw")))
        assert len({login.result().token for login in early + late}) == 400
        assert wrong.details() == AUTH_FAILED.message
        member.stop()
    methods = [json.loads(line)["method"] for line in audit.read_text().splitlines()]
    assert sum(method.endswith("Authenticate") for method in methods) == 402
