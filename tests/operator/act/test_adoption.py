"""The ownership checks that are repeated immediately before an orphan is adopted (M3)."""

import asyncio
from contextlib import suppress

import pytest
from raftkv_operator.act import adoption
from raftkv_operator.api.constants import LABEL_CLUSTER, LABEL_MANAGED_BY, MANAGED_BY
from raftkv_operator.decide.bootstrap.orphans import AdoptObject
from raftkv_operator.observe.interfaces import CLUSTERS, SECRETS, STATEFUL_SETS, KubeError
from raftkv_operator.observe.orphans import Orphan

from tests.support.operator.object_api import ObjectApi
from tests.support.operator.states import UID, cases, changed, state
from tests.support.operator.world import World


@pytest.mark.parametrize(("resource", "permitted_verb"), [(SECRETS, "merge"), (STATEFUL_SETS, "replace")])
@cases(
    {
        "orphan": ({}, [UID]),
        "other owner": ({"orphan.ownerReferences": [{"uid": "other"}]}, ["other", UID]),
        "other controller": ({"orphan.ownerReferences": [{"uid": "other", "controller": True}]}, ["other"]),
        "orphan deleted": ({"orphan": None}, []),
        "cluster deleted": ({"cluster": None}, []),
        "cluster re-created": ({"cluster.uid": "other"}, []),
        "cluster being deleted": ({"cluster.deletionTimestamp": "2026-01-01T00:00:00Z"}, []),
    }
)
def test_only_a_live_cluster_adopts_an_object_without_a_controller(resource, permitted_verb, changes, expected):
    orphan = {"resourceVersion": "1", "labels": {LABEL_CLUSTER: "demo", LABEL_MANAGED_BY: MANAGED_BY}}
    metadata, world = changed({"cluster": {"uid": UID}, "orphan": orphan}, changes), World()
    kinds = {"cluster": CLUSTERS, "orphan": resource}
    world.objects = {(kinds[key].plural, "demo"): {"metadata": value} for key, value in metadata.items()}
    with suppress(KubeError):
        asyncio.run(adoption.run(ObjectApi(world), *state({}), AdoptObject(Orphan(resource, "demo"))))
    assert [owner["uid"] for owner in metadata.get("orphan", {}).get("ownerReferences", ())] == expected
    assert all(write.startswith(permitted_verb) for write in world.writes)
