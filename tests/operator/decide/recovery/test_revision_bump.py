"""M2: a cluster that is restored after quorum loss never reuses a revision for different data."""

from __future__ import annotations

import pytest
from raftkv_node.util.revisions import clock_revision
from raftkv_operator.api.restore import REVISION_STEP
from raftkv_operator.api.types import hex_id
from raftkv_operator.decide.decisions import Stall

from tests.support.operator.world import World, settled

pytestmark = pytest.mark.slow

PUTS_A_DAY = 58_200 * 86_400
"""At the manual's rate; a backup is made each night."""
RESTORE = {"from": {"s3": {"bucket": "backups", "path": "demo.db"}}}


def lose_quorum_and_restore(world: World, revision: int = 1) -> None:
    """Loses two of three hosts a day after the last backup, then recovers from a backup at the given revision."""
    world.backups.revisions["s3://backups/demo.db"] = revision
    old = int(world.status["clusterID"], 16)
    world.clusters[old].revision += PUTS_A_DAY
    first, second, _ = (one["number"] for one in world.status["identity"]["members"])
    world.dead_hosts |= {world.pod_of(number)["spec"]["nodeName"] for number in (first, second)}
    loop = world.operator()
    for _ in range(40):
        assert not isinstance(world.step(loop).decision, Stall)
    assert world.status["quorum"] == "Lost"
    word = {"clusterID": hex_id(old), "switchedOff": sorted(world.dead_hosts)}
    world.apply({**world.cluster["spec"], "recovery": word, "bootstrap": {"restore": RESTORE}})
    world.settle(loop)
    assert world.status["clusterID"] != hex_id(old)
    assert world.clusters[int(world.status["clusterID"], 16)].revision > world.clusters[old].revision


def test_m2_a_cluster_restored_from_a_day_old_backup_reuses_no_revision() -> None:
    world = settled(3, local_disks=True)
    world.backups.places.add("s3://backups/demo.db")
    lose_quorum_and_restore(world)


def test_m2_a_second_restore_of_the_same_backup_starts_at_a_higher_revision() -> None:
    world = settled(3, local_disks=True)
    world.backups.places.add("s3://backups/demo.db")
    lose_quorum_and_restore(world)
    world.dead_hosts.clear()
    lose_quorum_and_restore(world)


def test_m2_restoring_an_older_backup_starts_above_every_served_revision() -> None:
    world = settled(3, local_disks=True)
    world.backups.places.add("s3://backups/demo.db")
    for revision in (5, 0, 0, 5, 1, 1):  # 0: last night's backup of the cluster that is lost
        newest = max(one.revision for one in world.clusters.values())
        lose_quorum_and_restore(world, revision or newest)
        world.dead_hosts.clear()
    lead = max(one.revision for one in world.clusters.values()) - clock_revision(world.now.timestamp())
    assert lead < REVISION_STEP, "no recovery adds a fixed step"
