"""Requests in ``spec.bootstrap`` that stay in Git while the custom resource is deleted and applied again."""

from __future__ import annotations

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.bootstrap_requests import decode_requests
from raftkv_operator.observe.interfaces import CLAIMS, CLUSTERS, STATEFUL_SETS

from tests.support.operator.world import NAME, World, sample


def manifest(identity="New", path="monday.db", **s3):
    bootstrap = {"identity": identity} if identity else {}
    if path:
        bootstrap["restore"] = {"from": {"s3": {"bucket": "backups", "path": path, **s3}}}
    return {**sample(1, whenDeleted="Retain"), "bootstrap": bootstrap}


def running(spec):
    world = World(spec)
    world.backups.places |= {"s3://backups/monday.db", "s3://backups/tuesday.db"}
    world.settle()
    return world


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


def restore_in_place(world):
    back_to = manifest(path="tuesday.db")["bootstrap"]["restore"]
    world.apply({**world.cluster["spec"], "recovery": {"clusterID": world.status["clusterID"], "backTo": back_to}})
    world.settle()


def forget_requests(world):
    """Leaves the claims as release 0.2.0 wrote them."""
    for claim in world.of(CLAIMS):
        claim["metadata"]["annotations"].pop(constants.ANNOTATION_BOOTSTRAP_REQUESTS, None)


@pytest.mark.parametrize(
    ("first", "again"),
    [
        (manifest(), manifest()),
        (manifest(identity=""), manifest()),
        (manifest(secretName="old-keys"), manifest(secretName="new-keys", region="eu-1")),
        (manifest(path=""), manifest(path="")),
    ],
    ids=["unchanged", "identity added", "credentials changed", "without a restore"],
)
def test_a_cr_recreated_with_an_already_used_bootstrap_spec_stalls_until_the_existing_cluster_is_adopted(first, again):
    world = running(first)
    restores = world.backups.tries
    old = reapply(world, again)
    message = stall_message(world)
    assert f"Adopt {old}" in message and f"'Supersede {old}'" in message
    world.apply({**again, "bootstrap": {**again["bootstrap"], "identity": f"Adopt {old}"}})
    world.settle()
    assert (world.status["clusterID"], world.backups.tries) == (old, restores)


@pytest.mark.parametrize("earlier", [manifest("", ""), manifest(path=""), manifest(path="tuesday.db")])
def test_a_previously_ignored_restore_request_runs_when_the_cluster_is_recreated(earlier):
    world = running(earlier)
    world.apply(manifest())
    world.settle()
    old = reapply(world, manifest())
    world.settle()
    assert world.status["clusterID"] != old
    assert world.status["identity"]["origin"] == "s3://backups/monday.db"


def test_setting_bootstrap_identity_to_supersede_allows_exactly_one_more_restore_of_the_same_backup():
    world = running(manifest())
    first = world.status["clusterID"]
    reapply(world, manifest(f"Supersede {first}"))
    world.settle()
    assert list(world.backups.restored_from.values()) == ["s3://backups/monday.db"] * 2
    assert "ignored" not in world.status["message"]
    second = reapply(world, manifest(f"Supersede {first}"))
    assert f"belongs to cluster {second}" in stall_message(world)


def test_a_repeated_bootstrap_request_is_detected_after_recovery_and_claim_deletion():
    world = running(manifest())
    first = world.status["clusterID"]
    restore_in_place(world)
    second = reapply(world, manifest())
    for claim in world.of(CLAIMS):
        if claim["metadata"]["annotations"][constants.ANNOTATION_CLUSTER_ID] == first:
            world.end_claim(claim)
    assert f"Adopt {second}" in stall_message(world)


def test_a_stale_adoption_request_does_not_undo_a_restore_in_place():
    world = running(manifest("", ""))
    first = world.status["clusterID"]
    adopt = manifest(f"Adopt {first}", "")
    reapply(world, adopt)
    world.settle()
    restore_in_place(world)
    second = world.status["clusterID"]
    world.apply(adopt)
    world.cluster.pop("status")
    world.settle()
    assert world.status["clusterID"] == second
    reapply(world, adopt)
    assert f"Adopt {second}" in stall_message(world)


def test_a_repeated_restore_request_is_detected_if_an_older_operator_ran_the_original():
    world = running(manifest())
    forget_requests(world)
    world.settle()
    reapply(world, manifest())
    assert "came from this same request" in stall_message(world)


def test_a_repeated_restore_request_is_detected_after_an_in_place_restore_by_an_older_operator():
    world = running(manifest())
    restore_in_place(world)
    forget_requests(world)
    world.settle()
    reapply(world, manifest())
    assert "came from this same request" in stall_message(world)


def test_a_recreated_cr_stalls_if_the_pvcs_do_not_record_whether_its_bootstrap_request_already_ran():
    world = running(manifest("", ""))
    reapply(world, manifest())
    world.settle()
    reapply(world, manifest())
    forget_requests(world)
    assert "may have come from this same request" in stall_message(world)


@pytest.mark.parametrize("text", [None, "", "New", "{}", "[1]"])
def test_an_invalid_annotation_of_past_bootstrap_requests_is_treated_as_missing(text):
    assert decode_requests(text) is None
