"""Members' claims: their access mode, and their protection from pruning."""

import pytest
from raftkv_operator.decide.storage.claims import correct_access_mode, record_missing_paths
from raftkv_operator.observe.interfaces import CLAIMS, PERSISTENT_VOLUMES, PODS, KubeError

from tests.support.operator.fakes import FakeKube
from tests.support.operator.states import STOPPED, UNBOUND, UNUSED_CLAIM, cases, outline, view_of
from tests.support.operator.webhooks import enforcing
from tests.support.operator.world import World, sample, settled

ONCE, ONCE_POD = "ReadWriteOnce", "ReadWriteOncePod"
SYNC, COMPARE = "argocd.argoproj.io/sync-options", "argocd.argoproj.io/compare-options"


class StaticVolumes(World):
    """A Kubernetes cluster without a provisioner. Claims get the default class and bind to existing volumes."""

    def add_volumes(self, mode, storage_class="local", size="100Gi"):
        for _ in range(3):
            spec = {"accessModes": [mode], "storageClassName": storage_class, "capacity": {"storage": size}}
            self.store(PERSISTENT_VOLUMES, {"metadata": {"name": f"pv-{self.next()}"}, "spec": spec})

    def store(self, resource, body):
        stored = super().store(resource, body)
        if resource is CLAIMS:
            stored["spec"].setdefault("storageClassName", "local")
        return stored

    def _volume_for(self, claim):
        wanted = claim["spec"]["accessModes"], claim["spec"]["storageClassName"], {"storage": "100Gi"}
        for volume in self.of(PERSISTENT_VOLUMES):
            spec = volume["spec"]
            if "claimRef" not in spec and (spec["accessModes"], spec["storageClassName"], spec["capacity"]) == wanted:
                return volume
        return None

    def _unschedulable_reason(self, pod, node):
        claim = self.claim_of(pod)
        if claim is None or ("volumeName" not in claim["spec"] and self._volume_for(claim) is None):
            return "node(s) didn't find available persistent volumes to bind"
        return super()._unschedulable_reason(pod, node)

    def _provide_volume(self, pod, host):
        claim = self.claim_of(pod)
        if "volumeName" not in claim["spec"]:
            volume = self._volume_for(claim)
            volume["spec"]["claimRef"] = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
            claim["spec"]["volumeName"] = volume["metadata"]["name"]
            claim["status"] = {"phase": "Bound", "capacity": dict(claim["spec"]["resources"]["requests"])}
            self.touch(claim)


class Namespaced(FakeKube):
    async def select(self, resource, namespace, selector):
        if resource is PERSISTENT_VOLUMES:
            raise KubeError(403, "Forbidden", "cannot list persistentvolumes")
        return await super().select(resource, namespace, selector)


def modes(world):
    return [mode for claim in world.of(CLAIMS) for mode in claim["spec"]["accessModes"]]


def uids(world, resource):
    return {one["metadata"]["uid"] for one in world.of(resource)}


def with_mode(mode, replicas=3):
    spec = sample(replicas)
    spec["storage"]["accessMode"] = mode
    return spec


def run(world, passes=30):
    loop = world.operator()
    for _ in range(passes):
        world.step(loop)
    return loop


@pytest.mark.slow
@pytest.mark.parametrize(("offered", "other"), [(ONCE, ONCE_POD), (ONCE_POD, ONCE)])
def test_pvcs_get_the_access_mode_of_matching_static_volumes_if_the_spec_sets_none(offered, other):
    world = StaticVolumes(sample())
    world.add_volumes(other, storage_class="unrelated")
    world.add_volumes(other, size="1Mi")
    world.add_volumes(offered)
    world.settle()
    world.check_settled()
    assert modes(world) == [offered] * 3


@pytest.mark.slow
def test_volumes_may_be_created_after_the_cluster():
    world = StaticVolumes(sample())
    loop = run(world)
    assert not any(write.startswith("delete") for write in world.writes)
    world.add_volumes(ONCE_POD)
    world.settle(loop)
    world.check_settled()


@pytest.mark.slow
def test_setting_the_access_mode_lets_pending_pvcs_bind_if_the_operator_cannot_list_volumes():
    world = StaticVolumes(sample())
    world.kube = Namespaced(world)
    world.add_volumes(ONCE_POD)
    loop = run(world)
    assert modes(world) == [ONCE] * 3
    world.apply(with_mode(ONCE_POD))
    world.settle(loop)
    world.check_settled()


@pytest.mark.slow
def test_a_pending_pvc_that_binds_just_before_the_delete_request_is_not_deleted():
    class BindsFirst(FakeKube):
        async def delete(self, resource, *arguments):
            if resource is CLAIMS:
                self.world.add_volumes(ONCE)
                self.world.tick()
            await super().delete(resource, *arguments)

    world = StaticVolumes(sample())
    run(world)
    before = uids(world, CLAIMS)
    world.kube = BindsFirst(world)
    world.apply(with_mode(ONCE_POD))
    world.settle()
    assert uids(world, CLAIMS) == before


@pytest.mark.slow
def test_an_existing_cluster_keeps_its_access_mode_when_it_scales_out():
    world = World(with_mode(ONCE_POD))
    world.settle()
    world.apply(sample(5))
    world.settle()
    assert modes(world) == [ONCE_POD] * 5


def test_a_changed_access_mode_applies_to_new_claims_only():
    world = settled(3)
    claims, pods = uids(world, CLAIMS), uids(world, PODS)
    world.apply(with_mode(ONCE_POD, replicas=4))
    world.settle()
    assert modes(world) == [ONCE, ONCE, ONCE, ONCE_POD]
    assert claims < uids(world, CLAIMS) and pods < uids(world, PODS)


def protection(world):
    return [(one["metadata"]["annotations"][SYNC], one["metadata"]["annotations"][COMPARE]) for one in world.of(CLAIMS)]


def test_a_new_claim_is_protected_from_argocd_pruning():
    world = World(sample())
    loop = world.operator()
    while not world.of(CLAIMS):
        assert not world.step(loop).error
    assert protection(world) == [("Prune=false,Delete=false", "IgnoreExtraneous")]


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [3, 0])
def test_existing_and_retained_pvcs_get_argocd_prune_protection_and_keep_custom_sync_options(replicas):
    world = World(sample(4, whenScaled="Retain"))
    world.settle()
    for count in (3, replicas):
        world.scale(count)
        world.settle()
    pods = uids(world, PODS)
    for claim in world.of(CLAIMS):
        del claim["metadata"]["annotations"][COMPARE]
        claim["metadata"]["annotations"][SYNC] = "Delete=confirm"
    world.settle()
    assert protection(world) == [("Delete=confirm,Prune=false", "IgnoreExtraneous")] * 4
    assert uids(world, PODS) == pods


@pytest.mark.parametrize("change", [{"storageClassName": "gold"}, {"resources": {"requests": {"storage": "50Gi"}}}])
def test_a_claim_that_a_webhook_has_changed_is_not_replaced(change: dict) -> None:
    spec = sample(1)
    spec["storage"]["storageClassName"] = "standard"
    world = World(spec)
    world.webhooks[CLAIMS] = enforcing(spec=change)
    world.settle(passes=60)
    assert [member["number"] for member in world.status["members"]] == [1]


@cases(
    {
        "wrong mode": ({}, "DeleteUnboundClaim 1"),
        "right mode": ({"spec.access_mode": "ReadWriteOncePod"}, ""),
        "unknown mode": ({"spec.access_mode": ""}, ""),
        "no claim": ({"claims": {}}, ""),
        "already deleted": ({"claims.1.deleting": True}, ""),
        "has a volume": ({"claims.1.volume": "pv"}, ""),
        "bound member": ({"cluster_identity.members.1.member_id": 11}, ""),
        "other custom resource": ({"claims.1.issued_for": "other"}, ""),
    }
)
def test_only_a_claim_that_cannot_hold_data_is_recreated_with_another_mode(changes, expected):
    modes = {"spec.access_mode": "ReadWriteOnce", "claims.1.access_mode": "ReadWriteOncePod"}
    assert outline(correct_access_mode(view_of(UNBOUND | UNUSED_CLAIM | modes | changes, members=1))) == expected


MISSING_DIRECTORY = {
    "nodes": {},
    "claims.1.volume": "pv",
    "health.warning_events.1": 'failed for volume "pv": path "/a" does not exist',
}


@cases(
    {
        "missing": (MISSING_DIRECTORY, [True]),
        "unbound": (MISSING_DIRECTORY | UNBOUND, []),
        "no claim": ({"claims": {}}, []),
        "recorded, stopped": (STOPPED | {"claims.1.path_missing": True}, []),
        "recorded, running": ({"claims.1.path_missing": True}, [False]),
    }
)
def test_a_missing_directory_stays_recorded_until_the_member_runs(changes, expected):
    assert [action.missing for action in record_missing_paths(view_of(changes))] == expected
