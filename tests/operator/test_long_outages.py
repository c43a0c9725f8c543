"""Both controllers keep retrying through an API failure that lasts for a week."""

import asyncio
import logging
from datetime import timedelta

import pytest
from raftkv_operator.observe.interfaces import SCHEDULES, KubeError

from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.world import settled

WEEK = timedelta(days=7)
REQUESTS = {
    "reads": ("get", "select"),
    "writes": ("create", "replace", "merge", "json_patch", "delete"),
    "creations": ("create",),
}
STEP = timedelta(minutes=4)
"""Limits the number of passes. A week still has more than the 1,024 failures at which a power of two overflows."""
pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize(
        ("requests", "code"),
        [
            pytest.param(requests, code, marks=() if (requests, code) == ("reads", 0) else pytest.mark.long)
            for requests in REQUESTS
            for code in (0, 401, 403, 404, 409, 422, 429, 500)
        ],
    ),
]


def fail_for_a_week(world, kube, requests, code, step):
    async def fail(*_):
        raise KubeError(code, "Injected", "failure")

    async def run():
        end = world.now + WEEK
        while world.now < end:
            pause_seconds = await step()
            assert pause_seconds <= 60
            assert pause_seconds > 0 or requests != "reads"  # other actions follow a failed action at once
            world.now += STEP

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging.Logger, "isEnabledFor", lambda *_: False)
        for method in REQUESTS[requests]:
            patch.setattr(kube, method, fail)
        asyncio.run(run())


def test_a_scheduled_backup_succeeds_after_a_week_of_kubernetes_api_errors(requests, code):
    world = BackupWorld()
    world.schedule(immediate=True)
    fail_for_a_week(
        world, world, requests, code, lambda: world.reconciler.step((SCHEDULES.plural, "default", "nightly"))
    )
    world.run(86400)
    assert world.files


def test_a_cluster_is_reconciled_after_a_week_of_api_errors(requests, code):
    world = settled(1)
    loop = world.operator()
    world.scale(3)
    # A conflict means that the object exists, so the creation counts as a success that has no effect.
    cause = "has no effect" if (requests, code) == ("creations", 409) else "Injected"

    async def step():
        result = await loop.step()
        assert not result.error or cause in result.error
        return result.pause_seconds

    fail_for_a_week(world, world.kube, requests, code, step)
    world.settle(loop)
    world.check_settled()
