"""A replica cluster ignores the certificates of the users that `raftkv follow --password-only` names."""

from contextlib import closing
from unittest.mock import Mock

import pytest
from raftkv_node.follow.target import FOLLOWING, LOADING, Target
from raftkv_node.pb import admin_pb2, auth_pb2
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.services.follow import propose_step
from raftkv_node.store.auth.state import AuthState
from raftkv_node.store.errors import MALFORMED_REQUEST, EtcdError

from tests.support.store.driver import Driver


class Replica:
    """A `Remote` for a real store, whose member proposes each step at `feature_level`."""

    access = Mock()

    def __init__(self, driver):
        self.driver, self.feature_level = driver, 5

    def call(self, _stub, _rpc, step, _seconds=0):
        member = Mock(feature_level=self.feature_level)
        propose_step(member, Mock(spec=ClientCall, call_id=1), step, 0.0)
        (payload,) = member.writes.accept.call_args.args[2]
        (result,) = self.driver.apply(admin_pb2.FollowStep.FromString(payload))
        if isinstance(result, EtcdError):
            raise result
        return result


@pytest.fixture
def target(tmp_path):
    with closing(Driver(tmp_path / "backend")) as driver:
        target = Target(Replica(driver))
        target.source = 7
        target.step(LOADING)
        target.step(FOLLOWING, revision=1)
        yield target


def copy_users(target, **password_only):
    users = [auth_pb2.User(name=name.encode(), password_only=value) for name, value in password_only.items()]
    records = [{"key": b"u" + user.name, "value": user.SerializeToString()} for user in users]
    target.step(FOLLOWING, accounts={"records": records})


def accounts(target) -> AuthState:
    return target.remote.driver.store.accounts


def password_only_users(target):
    return {name for name, user in accounts(target).users.items() if user.password_only}


def test_each_copy_of_the_users_adds_the_named_users_to_those_of_the_source(target):
    target.password_only_users = ("root", "later")
    copy_users(target, root=False, shop=True, other=False)
    assert password_only_users(target) == {"root", "shop"}
    copy_users(target, root=False, shop=False, later=False)
    assert password_only_users(target) == {"root", "later"}
    target.remote.driver.commit()
    with closing(target.remote.driver.reopen()) as restarted:
        assert restarted.store.accounts.users == accounts(target).users


def test_a_newly_named_user_needs_no_copy_and_keeps_the_auth_revision_of_the_source(target):
    copy_users(target, root=False)
    revision, epoch = accounts(target).revision, accounts(target).epoch
    target.password_only_users = ("root",)
    target.step(FOLLOWING)
    assert password_only_users(target) == {"root"} and accounts(target).revision == revision
    assert accounts(target).epoch is not epoch, "open streams are checked again"


def test_l5_no_user_is_password_only_until_the_upgrade_is_finalized(target):
    target.password_only_users, target.remote.feature_level = ("root",), 4
    copy_users(target, root=False, shop=True)
    assert password_only_users(target) == set()
    target.remote.feature_level = 5
    target.step(FOLLOWING)
    assert password_only_users(target) == {"root"}


@pytest.mark.parametrize("level", [4, 5])
def test_a_malformed_user_is_rejected(target, level):
    target.remote.feature_level = level
    with pytest.raises(EtcdError, match=MALFORMED_REQUEST.message):
        target.step(FOLLOWING, accounts={"records": [{"key": b"uroot", "value": b"\xff"}]})
