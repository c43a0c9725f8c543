"""The operator's process watches backups, on a real API."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from raftkv_operator.observe.interfaces import BACKUPS, SCHEDULES, Resource
from raftkv_playground.client import Resource as ApiResource

from tests.support.operator.backup_world import TO
from tests.support.operator.processes import Api, Operator, api, start
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow

__all__ = ["api", "start"]


def test_the_operator_process_reconciles_backups_and_schedules(api: Api, start: Callable[..., Operator]) -> None:
    api.install()
    api.install("crd-backups.yaml")

    def resource(one: Resource) -> ApiResource:
        return ApiResource(one.group, one.version, one.plural, one.kind, True)

    def status(one: Resource) -> dict[str, Any]:
        found: dict[str, Any] = api.ask(lambda client: client.get(resource(one), "nightly", "default"))
        return found.get("status") or {}

    for one, more in ((BACKUPS, {"deletionPolicy": "Delete"}), (SCHEDULES, {"schedule": "@daily"})):
        body = {"metadata": {"name": "nightly"}, "spec": {"cluster": "demo", "to": TO, **more}}
        api.ask(lambda client, one=one, body=body: client.create(resource(one), body, "default"))
        assert status(one) == {"observedGeneration": -1}, "Helm would treat a resource without a status as ready"
    operator = start(api.config)
    for one in (BACKUPS, SCHEDULES):
        wait_until(
            f"the status of {one.plural}",
            lambda one=one: "RaftKVCluster demo does not exist" in status(one).get("message", ""),
        )
    api.ask(lambda client: client.delete(resource(BACKUPS), "nightly", "default"))
    wait_until("it goes", lambda: not api.ask(lambda client: client.list(resource(BACKUPS), "default"))[0])
    assert operator.stop() == 0
    assert "Traceback" not in operator.log.read_text()
