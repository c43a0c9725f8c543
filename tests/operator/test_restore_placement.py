"""Restores from a backup whose claim is bound to one host, while the members' disks are node-local too."""

from __future__ import annotations

import pytest
from operator_hosts import HOSTNAME
from operator_world import World, sample
from raftkv_operator.observe.seams import BACKUPS, CLAIMS, PERSISTENT_VOLUMES, PODS

ON_CLAIM = {"from": {"volume": {"claimName": "backups", "path": "demo.db"}}}


class LocalBackupWorld(World):
    """Its scheduler considers every claim of a pod, as the real one does."""

    def __init__(self, spec, backup_host="n2"):
        super().__init__(spec)
        self.local_disks = True
        here = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [backup_host]}]}
        affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}}
        self.store(PERSISTENT_VOLUMES, {"metadata": {"name": "pv-backups"}, "spec": affinity})
        self.store(CLAIMS, {"metadata": {"name": "backups"}, "spec": {"volumeName": "pv-backups"}})
        self.backups.places.add("/backups/demo.db")

    def _unfit(self, pod, node):
        for volume in pod["spec"]["volumes"][1:]:
            if "persistentVolumeClaim" in volume:
                claim = self.get(CLAIMS, volume["persistentVolumeClaim"]["claimName"])
                if claim is None:
                    return "persistentvolumeclaim not found"
                if self.local_host(claim) != node["metadata"]["name"]:
                    return "node(s) had volume node affinity conflict"
        return super()._unfit(pod, node)

    def run(self, passes=25):
        loop = self.operator()
        for _ in range(passes):
            self.step(loop)

    def check_restored(self):
        self.settle()
        self.check_settled()
        assert list(self.backups.made_of.values()) == ["/backups/demo.db"]
        assert not any(one["name"] == "backups" for pod in self.of(PODS) for one in pod["spec"]["volumes"])


def restoring(restore):
    return {**sample(3), "bootstrap": {"restore": restore}}


def test_a_new_cluster_restores_on_the_host_of_the_backup():
    world = LocalBackupWorld(restoring(ON_CLAIM))
    world.check_restored()
    assert world.status["identity"]["origin"] == "backups:demo.db"


def test_back_to_restores_on_the_host_of_the_backup():
    world = LocalBackupWorld(sample(3))
    world.settle()
    world.apply({**sample(3), "recovery": {"clusterID": world.status["clusterID"], "backTo": ON_CLAIM}})
    world.check_restored()


def test_no_disk_is_provisioned_until_the_location_of_a_named_backup_is_known():
    world = LocalBackupWorld(restoring({"backup": "nightly"}))
    world.run()
    assert not world.of(PODS)
    status = {"phase": "Completed", "place": "backups:demo.db"}
    to = {"volume": {"claimName": "backups"}}
    world.store(BACKUPS, {"metadata": {"name": "nightly"}, "spec": {"to": to}, "status": status})
    world.check_restored()


def test_a_mistyped_claim_can_be_corrected():
    world = LocalBackupWorld(restoring({"from": {"volume": {"claimName": "bakcups", "path": "demo.db"}}}))
    world.run()
    assert "persistentvolumeclaim not found" in world.status["message"]
    world.apply(restoring(ON_CLAIM))
    world.check_restored()


@pytest.mark.parametrize("passes", range(8, 14))
def test_a_restore_that_is_withdrawn_early_leaves_no_false_origin(passes):
    world = LocalBackupWorld(restoring(ON_CLAIM))
    world.run(passes)
    world.apply(sample(3))
    world.settle()
    world.check_settled()
    assert world.status["identity"].get("origin") == ("backups:demo.db" if world.backups.made_of else None)


def test_a_disk_that_is_already_on_another_host_is_reported_with_a_remedy():
    world = LocalBackupWorld(restoring({"from": {"s3": {"bucket": "backups", "path": "missing.db"}}}), "n9")
    world.run(40)
    world.apply(restoring(ON_CLAIM))
    world.run()
    assert "No host can mount both the disk of demo-1 and the backup's volume" in world.status["message"]


@pytest.mark.parametrize(
    ("metadata", "status", "text"),
    [
        ({}, {"phase": "Failed", "message": "the file is lost"}, "has failed (the file is lost)"),
        ({"deletionTimestamp": "2026-01-01T00:00:00Z"}, {"phase": "Completed"}, "is being deleted"),
    ],
)
def test_an_unusable_named_backup_stalls_the_restore(metadata, status, text):
    world = LocalBackupWorld(restoring({"backup": "nightly"}))
    world.store(BACKUPS, {"metadata": {"name": "nightly", **metadata}, "status": status})
    world.run(10)
    stalled = world.condition("Stalled")
    assert stalled["reason"] == "PreparationFailed" and text in stalled["message"]
