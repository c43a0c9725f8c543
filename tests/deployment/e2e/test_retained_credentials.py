"""A cluster is deleted and created again over its disks, with a garbage collector at work."""

from __future__ import annotations

import pytest

from tests.deployment.e2e.kube import START_SECONDS, wait_until
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import DISK

pytestmark = [pytest.mark.slow, pytest.mark.long]

SECRETS = (
    "kept-tls-ca",
    "kept-tls",
    "kept-tls-client",
    "kept-tls-peer",
    "kept-token-key",
    "kept-user-app",
    "kept-user-root",
)


def test_clients_keep_their_credentials_until_the_disks_are_deleted(kubectl, new_cluster):
    def existing():
        return [name for name in SECRETS if kubectl.run("get", "secret", name, "--ignore-not-found", "-o", "name")]

    storage = {"retentionPolicy": {"whenDeleted": "Retain"}}
    trial = new_cluster("kept", replicas=1, logBuffer=DISK, storage=storage)
    trial.create()
    connect = client_of(kubectl, "kept", "root")
    trial.remove()
    trial.create()
    with trial.under_more_writes(connect=connect):
        trial.wait_for_writes()
    trial.patch({"storage": {"retentionPolicy": {"whenDeleted": "Delete"}}})
    trial.remove()
    wait_until("the deletion of the Secrets", lambda: not existing(), START_SECONDS)
