"""The conditions under which the operator removes the deletion protection label."""

import asyncio
from contextlib import nullcontext

import pytest
from raftkv_operator.act.deletion_protection import delete_protected, set_protection
from raftkv_operator.api.deletion_protection import ENABLED, LABEL, protection_label
from raftkv_operator.decide.deletion_protection import label_changes
from raftkv_operator.observe.deletion_protection import Protectable
from raftkv_operator.observe.interfaces import CLAIMS, KubeError

from tests.support.operator.object_api import ObjectApi
from tests.support.operator.states import state
from tests.support.operator.world import World

DENIAL = KubeError(403, "Forbidden", f"first set the label {LABEL}=disabled")


class ContendedApi(ObjectApi):
    """Holds one claim, which another client may change "before" or "after" a patch."""

    def __init__(self, label, other_write=""):
        super().__init__(World())
        self.claim = self.world.store(CLAIMS, {"metadata": {"name": "data", "labels": {LABEL: label}}})
        self.other_write = other_write

    async def merge(self, *arguments):
        if self.other_write == "before":
            self.world.touch(self.claim)
        patched = await super().merge(*arguments)
        if self.other_write == "after":
            self.world.touch(self.claim)
        return patched


@pytest.mark.parametrize(
    ("error", "conditional", "other_write", "remaining_labels"),
    [
        (DENIAL, True, "", []),
        (DENIAL, True, "before", [ENABLED]),
        (DENIAL, True, "after", [""]),
        (DENIAL, False, "after", []),
        (KubeError(403, "Forbidden", "no permission"), True, "", [ENABLED]),
        (KubeError(500, "InternalError", LABEL), True, "", [ENABLED]),
    ],
)
def test_a_deletion_overrides_only_the_policy_and_keeps_its_preconditions(
    error, conditional, other_write, remaining_labels
):
    kube = ContendedApi(ENABLED, other_write)
    kube.world.fail_next.append(error)
    metadata = kube.claim["metadata"]
    version = metadata["resourceVersion"] if conditional else ""
    with pytest.raises(KubeError) if remaining_labels else nullcontext():
        asyncio.run(delete_protected(kube, CLAIMS, "default", "data", metadata["uid"], version))
    assert [protection_label(claim) for claim in kube.world.of(CLAIMS)] == remaining_labels


@pytest.mark.parametrize(
    ("protected", "label", "expected"),
    [(True, "", ENABLED), (False, ENABLED, ""), (True, "disabled", "disabled"), (False, "disabled", "disabled")],
)
def test_the_label_follows_the_spec_unless_a_user_has_exempted_the_object(protected, label, expected):
    kube = ContendedApi(label)
    claim = Protectable(CLAIMS, "data", kube.claim["metadata"]["resourceVersion"], label)
    for action in label_changes(
        *state({"spec.deletion_protection": protected, "objects.protection.objects": (claim,)})
    ):
        asyncio.run(set_protection(kube, "default", action))
    assert protection_label(kube.claim) == expected


def test_a_claim_that_is_re_created_after_a_denial_keeps_its_protection():
    kube = ContendedApi(ENABLED)
    kube.world.fail_next.append(DENIAL)
    with pytest.raises(KubeError, match="Conflict"):
        asyncio.run(delete_protected(kube, CLAIMS, "default", "data", "earlier-uid"))
    assert protection_label(kube.claim) == ENABLED


def test_a_label_that_a_user_changed_after_the_decision_is_kept():
    kube = ContendedApi("disabled")
    claim = Protectable(CLAIMS, "data", "earlier-version", "")
    (action,) = label_changes(*state({"spec.deletion_protection": True, "objects.protection.objects": (claim,)}))
    with pytest.raises(KubeError, match="Conflict"):
        asyncio.run(set_protection(kube, "default", action))
    assert protection_label(kube.claim) == "disabled"
