"""Deletion with ``--cascade=orphan``, and deletion protection."""

import asyncio
import json
import shlex
from datetime import timedelta

import pytest
from raftkv_operator.act import adoption
from raftkv_operator.api.deletion_protection import ENABLED, LABEL, is_disposable, protection_label
from raftkv_operator.decide.bootstrap.orphans import AdoptObject
from raftkv_operator.decide.decisions import Rest
from raftkv_operator.decide.deletion import WIPE_TIMEOUT, decide_deletion
from raftkv_operator.decide.deletion_protection import retention_changes
from raftkv_operator.observe import deletion_protection
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.deletion_protection import Protectable
from raftkv_operator.observe.interfaces import (
    CLAIMS,
    CLUSTERS,
    NAMESPACES,
    PERSISTENT_VOLUMES,
    SCHEDULES,
    SECRETS,
    SERVICES,
    STATEFUL_SETS,
    KubeError,
)
from raftkv_operator.observe.object_views import controller_uid
from raftkv_operator.observe.orphans import Orphan
from raftkv_operator.observe.secrets import SecretView

from tests.support.operator.log_buffers import edit, numbers, pod_uids, run, settled_on
from tests.support.operator.states import (
    BUFFER_CLAIM,
    LONG_AGO,
    NOW,
    OTHER_ID,
    STOPPED,
    UNBOUND,
    UNUSED_CLAIM,
    cases,
    outline,
    state,
)
from tests.support.operator.world import World, sample, settled


def controlled(world):
    return {key for key, body in world.objects.items() if controller_uid(body) == world.cluster["metadata"]["uid"]}


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["Retain", "Delete"])
@pytest.mark.parametrize("first", ["operator", "collector"])
def test_orphan_deletion_keeps_all_objects_and_a_recreated_cluster_adopts_them(policy, first):
    world = World({**sample(3, whenDeleted=policy), "tls": {}, "auth": {}, "networkPolicy": {"clients": []}})
    loop = world.settle()
    pods, objects, owned = pod_uids(world), set(world.objects), controlled(world)
    world.deletions.delete_with_orphans()
    if first == "collector":
        world.deletions.orphan_dependents()
    assert world.step(loop).decision == Rest()
    if first == "operator":
        world.deletions.orphan_dependents()
    world.deletions.reapply()
    world.settle()
    world.check_settled()
    assert (pod_uids(world), set(world.objects), controlled(world)) == (pods, objects, owned)


@pytest.mark.parametrize("resource", [CLUSTERS, SERVICES], ids=lambda resource: resource.plural)
def test_orphan_deletion_during_a_reconcile_deletes_no_object_or_data(resource, monkeypatch):
    world = settled(3)
    loop, get, objects = world.settle(), world.kube.get, set(world.objects)

    async def interrupted(kind, namespace, name):
        if kind is resource and "deletionTimestamp" not in world.cluster["metadata"]:
            world.deletions.delete_with_orphans()
            world.deletions.orphan_dependents()
        return await get(kind, namespace, name)

    monkeypatch.setattr(world.kube, "get", interrupted)
    world.settle(loop)
    assert set(world.objects) == objects and not controlled(world)
    assert not any(disk.wiped for disk in world.disks.values())


def labels(world):
    return {protection_label(body) for body in (*world.of(CLAIMS), *world.of(SECRETS))}


@pytest.fixture
def protected():
    world = settled_on("claim")
    world.deletions.has_policy = True
    edit(world, deletionProtection=True, auth={"users": [{"name": "app"}]})
    world.settle()
    return world


def test_deletion_protection_restarts_no_member_and_is_reported_as_inactive_without_its_admission_policy():
    world = settled(3)
    pods = pod_uids(world)
    edit(world, deletionProtection=True)
    loop = world.settle()
    assert labels(world) == {ENABLED} and pod_uids(world) == pods
    assert "spec.deletionProtection is not in force" in world.condition("SpecApplied")["message"]
    world.deletions.has_policy = True
    world.tick(60)
    world.settle(loop)
    assert "deletionProtection" not in world.status["message"]


@pytest.mark.slow
def test_deletion_protection_does_not_block_member_replacement_scale_in_or_user_removal(protected):
    edit(protected, replaceMembers=[protected.status["members"][0]["id"]])
    protected.settle()
    assert numbers(protected) == [2, 3, 4] and labels(protected) == {ENABLED}
    edit(protected, replicas=1, auth={})
    protected.settle()
    assert len(protected.of(CLAIMS)) == 2 and protected.get(SECRETS, "demo-user-app") is None


def test_the_protection_covers_only_the_clusters_own_schedules_and_keeps_an_exemption(protected):
    def schedule(name, cluster, labels):
        return protected.store(SCHEDULES, {"metadata": {"name": name, "labels": labels}, "spec": {"cluster": cluster}})

    schedules = schedule("own", "demo", {}), schedule("other", "shop", {}), schedule("old", "demo", {LABEL: "disabled"})
    protected.settle()
    assert list(map(protection_label, schedules)) == [ENABLED, "", "disabled"]
    edit(protected, deletionProtection=False)
    protected.settle()
    assert list(map(protection_label, schedules)) == ["", "", "disabled"]


@pytest.fixture
def namespace(protected, monkeypatch):
    """The metadata of the cluster's namespace. The model uses `default`, which is otherwise permanent."""
    monkeypatch.setattr(deletion_protection, "PERMANENT_NAMESPACES", ())
    return protected.store(NAMESPACES, {"metadata": {"name": "default"}})["metadata"]


def test_a_protected_cluster_requires_no_label_on_its_namespace(protected, namespace):
    protected.settle()
    assert protected.condition("SpecApplied")["status"] == "True"


def disposable(world):
    return {is_disposable(claim) for claim in world.of(CLAIMS)}


@pytest.mark.slow
def test_the_claims_permit_the_deletion_of_the_namespace_only_under_the_policy_delete():
    world = settled_on("claim")
    pods = pod_uids(world)
    assert disposable(world) == {True}
    for protection, policy in ((True, "Delete"), (False, "Delete"), (False, "Retain"), (False, "Delete")):
        edit(world, deletionProtection=protection, storage={"retentionPolicy": {"whenDeleted": policy}})
        world.settle()
        assert disposable(world) == {policy == "Delete" and not protection} and pod_uids(world) == pods
    edit(world, storage={"retentionPolicy": {"whenDeleted": "Retain"}})
    world.delete_cluster()
    world.settle()
    assert disposable(world) == {False}, "the deletion immediately followed the edit"


@cases(
    {
        "labelled": ({}, []),
        "unlabelled": ({"claims.1.disposable": False}, [True]),
        "unlabelled, unused": (UNUSED_CLAIM | {"claims.1.disposable": False}, [True]),
        "earlier cluster": ({"claims.1.disposable": False, "claims.1.cluster_id": OTHER_ID}, []),
        "already deleted": ({"claims.1.disposable": False, "claims.1.deleting": True}, []),
        "policy Retain": ({"spec.when_deleted": "Retain"}, [False]),
    }
)
def test_only_the_clusters_own_claims_follow_its_retention_policy(changes, expected):
    assert [action.disposable for action in retention_changes(*state(changes, members=1))] == expected


@pytest.mark.parametrize("members", ["stopped", "deleted", "running", "paused"])
def test_j8_the_remedies_for_a_deleted_namespace_keep_all_volumes(protected, namespace, members):
    world, namespace["deletionTimestamp"] = protected, "2026-01-01T00:00:00Z"
    edit(world, paused=members == "paused")
    if members != "running":
        world.forbidden = "unable to create new content in namespace default because it is being terminated"
        for number in numbers(world):
            world.end_pod(world.pod_of(number))
    if members == "deleted":  # the namespace controller has removed the unprotected objects too
        for resource in (STATEFUL_SETS, SERVICES):
            world.refused[f"create {resource.kind}"] = KubeError(403, "Forbidden", world.forbidden)
            for body in world.of(resource):
                del world.objects[resource.plural, body["metadata"]["name"]]
        run(world, 40)
    for _ in range(2):
        world.now += timedelta(minutes=15)
        run(world, 3)
        assert world.status["remedy"]["action"] == "RetainVolumes"
    *volumes, _, patch = shlex.split(world.status["remedy"]["command"])[3:]
    assert len(volumes) == 6, "the disks and the log buffers"
    for name in volumes:
        world.get(PERSISTENT_VOLUMES, name)["spec"].update(json.loads(patch)["spec"])
    run(world, 2)
    assert world.status["remedy"]["action"] == "RecoverNamespace"
    edit(world, **json.loads(shlex.split(world.status["remedy"]["command"])[-1])["spec"])
    world.delete_cluster()
    world.settle()
    assert labels(world) == {""} and not any(disk.wiped for disk in world.disks.values())


@pytest.mark.parametrize("hidden", [NAMESPACES, PERSISTENT_VOLUMES])
def test_the_status_never_proposes_to_release_volumes_that_it_cannot_confirm(protected, namespace, monkeypatch, hidden):
    async def get(resource, *names, allowed=protected.kube.get):
        if resource is hidden:
            raise KubeError(403, "Forbidden", "no such permission")
        return await allowed(resource, *names)

    monkeypatch.setattr(protected.kube, "get", get)
    namespace["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    run(protected, 2)
    assert ("no such permission" in protected.status["message"]) == (hidden is PERSISTENT_VOLUMES)
    assert protected.status.get("remedy", {}).get("action") == (None if hidden is NAMESPACES else "RetainVolumes")


def test_a_label_that_exempts_a_claim_from_deletion_protection_is_kept(protected):
    protected.of(CLAIMS)[0]["metadata"]["labels"][LABEL] = "disabled"
    run(protected, 3)
    assert labels(protected) == {ENABLED, "disabled"}


def test_protection_labels_are_removed_if_deletion_immediately_follows_disabling_protection(protected):
    edit(protected, deletionProtection=False, storage={"retentionPolicy": {"whenDeleted": "Retain"}})
    protected.delete_cluster()
    protected.settle()
    assert labels(protected) == {""}


def test_disks_are_kept_if_a_cluster_is_deleted_despite_deletion_protection(protected):
    protected.delete_cluster()
    protected.settle()
    assert len(protected.of(CLAIMS)) == 6 and not any(disk.wiped for disk in protected.disks.values())


def test_deleting_a_cluster_before_it_adopts_retained_claims_keeps_the_claims():
    world = settled(3)
    world.apply(sample(3, whenDeleted="Retain"))
    world.delete_cluster()
    world.settle()
    del world.objects[CLUSTERS.plural, "demo"]
    world.apply(sample(3, whenDeleted="Delete"))
    world.delete_cluster()
    world.settle()
    assert len(world.of(CLAIMS)) == 3 and not any(disk.wiped for disk in world.disks.values())


def test_cluster_deletion_waits_for_an_unreachable_member_to_wipe_its_disk_only_until_the_timeout():
    world = settled(3)
    world.dead_hosts.add(world.host_of("demo-3"))
    world.delete_cluster()
    run(world, 10)
    assert "demo-3 to wipe its disk" in world.status["message"]
    assert sum(disk.wiped for disk in world.disks.values()) == 2 and len(world.of(STATEFUL_SETS)) == 3
    world.now += WIPE_TIMEOUT
    run(world, 10)
    assert "demo-3 to stop" in world.status["message"] and len(world.of(CLAIMS)) == 3


@pytest.mark.parametrize("change", [{"deletionTimestamp": "2026-01-01T00:00:00Z"}, {"uid": "recreated"}])
def test_a_cluster_that_was_deleted_after_it_was_observed_adopts_no_orphan(change):
    """The garbage collector would delete the adopted object together with its new owner."""
    world = settled(3)
    world.deletions.delete_with_orphans()
    world.deletions.orphan_dependents()
    world.deletions.reapply()
    stale = asyncio.run(world.observe())
    world.cluster["metadata"].update(change)
    with pytest.raises(KubeError, match="demo was deleted"):
        asyncio.run(
            adoption.run(world.kube, stale.spec, stale.observed, AdoptObject(stale.observed.objects.orphans[0]))
        )
    assert not any(controller_uid(body) == stale.observed.uid for body in world.objects.values())


def test_a_service_with_another_owner_is_reported_as_a_conflict_and_survives_cluster_deletion():
    world = settled(3)
    service = world.get(SERVICES, "demo")
    service["metadata"]["ownerReferences"] = [{"kind": "Other", "name": "other", "uid": "other", "controller": True}]
    run(world, 3)
    assert world.condition("Stalled")["reason"] == "NameConflict"
    world.delete_cluster()
    world.settle()
    assert world.of(SERVICES) == [service] and controller_uid(service) == "other"


UNLABELLED = {"claims.*.disposable": False}
RETAIN = {"spec.when_deleted": "Retain"} | UNLABELLED
LABELLED = {"objects.protection.objects": (Protectable(CLAIMS, "data-demo-1", "1", ENABLED),)}
SECRET = {"security.secrets.ca": SecretView("ca", "1", True, False, frozenset(), ())}
CRASHED_IN_MEMORY = {"nodes": {}, "pods.1.log_buffer.medium": "Memory", "pods.1.exit_code": 137}


@cases(
    {
        "policy Delete": ({}, "Retire 1"),
        "policy Retain": (RETAIN, "DeleteStatefulSet 1"),
        "just changed to Retain": ({"spec.when_deleted": "Retain"}, "SetClaimRetention"),
        "protected": ({"spec.deletion_protection": True} | UNLABELLED, "DeleteStatefulSet 1"),
        "orphan finalizer": ({"resource.orphaning": True}, ""),
        "orphaned object": ({"objects.orphans": (Orphan(SERVICES, "demo"),)}, ""),
        "foreign StatefulSet": ({"sets.1.owner_uid": "other"}, "Wait Stop"),
        "no identity": ({"cluster_identity": None}, "DeleteStatefulSet 1"),
        "no identity, Retain": (RETAIN | {"cluster_identity": None}, "DeleteStatefulSet 1"),
        "unbound": (UNBOUND, "DeleteStatefulSet 1"),
        "corrupt": ({"cluster_identity.members.1.replacement_reason": "Corrupt"}, "DeleteStatefulSet 1"),
        "stopping": ({"sets.1.deleting": True}, "Wait Stop"),
        "wiped": ({"nodes.1.phase": NodePhase.RETIRED}, "DeleteStatefulSet 1"),
        "hibernated": ({"sets.1.replicas": 0}, "DeleteStatefulSet 1"),
        "timed out": ({"resource.deleting_since": LONG_AGO}, "DeleteStatefulSet 1"),
        "other member responds": ({"nodes.1.member_id": OTHER_ID}, "Wait Retire"),
        "other disk": ({"nodes.1.disk_uuid": "other"}, "Wait Retire"),
        "no pod": ({"pods": {}}, "Wait Retire"),
        "no address": ({"pods.1.ip": ""}, "Wait Retire"),
        "lost disk": ({"nodes": {}, "claims.1.lost": True}, "DeleteStatefulSet 1"),
        "undrained, Retain": (CRASHED_IN_MEMORY | RETAIN, "Wait Stop"),
        "undrained, timed out": (
            CRASHED_IN_MEMORY | RETAIN | {"resource.deleting_since": LONG_AGO},
            "DeleteStatefulSet 1",
        ),
        "undrained, Delete": (CRASHED_IN_MEMORY | {"claims.1.lost": True}, "DeleteStatefulSet 1"),
    }
)
def test_deletion_wipes_only_its_own_members_under_the_policy_delete(changes, expected):
    assert outline(decide_deletion(*state({"resource.deleting_since": NOW} | changes, members=1))) == expected


@cases(
    {
        "policy Delete": ({}, "DeleteClaim 1"),
        "policy Retain": (RETAIN, ""),
        "other cluster": ({"claims.1.cluster_id": OTHER_ID}, ""),
        "no identity": ({"cluster_identity": None}, ""),
        "missing directory": ({"claims.1.path_missing": True}, ""),
        "already deleted": ({"claims.1.deleting": True}, "Wait DeleteClaim"),
        "unused": (UNUSED_CLAIM, "DeleteClaim 1"),
        "unused, Retain, bound": (UNUSED_CLAIM | RETAIN, ""),
        "unused, Retain, unbound": (UNUSED_CLAIM | RETAIN | UNBOUND, "DeleteClaim 1"),
        "unused, Retain, no member": (UNUSED_CLAIM | RETAIN | {"cluster_identity.members": ()}, "DeleteClaim 1"),
        "only a buffer": (BUFFER_CLAIM | {"claims": {}}, "DeleteBufferClaim 1"),
        "only a buffer, Retain": (BUFFER_CLAIM | RETAIN | {"claims": {}, "buffer_claims.1.disposable": False}, ""),
        "protection disabled": (LABELLED, "SetDeletionProtection"),
        "protected, no label": (
            {
                **UNLABELLED,
                "spec.deletion_protection": True,
                "objects.protection.objects": (Protectable(CLAIMS, "data-demo-1", "1", ""),),
            },
            "",
        ),
        "Secret": (RETAIN | SECRET, "SetSecretOwners"),
        "Secret, no identity": (RETAIN | SECRET | {"cluster_identity": None}, ""),
        "Service": (RETAIN | {"objects.shared": ("Service/demo",)}, "DeleteShared"),
        "deleted Service": (
            RETAIN | {"objects.shared": ("Service/demo",), "objects.terminating": ("Service/demo",)},
            "Wait DeleteShared",
        ),
    }
)
def test_deletion_deletes_only_empty_or_unwanted_claims(changes, expected):
    assert outline(decide_deletion(*state(STOPPED | {"resource.deleting_since": NOW} | changes, members=1))) == expected
