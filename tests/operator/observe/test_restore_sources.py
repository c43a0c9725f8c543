"""The backups that a restore may use."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from raftkv_operator.api.last_backup import LABEL
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import hex_id
from raftkv_operator.observe.interfaces import BACKUPS, KubeError
from raftkv_operator.observe.restore_sources import last_backup, located

from tests.support.operator.states import CLUSTER_ID, OTHER_ID, cases, state
from tests.support.operator.world import World

SOURCE = Restore(backup="final-1")
UNOPENED = {"cluster_identity.phase": "Latched"}
OTHER_CLUSTER = {"spec.recovery.cluster_id": OTHER_ID}
SUCCESSOR = OTHER_CLUSTER | {"cluster_identity.abandoned": OTHER_ID}
NOT_APPLICABLE = {
    "no identity": ({"cluster_identity": None}, None),
    "no request": ({"spec.recovery": None}, None),
    "forced recovery": ({"spec.recovery.back_to": None}, None),
    "other cluster": (OTHER_CLUSTER, None),
}


def read(function, changes, kube=None):
    """Calls `function` for a restore in place, beside a final backup of this cluster and a newer one of another."""
    spec, observed = state({"spec.recovery": Recovery(CLUSTER_ID, back_to=SOURCE)} | changes)
    world, identity = World(), observed.cluster_identity
    for name, cluster_id in (("final-1", CLUSTER_ID), ("final-2", OTHER_ID)):
        backup = {"spec": {"to": {"volume": {"claimName": "backups"}}}, "status": {"phase": "Completed", "place": name}}
        world.store(BACKUPS, backup | {"metadata": {"name": name, "labels": {LABEL: hex_id(cluster_id)}}})
    cluster = {"metadata": {"namespace": "default"}, "status": identity and {"identity": identity.to_status()}}
    return asyncio.run(function(kube or world.kube, spec, cluster))


def path_of(restore):
    return restore and restore.location and restore.location.path


@cases(
    {
        "requested": ({}, "final-1"),
        "unopened successor": (SUCCESSOR | UNOPENED, "final-1"),
        "opened successor": (SUCCESSOR, None),
        "other unopened cluster": (OTHER_CLUSTER | UNOPENED, None),
        **NOT_APPLICABLE,
    }
)
def test_a_restore_in_place_gets_its_source_only_for_the_named_cluster_and_its_unopened_successor(changes, expected):
    request = read(located, changes).recovery
    assert path_of(request and request.back_to) == expected


@cases({"new": ({"cluster_identity": None}, "final-1"), "unopened": (UNOPENED, "final-1"), "opened": ({}, None)})
def test_a_bootstrap_gets_its_source_only_until_the_cluster_is_opened(changes, expected):
    assert path_of(read(located, {"spec.restore": SOURCE} | changes).restore) == expected


def test_a_source_that_names_no_backup_is_unchanged():
    assert read(located, {"spec.restore": Restore()} | UNOPENED).restore == Restore()


@cases({"requested": ({}, "final-1"), "unopened": (UNOPENED, None), **NOT_APPLICABLE})
def test_only_a_final_backup_of_the_named_cluster_counts(changes, expected):
    found = read(last_backup, changes)
    assert (found and found.name) == expected


def test_a_failed_listing_means_no_final_backup_only_if_the_crd_is_missing():
    kube = AsyncMock()
    kube.select.side_effect = [KubeError(404, "NotFound", ""), KubeError(403, "Forbidden", "")]
    assert read(last_backup, {}, kube) is None
    with pytest.raises(KubeError):
        read(last_backup, {}, kube)
