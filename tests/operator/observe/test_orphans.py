"""The objects that a cluster may adopt."""

from raftkv_operator.api.constants import LABEL_CLUSTER, LABEL_MANAGED_BY, MANAGED_BY
from raftkv_operator.observe.orphans import is_orphan

from tests.support.operator.states import cases

LABELS = {LABEL_CLUSTER: "demo", LABEL_MANAGED_BY: MANAGED_BY}


@cases(
    {
        "no owner": ({}, True),
        "owner that is no controller": ({"ownerReferences": [{"uid": "claim"}]}, True),
        "controller": ({"ownerReferences": [{"uid": "other", "controller": True}]}, False),
        "other cluster": ({"labels": LABELS | {LABEL_CLUSTER: "other"}}, False),
        "other manager": ({"labels": LABELS | {LABEL_MANAGED_BY: "Helm"}}, False),
        "no labels": ({"labels": None}, False),
    }
)
def test_an_orphan_has_the_clusters_labels_and_no_controller(changes, expected):
    assert is_orphan({"metadata": {"labels": LABELS} | changes}, "demo") == expected
