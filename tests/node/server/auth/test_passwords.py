"""A login succeeds only with the user's current password."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import bcrypt
import pytest
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.auth import passwords
from raftkv_node.server.auth.passwords import MAX_PASSWORD_BYTES, PasswordChecker, hash_password
from raftkv_node.server.runtime.conditions import Condition, Conditions
from raftkv_node.server.services.auth import MAX_SHARED_LOGINS, MAX_SHARED_SIGNED_LOGINS, NO_PASSWORD_USER, AuthService
from raftkv_node.store.auth.sessions import hash_token
from raftkv_node.store.errors import AUTH_FAILED, AUTH_NOT_ENABLED, EtcdError

from tests.support.store.auth import add_user, change_password, delete_user, grant_role
from tests.support.store.driver import AsUser, Driver

PASSWORD = "p" * MAX_PASSWORD_BYTES


class Logins:
    """The Auth service of a member that cannot replicate logins, so no log entry checks the password again (D32)."""

    def __init__(self, directory: Path) -> None:
        self.driver = Driver(directory)
        self.queue = Mock(take_matching=Mock(return_value=[]))
        self.driver.apply(add_user("root", ""), grant_role("root", "root"), add_user("cert", no_password=True))
        self.driver.apply(add_user("ann", hash_password(PASSWORD, 4)), rpc_pb2.AuthEnableRequest())
        member = Mock(store=self.driver.store, conditions=Conditions(Condition.DIRECTORY_GONE))
        member.reads.add = lambda caught_up, _now: caught_up(None)
        self.service = AuthService(parse_arguments([], {}), member, Mock(), self.queue)

    def log_in(self, name: str, password: str, in_queue=(), during_check=(), signer=None) -> str | EtcdError | None:
        """Returns the token, the error, or None without a response. Root makes the given changes during the login."""

        def submit(_call, _user, prepare, _password) -> None:
            self.driver.apply(AsUser("root"), *in_queue)
            if isinstance(job := prepare(), EtcdError):
                call.error(job)
            else:
                self.driver.apply(AsUser("root"), *during_check)
                job()()

        call = Mock(method=Method.AUTHENTICATE)
        self.queue.submit, self.service._signed_tokens = submit, signer
        self.service.dispatch(call, rpc_pb2.AuthenticateRequest(name=name, password=password).SerializeToString(), 0.0)
        if call.ok.called:
            return rpc_pb2.AuthenticateResponse.FromString(call.ok.call_args.args[0]).token
        return call.error.call_args.args[0] if call.error.called else None


@pytest.fixture
def logins(tmp_path: Path) -> Iterator[Logins]:
    logins = Logins(tmp_path)
    yield logins
    logins.driver.store.close(commit=False)


@pytest.fixture
def checks(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Counts the checks that bcrypt performs."""
    monkeypatch.setattr(bcrypt, "checkpw", counted := Mock(wraps=bcrypt.checkpw))
    return counted


def test_the_correct_password_returns_a_token(logins: Logins) -> None:
    token = str(logins.log_in("ann", PASSWORD))
    assert logins.driver.store.accounts.sessions.user_of(hash_token(token.encode())) == "ann"
    assert (
        logins.log_in("ann", PASSWORD, signer=Mock(is_lasting=False, sign=lambda user, _: f"signed for {user}"))
        == "signed for ann"
    )


@pytest.mark.parametrize(
    ("name", "password", "changes", "error"),
    [
        ("ann", "wrong", {}, AUTH_FAILED),
        ("ann", PASSWORD + "p", {}, AUTH_FAILED),
        ("root", "", {}, AUTH_FAILED),
        ("unknown", "", {}, AUTH_FAILED),
        ("cert", "", {}, NO_PASSWORD_USER),
        ("ann", PASSWORD, {"in_queue": [delete_user("ann")]}, AUTH_FAILED),
        ("ann", PASSWORD, {"in_queue": [rpc_pb2.AuthDisableRequest()]}, AUTH_NOT_ENABLED),
        ("ann", PASSWORD, {"during_check": [change_password("ann", "other")]}, None),
    ],
)
def test_a_wrong_or_outdated_password_creates_no_session(logins: Logins, name, password, changes, error) -> None:
    assert logins.log_in(name, password, **changes) == error
    assert not logins.driver.store.accounts.sessions.items()


@pytest.mark.parametrize("signer", [None, Mock(is_lasting=False, sign=lambda *_: "signed")], ids=["simple", "signed"])
@pytest.mark.parametrize(
    ("password", "changes"),
    [
        ("wrong", []),
        (PASSWORD, [change_password("ann", "other")]),
        (PASSWORD, [delete_user("ann")]),
        (PASSWORD, [delete_user("ann"), add_user("ann", "other")]),
        (PASSWORD, [rpc_pb2.AuthDisableRequest()]),
    ],
)
def test_a_failed_or_outdated_check_answers_no_other_login(logins: Logins, password, changes, signer) -> None:
    logins.log_in("ann", password, during_check=changes, signer=signer)
    logins.queue.take_matching.assert_not_called()


def test_each_login_that_shares_a_check_gets_its_own_session(logins: Logins) -> None:
    logins.queue.take_matching.return_value = [Mock(), Mock()]
    logins.log_in("ann", PASSWORD)
    logins.queue.take_matching.assert_called_once_with("ann", PASSWORD, MAX_SHARED_LOGINS)
    assert len(logins.driver.store.accounts.sessions.items()) == 3


def test_a_login_that_shares_a_check_is_signed_for_the_current_auth_revision(logins: Logins) -> None:
    logins.queue.take_matching.return_value = [other := Mock()]
    logins.log_in(
        "ann", PASSWORD, during_check=[add_user("bob", "")], signer=Mock(is_lasting=False, sign="{} {}".format)
    )
    logins.queue.take_matching.assert_called_once_with("ann", PASSWORD, MAX_SHARED_SIGNED_LOGINS)
    token = rpc_pb2.AuthenticateResponse.FromString(other.ok.call_args.args[0]).token
    assert token == f"ann {logins.driver.store.accounts.revision}"


def test_repeated_logins_cost_one_check_and_each_wrong_password_costs_another(logins: Logins, checks: Mock) -> None:
    assert len({logins.log_in("ann", PASSWORD) for _ in range(20)}) == 20
    assert checks.call_count == 1
    assert [logins.log_in("ann", "wrong") for _ in range(3)] == [AUTH_FAILED] * 3
    assert isinstance(logins.log_in("ann", PASSWORD), str)
    assert checks.call_count == 4


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("ann", [change_password("ann", hash_password("other", 4))]),
        ("ann", [change_password("ann", "")]),
        ("ann", [delete_user("ann")]),
        ("ann", [delete_user("ann"), add_user("ann", hash_password("other", 4))]),
        ("bob", [add_user("bob", hash_password("other", 4))]),
    ],
)
def test_a_remembered_password_is_valid_only_with_its_hash(logins: Logins, name, changes) -> None:
    assert isinstance(logins.log_in("ann", PASSWORD), str)
    assert logins.log_in(name, PASSWORD, in_queue=changes) == AUTH_FAILED


def test_the_least_recently_used_password_is_forgotten(checks: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "MAX_REMEMBERED_PASSWORDS", 2)
    checker, hashes = PasswordChecker(), {password: hash_password(password, 4).encode() for password in "abc"}
    assert all(checker.matches(password, hashes[password]) for password in "abacab")
    assert [call.args[0] for call in checks.call_args_list] == [b"a", b"b", b"c", b"b"]
