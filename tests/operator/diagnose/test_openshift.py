"""If OpenShift rejects the members' user and group IDs, the status quotes the cause and gives a remedy that works."""

import pytest

from tests.support.operator.advised_user import AdvisedUser
from tests.support.operator.incidents import IncidentWorld
from tests.support.operator.world import sample

FIRST_ID = 1000680000
RANGE = f"must be in the ranges: [{FIRST_ID}, {FIRST_ID + 9999}]"
UNUSABLE = [
    f'provider "{name}": Forbidden: not usable by user or serviceaccount'
    for name in ("anyuid", "pipelines-scc", "restricted", "nonroot-v2", "nonroot", "hostmount-anyuid", "privileged")
]


class OpenShift(IncidentWorld):
    """Admits only the IDs of the namespace's range. `other_violation` is rejected in every pod."""

    other_violation = ""

    def _run_stateful_set(self, workload):
        ids = workload["spec"]["template"]["spec"]["securityContext"]
        group, user = ids.get("fsGroup", FIRST_ID), ids.get("runAsUser", FIRST_ID)
        found = [self.other_violation] if self.other_violation else []
        if group != FIRST_ID:
            value = f"Invalid value: []int64{{{group}}}"
            found.append(f".spec.securityContext.fsGroup: {value}: {group} is not an allowed group")
        if user != FIRST_ID:
            found.append(f".containers[0].runAsUser: Invalid value: {user}: {RANGE}")
        errors = ", ".join([*UNUSABLE[:2], *(f"provider restricted-v2: {text}" for text in found), *UNUSABLE[2:]])
        self.forbidden = f"unable to validate against any security context constraint: [{errors}]" if found else ""
        super()._run_stateful_set(workload)


@pytest.mark.parametrize(
    ("replicas", "fields"), [(3, {}), (1, {}), (1, {"securityContext": {"runAsUser": 1000, "fsGroup": 1000}})]
)
def test_the_status_quotes_the_rejected_ids_and_its_command_makes_the_cluster_ready(replicas, fields):
    world = OpenShift({**sample(replicas), **fields})
    user = AdvisedUser(world)
    assert not user.watch(30)
    message = world.status["message"]
    assert "is not an allowed group" in message and f"{RANGE}]" in message and "not usable" not in message
    assert "securityContext: {}" in world.status["remedy"]["instruction"] and "policy" not in message
    user.run(world.status["remedy"]["command"])
    assert world.cluster["spec"]["securityContext"] == {}
    assert user.watch(60), world.status["message"]


@pytest.mark.parametrize(
    ("ids", "violation"),
    [
        ({}, 'spec.volumes[1]: Invalid value: "hostPath": hostPath volumes are not allowed to be used'),
        ({"runAsUser": FIRST_ID}, f".containers[1].runAsUser: Invalid value: 1337: {RANGE}"),
    ],
    ids=["hostPath", "sidecar"],
)
def test_the_status_does_not_blame_the_security_context_for_another_violation(ids, violation):
    world = OpenShift({**sample(1), "securityContext": ids})
    world.other_violation = violation
    AdvisedUser(world).watch(30)
    assert f"constraint: [{violation}]" in world.status["message"]
    assert world.status["remedy"]["action"] == "AdmitPods" and "securityContext" not in world.status["message"]
