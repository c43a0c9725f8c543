"""``spec.commonMetadata`` satisfies a policy that requires a label, and changes no selector or pod."""

from copy import deepcopy

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.common_metadata import ANNOTATION_COMMON_KEYS
from raftkv_operator.observe.interfaces import (
    BACKUPS,
    CERTIFICATES,
    CLAIMS,
    CLUSTERS,
    DEPLOYMENTS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SERVICES,
    STATEFUL_SETS,
)

from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.replica_cluster import SOURCE
from tests.support.operator.world import NAME, World, sample, settled

KINDS = (CLAIMS, DEPLOYMENTS, DISRUPTION_BUDGETS, NETWORK_POLICIES, SECRETS, SERVICES, STATEFUL_SETS)
WITH_ALL_KINDS = {
    **sample(1),
    "bootstrap": {"follow": {"endpoints": [SOURCE]}},
    "tls": {},
    "auth": {},
    "networkPolicy": {"clients": []},
}


def team(name):
    return {"commonMetadata": {"labels": {"team": name}, "annotations": {"team": name}}}


def teams(objects):
    return {body["metadata"].get(part, {}).get("team") for body in objects for part in ("labels", "annotations")}


def audit(world, *kinds):
    """Returns a list that collects the label `team` of every write of these kinds."""
    labels = []
    world.webhooks = dict.fromkeys(kinds, lambda body: labels.append(body["metadata"]["labels"].get("team")))
    return labels


@pytest.mark.slow
def test_every_write_of_every_kind_has_the_label():
    world = World({**WITH_ALL_KINDS, **team("a")})
    labels = audit(world, *KINDS)
    loop = world.settle()
    world.scale(2)  # replaces the follower's Deployment
    world.settle(loop)
    assert set(labels) == {"a"} and all(teams(world.of(kind)) == {"a"} for kind in KINDS)
    assert teams(world.of(PODS)) == {None}


@pytest.mark.slow
def test_adding_changing_and_removing_the_metadata_changes_no_spec_and_restarts_no_member():
    def specs():
        return [(body["metadata"]["uid"], body.get("spec")) for kind in (*KINDS, PODS) for body in world.of(kind)]

    world = World(WITH_ALL_KINDS)
    loop = world.settle()
    before = deepcopy(specs())
    world.of(STATEFUL_SETS)[0]["metadata"]["labels"] |= {"team": "unknown", "manual": "kept"}
    for name in ("a", "b", None):
        world.apply({**WITH_ALL_KINDS, **(team(name) if name else {})})
        world.settle(loop)
        assert all(teams(world.of(kind)) == {name} for kind in KINDS)
        assert specs() == before
    assert world.of(STATEFUL_SETS)[0]["metadata"]["labels"]["manual"] == "kept"
    assert ANNOTATION_COMMON_KEYS not in str(world.objects)


def test_own_labels_and_more_specific_fields_take_precedence():
    prune = "argocd.argoproj.io/sync-options"
    common = {"labels": {"team": "a", constants.LABEL_MANAGED_BY: "Helm"}, "annotations": {prune: "Prune=true"}}
    spec = {**sample(1), "commonMetadata": common, "storage": {"labels": {"team": "disks"}}}
    world = World({**spec, "service": {"labels": {"team": "network"}}})
    labels = audit(world, SERVICES)
    loop = world.settle()
    claim = world.of(CLAIMS)[0]["metadata"]
    assert (claim["labels"]["team"], claim["labels"][constants.LABEL_MANAGED_BY]) == ("disks", constants.MANAGED_BY)
    assert "Prune=false" in claim["annotations"][prune]
    assert world.get(SERVICES, NAME)["metadata"]["labels"]["team"] == "network"
    world.apply(spec)
    world.settle(loop)
    assert world.get(SERVICES, NAME)["metadata"]["labels"]["team"] == "a" and None not in labels


@pytest.mark.parametrize("record", ["{", "[1]", '{"labels": 1}', f'{{"labels": ["{constants.LABEL_CLUSTER}"]}}'])
def test_an_edited_list_of_keys_removes_no_label_of_the_operator(record):
    world = settled(1)
    metadata = world.of(CLAIMS)[0]["metadata"]
    metadata["annotations"][ANNOTATION_COMMON_KEYS] = record
    world.settle()
    assert metadata["labels"][constants.LABEL_CLUSTER] == NAME and ANNOTATION_COMMON_KEYS not in metadata["annotations"]


def test_a_hibernated_cluster_gets_the_metadata():
    world = settled(1)
    world.apply({**sample(0), **team("a")})
    world.settle()
    assert teams(world.of(STATEFUL_SETS) + world.of(CLAIMS)) == {"a"}


def test_certificates_get_the_metadata():
    world = World()
    for name in "ab":
        world.apply({**sample(1), "tls": {"issuerRef": {"name": "ca"}}, **team(name)})
        loop = world.operator()
        for _ in range(15):
            world.step(loop)
        assert teams(world.of(CERTIFICATES)) == {name}


def test_scheduled_backups_and_the_archiver_get_the_metadata_of_their_cluster():
    world = BackupWorld()
    world.of(CLUSTERS)[NAME]["spec"] |= team("a")
    labels = audit(world, BACKUPS, DEPLOYMENTS)
    world.schedule(schedule="* * * * *", archive={})
    world.run(90)
    assert set(labels) == teams(world.of(BACKUPS).values()) == {"a"}
    (deployment,) = world.of(DEPLOYMENTS).values()
    before = deepcopy(deployment["spec"])
    world.of(CLUSTERS)[NAME]["spec"] |= team("b")
    world.run(60)
    assert teams([deployment]) == {"b"} and deployment["spec"] == before and "team" not in str(before)
