"""Deletes a cluster of the in-memory model and applies it again over its retained claims."""

from raftkv_operator.observe.interfaces import CLUSTERS, STATEFUL_SETS

from tests.support.operator.world import NAME


def reapply(world, spec):
    """Deletes the cluster and applies ``spec``. Returns the ID of the deleted cluster."""
    cluster_id = world.status["clusterID"]
    world.delete_cluster()
    world.settle()
    world.objects.pop((CLUSTERS.plural, NAME))
    world.apply(spec)
    return cluster_id


def stall_message(world):
    loop = world.operator()
    for _ in range(5):
        world.step(loop)
    assert world.condition("Stalled")["reason"] == "IdentityConflict"
    assert not world.of(STATEFUL_SETS)
    return world.status["message"]
