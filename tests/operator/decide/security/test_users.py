"""``spec.auth`` fails closed, and removing an entry revokes its access."""

from __future__ import annotations

from datetime import timedelta

import pytest
from cryptography import x509
from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.certificates import pem
from raftkv_operator.certificates.secret_format import CertificateSecret
from raftkv_operator.observe.interfaces import SECRETS

from tests.support.operator.world import World, sample, settled

ROLES = [{"name": "shop", "permissions": [{"prefix": "shop/"}]}]
SHOP = {"name": "shop", "roles": ["shop"]}
AUTH = {"roles": ROLES, "users": [SHOP]}
NO_ROOT = {**AUTH, "rootPasswordSecretName": "missing"}


def _is_open(world: World) -> bool:
    return any(raft.settings.opened for raft in world.clusters.values())


def _run(world: World, passes: int = 70, *, may_be_open: bool = False) -> None:
    loop = world.operator()
    for _ in range(passes):
        world.step(loop)
        assert may_be_open or world.accounts.enabled or not _is_open(world)


def _edit(world: World, **fields: object) -> None:
    world.apply({**world.cluster["spec"], **fields})


def _running(auth: Object, **fields: object) -> World:
    world = World({**sample(1), "auth": auth, **fields})
    world.settle()
    return world


def _secret(world: World, name: str = "demo-user-shop") -> Object:
    found = world.get(SECRETS, name)
    assert found is not None
    return found


@pytest.mark.parametrize("bad", [{"roles": ["typo"]}, {"passwordSecretName": "missing"}, {"clientCertificate": True}])
def test_a_new_cluster_with_a_bad_entry_opens_with_authentication(bad: Object) -> None:
    world = World({**sample(1), "auth": {"roles": ROLES, "users": [{"name": "bad", **bad}, SHOP]}})
    _run(world)
    assert _is_open(world) and "shop" in world.accounts.users["shop"]
    assert "user bad" in world.status["message"].lower()


@pytest.mark.parametrize("adopted", [False, True])
def test_a_cluster_stays_closed_without_the_root_password(adopted: bool) -> None:
    world = World({**sample(1), "auth": NO_ROOT})
    _run(world, 30)
    if adopted:
        del world.cluster["status"]
        _run(world, 20)
        assert world.status["identity"]["phase"] == "Opened"
    assert not _is_open(world) and "Secret missing" in world.status["message"]
    _edit(world, auth=AUTH)
    _run(world, 30)
    world.check_settled()


def test_older_members_open_only_when_the_root_password_exists() -> None:
    world = World({**sample(1), "version": "0.3.0", "auth": NO_ROOT})
    _run(world, 30)
    _edit(world, auth=AUTH)
    world.settle()
    assert world.accounts.enabled


def test_a_cluster_with_authentication_disabled_opens() -> None:
    world = _running({**AUTH, "enabled": False})
    assert _is_open(world) and not world.accounts.enabled


def test_the_credentials_in_restored_data_are_revoked_before_the_cluster_opens() -> None:
    world = World({**sample(1), "auth": AUTH})
    world.accounts = _running({**AUTH, "users": [SHOP, {"name": "former"}]}).accounts
    old, loop = set(world.accounts.passwords.values()), world.operator()
    for _ in range(40):
        world.step(loop)
        assert not _is_open(world) or old.isdisjoint(world.accounts.passwords.values())
    world.check_settled()


def test_a_running_cluster_reports_anonymous_access_and_undeclared_root_users() -> None:
    world = settled(1)
    world.accounts.users["stranger"] = ["root"]
    _edit(world, auth=NO_ROOT)
    _run(world, 5, may_be_open=True)
    for text in ("open to anonymous clients", "hold the role root: 'stranger'"):
        assert text in world.status["message"] and text in str(world.events)
    _edit(world, auth=AUTH)
    world.settle()
    assert "anonymous" not in world.status["message"]
    assert world.condition("AuthManaged")["reason"] == "UndeclaredRootUsers"


def test_removed_entries_are_deleted_and_manual_ones_stay() -> None:
    world = settled(1)
    world.store(SECRETS, {"metadata": {"name": "mine", "namespace": "default"}, "data": {"password": "YWJj"}})
    _edit(world, auth={**AUTH, "users": [SHOP, {"name": "other", "passwordSecretName": "mine"}]})
    world.settle()
    accounts, password = world.accounts, world.accounts.passwords["shop"]
    accounts.roles["manual"], accounts.users["manual"] = {}, ["manual", "shop"]
    _edit(world, auth={})
    world.settle()
    assert accounts.users["manual"] == ["manual"] and set(accounts.users) == {"root", "manual"}
    assert world.get(SECRETS, "demo-user-other") is None and _secret(world, "mine")
    accounts.roles["shop"] = {}
    world.settle()
    assert "shop" in accounts.roles, "the name is free for a manual role again"
    _edit(world, auth=AUTH)
    world.settle()
    assert accounts.passwords["shop"] != password


def test_removing_spec_auth_deletes_nothing() -> None:
    world = _running(AUTH)
    world.apply(sample(1))
    world.settle()
    assert "shop" in world.accounts.users["shop"] and _secret(world)


def test_a_revocation_waits_neither_for_scaling_nor_for_a_supplied_root_password() -> None:
    world = _running(AUTH)
    _edit(world, replicas=5, auth={"rootPasswordSecretName": "missing"})
    _run(world, 5)
    assert "shop" not in world.accounts.users and "shop" not in world.accounts.roles


def test_secret_metadata_follows_the_spec_and_keeps_foreign_keys() -> None:
    template = {"labels": {"copy": "yes"}, "annotations": {"to": "shop"}}
    world = _running({**AUTH, "users": [{**SHOP, "secretTemplate": template}]})
    meta = _secret(world)["metadata"]
    assert (meta["labels"]["copy"], meta["annotations"]["to"]) == ("yes", "shop")
    meta["annotations"]["copied"] = "today"
    _edit(world, auth=AUTH)
    world.settle()
    meta = _secret(world)["metadata"]
    assert "copy" not in meta["labels"] and meta["annotations"] == {"copied": "today"}


def test_a_user_certificate_is_for_clients_only_and_follows_renewals_and_rotations() -> None:
    world = _running({**AUTH, "users": [{**SHOP, "clientCertificate": True}]}, tls={"clientCertAuth": True})

    def serial() -> int:
        world.settle()
        leaf, ca = (CertificateSecret.read(_secret(world, name)).chain[0] for name in ("demo-user-shop", "demo-tls-ca"))
        usage = leaf.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        assert (leaf.subject.rfc4514_string(), list(usage)) == ("CN=shop", [x509.ExtendedKeyUsageOID.CLIENT_AUTH])
        assert pem.signed_by(leaf, [ca]) and leaf.not_valid_after_utc > world.now + timedelta(days=30)
        return leaf.serial_number

    first = serial()
    assert serial() == first
    world.now += timedelta(days=70)
    renewed = serial()
    world.cluster["metadata"].setdefault("annotations", {})[constants.ANNOTATION_ROTATE] = "1"
    assert len({first, renewed, serial()}) == 3


@pytest.mark.parametrize("name", ["demo-client", "demo-members"])
def test_no_user_certificate_has_the_name_of_the_operator_or_the_members(name: str) -> None:
    users = [{"name": name, "clientCertificate": True}]
    world = World({**sample(1), "tls": {"clientCertAuth": True}, "auth": {"users": users}})
    _run(world, 40)
    assert "Rename the user" in world.status["message"]
