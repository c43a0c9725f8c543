"""Both controllers keep retrying through an API failure that lasts for a week."""

import asyncio
import logging
from datetime import timedelta

import pytest
from raftkv_operator.observe.interfaces import SCHEDULES, KubeError

from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.world import settled

WEEK = timedelta(days=7)
LONG = [pytest.param(code, marks=pytest.mark.long) for code in (401, 403, 429, 500)]
pytestmark = pytest.mark.parametrize("code", [0, *LONG])


def fail_for_a_week(world, kube, code, step):
    async def fail(*_):
        raise KubeError(code, "Injected", "failure")

    async def run():
        end = world.now + WEEK
        while world.now < end:
            pause_seconds = await step()
            assert 0 < pause_seconds <= 60
            world.now += timedelta(seconds=pause_seconds)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging.Logger, "isEnabledFor", lambda *_: False)
        for method in ("get", "select"):
            patch.setattr(kube, method, fail)
        asyncio.run(run())


def test_a_schedule_takes_a_backup_after_a_week_of_api_errors(code):
    world = BackupWorld()
    world.schedule()
    fail_for_a_week(world, world, code, lambda: world.reconciler.step((SCHEDULES.plural, "default", "nightly")))
    world.run(86400)
    assert world.files


def test_a_cluster_is_reconciled_after_a_week_of_api_errors(code):
    world = settled(1)
    loop = world.operator()

    async def step():
        return (await loop.step()).pause_seconds

    fail_for_a_week(world, world.kube, code, step)
    world.scale(3)
    world.settle(loop)
    world.check_settled()
