"""The preconditions of the operator's deletions, and the ownership checks of its creations."""

import asyncio
from contextlib import nullcontext, suppress

import pytest
from raftkv_operator.act.executor import ActionDeniedError, Executor, NameTakenError
from raftkv_operator.api.constants import LABEL_CLUSTER
from raftkv_operator.decide.actions.objects import (
    CreateClaim,
    CreateStatefulSet,
    DeleteClaim,
    DeleteStatefulSet,
    RestartMember,
    TicketRequest,
)
from raftkv_operator.decide.bootstrap.replica_cluster import StopFollower
from raftkv_operator.decide.bootstrap.surviving_disks import DeleteInspection
from raftkv_operator.decide.membership.node_requests import DeleteNodeRequest
from raftkv_operator.decide.storage.buffer_claims import DeleteBufferClaim
from raftkv_operator.decide.storage.claims import DeleteUnboundClaim
from raftkv_operator.observe.admin_types import RestartTicket
from raftkv_operator.observe.interfaces import CLAIMS, DEPLOYMENTS, PODS, STATEFUL_SETS, KubeError
from raftkv_operator.observe.node_requests import NodeRequestView

from tests.support.operator.object_api import ObjectApi
from tests.support.operator.states import NOW, UID, cases, changed, state
from tests.support.operator.world import World

RESTART = RestartMember(1, "demo-1", "observed", "")
EVICT = changed(RESTART, {"ticket_request": TicketRequest("leader", 5, 11)})
BYPASS = changed(EVICT, {"bypasses_budget": True})
CONFLICT, FAILURE = KubeError(409, "AlreadyExists", ""), KubeError(500, "InternalError", "")


class Api(ObjectApi):
    """An API server with at most one object. It also acts as a leader that grants every restart ticket."""

    def __init__(self, resource, name, metadata):
        super().__init__(World())
        self.world.objects = (
            {} if metadata is None else {(resource.plural, name): {"metadata": {"name": name, **metadata}}}
        )

    async def evict(self, namespace, name, uid):
        self.world.side_effect("evict", lambda: None)
        await self.delete(PODS, namespace, name, uid)

    async def restart_ticket(self, *_):
        return RestartTicket(True, valid_seconds=30.0)

    def execute(self, action, changes):
        asyncio.run(Executor(self, self, *state(changes), "", "", None, None, None).run(action))


@pytest.mark.parametrize(("uid", "version"), [("observed", "1"), ("observed", "2"), ("re-created", "1")])
@pytest.mark.parametrize(
    ("action", "resource", "name", "checks_version"),
    [
        (DeleteClaim(1, "demo-1", "data", "observed"), CLAIMS, "data", False),
        (DeleteUnboundClaim(1, "demo-1", "observed", "1", ""), CLAIMS, "data-demo-1", True),
        (DeleteBufferClaim(1, "demo-1", "buffer", "observed", "1"), CLAIMS, "buffer", True),
        (DeleteStatefulSet(1, "demo-1", "demo-1", "observed"), STATEFUL_SETS, "demo-1", False),
        (DeleteNodeRequest(1, "demo-1", "request", "observed"), PODS, "request", False),
        (DeleteInspection(1, "demo-1", "inspection", "observed"), PODS, "inspection", False),
        (StopFollower("observed"), DEPLOYMENTS, "demo-follow", False),
        (RESTART, PODS, "demo-1-0", True),
        (EVICT, PODS, "demo-1-0", False),
        (BYPASS, PODS, "demo-1-0", False),
    ],
)
def test_only_the_observed_object_is_deleted(action, resource, name, checks_version, uid, version):
    api = Api(resource, name, {"uid": uid, "resourceVersion": version})
    with suppress(KubeError):
        api.execute(action, {"pods.1.resource_version": "1"})
    assert bool(api.world.objects) == (uid != "observed" or (checks_version and version != "1"))


@pytest.mark.parametrize(
    ("action", "code", "error"),
    [(EVICT, 429, ActionDeniedError), (EVICT, 500, KubeError), (BYPASS, 429, None), (RESTART, 429, None)],
)
def test_a_disruption_budget_denies_only_evictions(action, code, error):
    api = Api(PODS, "demo-1-0", {"uid": "observed"})
    api.world.refused["evict"] = KubeError(code, "", "")
    with pytest.raises(error) if error else nullcontext():
        api.execute(action, {"pods": {}})
    assert bool(api.world.objects) == bool(error)


@cases(
    {
        "running": ({}, None),
        "budget exists": ({"errors": [CONFLICT]}, None),
        "budget fails": ({"errors": [FAILURE]}, KubeError),
        "evicted": ({"pod": None}, ActionDeniedError),
        "re-created": ({"pod.uid": "other"}, ActionDeniedError),
        "terminating": ({"pod.deletionTimestamp": "2026-01-01T00:00:00Z"}, ActionDeniedError),
        "not a host check": ({"pod": None, "check.host_of": ""}, None),
        "observed as terminating": ({"pod": None, "check.deleting": True}, None),
    }
)
def test_a_restart_requires_the_observed_host_check(changes, expected):
    check = NodeRequestView("check", "observed", 1, NOW, "n1", "Running", False, "", "pod-1")
    case = changed({"check": check, "pod": {"uid": "observed"}}, changes)
    api = Api(PODS, "check", case.get("pod"))
    api.world.fail_next += case.get("errors", [])
    with pytest.raises(expected) if expected else nullcontext():
        api.execute(RESTART, {"placement.node_requests": {1: case["check"]}})
    assert ("delete Pod demo-1-0" in api.world.writes) == (expected is None)


@pytest.mark.parametrize(
    ("action", "resource", "name"), [(CreateClaim, CLAIMS, "data-demo-1"), (CreateStatefulSet, STATEFUL_SETS, "demo-1")]
)
@pytest.mark.parametrize(
    ("metadata", "response", "error"),
    [
        ({"labels": {LABEL_CLUSTER: "demo"}, "ownerReferences": [{"uid": UID}]}, CONFLICT, None),
        ({"labels": {LABEL_CLUSTER: "other"}, "ownerReferences": [{"uid": "other"}]}, CONFLICT, NameTakenError),
        ({}, CONFLICT, NameTakenError),
        (None, CONFLICT, None),
        (None, FAILURE, KubeError),
    ],
)
def test_an_object_of_another_owner_does_not_count_as_created(action, resource, name, metadata, response, error):
    api = Api(resource, name, metadata)
    api.world.fail_next.append(response)
    with pytest.raises(error) if error else nullcontext():
        api.execute(action(1, "demo-1"), {})
