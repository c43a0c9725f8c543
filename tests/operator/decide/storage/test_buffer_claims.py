"""The claims that hold log buffers: their creation, retention and deletion (M10), and the loss of their hosts."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.log_buffer import LogBuffer
from raftkv_operator.decide.storage.buffer_claims import maintain, without_disk
from raftkv_operator.observe.interfaces import CLAIMS, KubeError

from tests.support.operator.log_buffers import (
    BUFFERS,
    buffer_claims,
    check_changed,
    edit,
    numbers,
    run,
    settled_on,
)
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.spec_cases import on_claim
from tests.support.operator.states import BUFFER_CLAIM, cases, outline, state, view_of
from tests.support.operator.world import NAME, NAMESPACE, World, sample

RETAIN = {"retentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"}}


def _owners(world: World) -> list[int]:
    return [int(claim["metadata"]["labels"][constants.LABEL_BUFFER_OF]) for claim in buffer_claims(world)]


def _uids(world: World) -> list[str]:
    return [claim["metadata"]["uid"] for claim in buffer_claims(world)]


def test_a_log_buffer_pvc_has_no_owner_and_outlives_its_pod() -> None:
    world = settled_on("claim")
    before = _uids(world)
    assert not any("ownerReferences" in claim["metadata"] for claim in buffer_claims(world))
    world.end_pod(world.pod_of(1), clean=False)
    world.tick()
    world.settle()
    check_changed(world)
    assert _uids(world) == before


def test_a_removed_argocd_no_prune_annotation_is_restored_on_a_log_buffer_pvc() -> None:
    world = settled_on("claim")
    annotations = buffer_claims(world)[0]["metadata"]["annotations"]
    assert annotations.pop("argocd.argoproj.io/sync-options") == "Prune=false,Delete=false"
    world.settle()
    assert annotations["argocd.argoproj.io/sync-options"] == "Prune=false,Delete=false"


@pytest.mark.parametrize(("storage", "left"), [(sample()["storage"], 1), (RETAIN, 3)], ids=["Delete", "Retain"])
def test_scaling_in_applies_the_retention_policy_to_log_buffer_pvcs(storage: dict[str, object], left: int) -> None:
    world = settled_on("claim")
    edit(world, storage=storage, replicas=1)
    world.settle()
    assert len(buffer_claims(world)) == left
    assert len(world.of(CLAIMS)) == 2 * left


def test_deleting_the_cluster_deletes_its_log_buffer_pvcs() -> None:
    world = settled_on("claim")
    world.end_claim(world.get(CLAIMS, f"data-{NAME}-2"))
    world.delete_cluster()
    world.settle()
    assert not world.of(CLAIMS)


def test_a_re_created_cluster_recovers_from_the_retained_log_buffer_pvcs() -> None:
    world = settled_on("claim")
    edit(world, storage=RETAIN)
    spec, before = world.cluster["spec"], _uids(world)
    world.delete_cluster()
    world.settle()
    del world.objects["raftkvclusters", NAME]
    world.apply(spec)
    world.settle()
    check_changed(world)
    assert _uids(world) == before


@pytest.mark.slow
def test_the_log_buffer_pvc_of_a_corrupt_member_is_kept() -> None:
    world = settled_on("claim")
    world.refusals[claim_uid(world, 2)] = (constants.EXIT_CORRUPT, "raftkv: damaged")
    world.tick()
    world.settle()
    assert (numbers(world), _owners(world)) == ([1, 3, 4], [1, 2, 3, 4])


@pytest.mark.slow
@pytest.mark.parametrize(("clean", "expected"), [(True, [1, 2, 3]), (False, [1, 3, 4])], ids=["drained", "undrained"])
def test_deleting_a_log_buffer_pvc_replaces_the_member_only_after_an_unclean_shutdown(
    clean: bool, expected: list[int]
) -> None:
    world = settled_on("claim")
    world.end_claim(buffer_claims(world)[1])
    world.end_pod(world.pod_of(2), clean=clean)
    world.tick()
    world.settle()
    world.check_settled()
    assert numbers(world) == _owners(world) == expected


@pytest.mark.slow
@pytest.mark.parametrize("fate", ["deleted", "vacated"])
def test_a_member_is_replaced_if_its_undrained_log_buffer_pvc_is_on_a_deleted_or_excluded_host(fate: str) -> None:
    world = settled_on("claim")
    host = world.host_of(f"{NAME}-2")
    if fate == "deleted":
        world.remove_host(host)
    else:
        world.cordon(host)
        world.end_pod(world.pod_of(2), clean=False)
        edit(world, scheduling={"leaveHosts": [host]})
    world.tick()
    world.settle()
    world.check_settled()
    assert numbers(world) == _owners(world) == [1, 3, 4]


@pytest.mark.slow
def test_a_mistyped_log_buffer_storage_class_can_be_corrected() -> None:
    world = World({**sample(3), "logBuffer": on_claim(storageClassName="nvmee")})
    world.unknown_classes.add("nvmee")
    run(world, 40)
    assert not world.clusters
    edit(world, logBuffer=BUFFERS["claim"])
    world.settle()
    check_changed(world)


@pytest.mark.slow
def test_no_member_restarts_while_its_log_buffer_pvc_cannot_be_created() -> None:
    world = settled_on("disk")
    world.refused["create PersistentVolumeClaim buffer-"] = KubeError(403, "Forbidden", "exceeded quota")
    edit(world, logBuffer=BUFFERS["claim"])
    run(world, 40)
    assert "exceeded quota" in world.status["message"]
    assert not [write for write in world.writes if write.startswith("evict")]
    world.refused.clear()
    world.settle()
    check_changed(world)


@pytest.mark.slow
def test_the_retain_policy_keeps_log_buffer_pvcs_after_the_log_buffer_medium_changes_to_disk() -> None:
    world = settled_on("claim")
    edit(world, storage=RETAIN, logBuffer=BUFFERS["disk"])
    world.settle()
    assert _owners(world) == [1, 2, 3]


def test_a_stale_delete_request_fails_once_the_log_buffer_pvc_is_in_use_again() -> None:
    world = settled_on("claim")
    edit(world, logBuffer=BUFFERS["disk"])
    loop = world.operator()
    marked = []
    while not marked:
        world.step(loop)
        marked = [c for c in buffer_claims(world) if constants.ANNOTATION_DRAINED in c["metadata"]["annotations"]]
    stale = dict(marked[0]["metadata"])
    edit(world, logBuffer=BUFFERS["claim"])
    world.settle(loop)
    check_changed(world)
    with pytest.raises(KubeError, match=stale["name"]):
        asyncio.run(world.kube.delete(CLAIMS, NAMESPACE, stale["name"], stale["uid"], stale["resourceVersion"]))


def test_a_retained_log_buffer_pvc_is_deleted_only_if_its_data_pvc_is_gone_and_the_policy_is_delete() -> None:
    world = settled_on("claim")
    edit(world, storage=RETAIN, replicas=1)
    world.settle()
    removed = min({1, 2, 3} - set(numbers(world)))
    world.end_claim(world.get(CLAIMS, f"data-{NAME}-{removed}"))
    world.settle()
    assert _owners(world) == [1, 2, 3]
    edit(world, storage=sample()["storage"])
    world.settle()
    assert set(_owners(world)) == {1, 2, 3} - {removed}


@cases(
    {
        "left and marked": ({}, "DeleteBufferClaim 1"),
        "left": ({"buffer_claims.1.drained": False}, "true"),
        "policy Retain": ({"spec.when_scaled": "Retain"}, None),
        "policy Retain, unmarked": ({"spec.when_scaled": "Retain", "buffer_claims.1.drained": False}, ""),
        "not running": ({"nodes": {}}, None),
        "no StatefulSet": ({"sets": {}}, None),
        "no pod": ({"pods": {}}, None),
        "mounted": ({"pods.1.log_buffer.claim_suffix": "old"}, None),
        "may hold entries": ({"sets.1.buffers.earlier": (LogBuffer(claim_suffix="old"),)}, None),
    }
)
def test_a_buffer_claim_is_deleted_only_after_its_member_runs_on_another_buffer(changes, expected):
    """An annotating action is expected as the new value of the mark. None removes the mark."""
    action = next(maintain(view_of(BUFFER_CLAIM | {"buffer_claims.1.drained": True} | changes)), None)
    assert getattr(action, "annotations", {}).get(constants.ANNOTATION_DRAINED, outline(action)) == expected


def test_a_buffer_claim_is_created_only_for_a_member_that_has_a_disk_and_no_buffer():
    spec = World({**sample(3), "logBuffer": on_claim()}).spec
    view = view_of(BUFFER_CLAIM | {"buffer_claims.1.name": f"demo-1-{spec.buffer_claim_suffix}", "claims.2": None})
    assert outline(maintain(replace(view, spec=spec))) == "CreateBufferClaim 3"


@cases({"own": ({}, [1]), "other custom resource": ({"buffer_claims.1.issued_for": "other"}, [])})
def test_only_an_own_buffer_claim_without_a_disk_is_a_leftover(changes, expected):
    _, observed = state(BUFFER_CLAIM | {"claims": {}} | changes)
    assert without_disk(observed) == expected
