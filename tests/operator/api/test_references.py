"""Names by which a spec refers to other objects."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest
from raftkv_operator.api.references import invalid_references
from raftkv_operator.clients.api_connection import ApiConnection
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.observe.interfaces import BACKUPS, SECRETS

from tests.support.operator.backup_world import BackupWorld


@pytest.mark.parametrize("name", ["../other", "..", ".", "a/b", "a%2Fb"])
def test_an_object_name_with_path_traversal_is_treated_as_not_found_without_an_api_request(name: str) -> None:
    assert asyncio.run(KubeClient(cast(ApiConnection, None)).get(SECRETS, "default", name)) is None


def test_each_invalid_object_name_in_a_spec_is_reported_with_its_field_path() -> None:
    spec = {
        "auth": {"roles": [{"name": "Any Name"}], "users": [{"name": "a", "passwordSecretName": "../b"}]},
        "image": {"pullSecrets": [{"name": "valid.name-1"}, {"name": "Upper"}]},
        "pod": {"annotations": {"secretName": "any/text"}},
        "tls": {"issuerRef": {"name": "a b"}},
    }
    assert [message.split()[0] for message in invalid_references(spec)] == [
        "spec.auth.users[0].passwordSecretName",
        "spec.image.pullSecrets[1].name",
        "spec.tls.issuerRef.name",
    ]


def test_a_backup_with_an_invalid_name_fails_and_can_be_deleted() -> None:
    world = BackupWorld()
    world.backup(to={"volume": {"claimName": "../other"}}, deletionPolicy="Delete")
    world.run(30)
    status = world.of(BACKUPS)["one"]["status"]
    assert status["phase"] == "Failed" and "spec.to.volume.claimName" in status["message"]
    world.remove(BACKUPS, "one")
    world.run(30)
    assert not world.of(BACKUPS)
