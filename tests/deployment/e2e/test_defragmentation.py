"""`spec.defragmentation`, used as docs/defragment.md describes."""

from __future__ import annotations

import os

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT, service_address
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import DISK

pytestmark = [pytest.mark.slow, pytest.mark.long]

NAME = "defragmented"
MIB = 1 << 20
DELETED_MIB = 48


def file_sizes(trial):
    sizes = []
    for pod in trial.pods():
        address = trial.kubectl.get("pod", pod)["status"]["podIP"]
        with client_of(trial.kubectl, NAME)(f"{address}:{CLIENT_PORT}") as channel:
            sizes.append(rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=60).dbSize)
    return sizes


def test_the_operator_shrinks_every_member_under_writes_without_a_restart(kubectl, new_cluster):
    trial = new_cluster(NAME, logBuffer=DISK)
    trial.create()
    with client_of(kubectl, NAME, "root")(service_address(kubectl, NAME)) as channel:
        kv = rpc_pb2_grpc.KVStub(channel)
        for number in range(DELETED_MIB):
            kv.Put(rpc_pb2.PutRequest(key=b"/large/%d" % number, value=os.urandom(MIB)), timeout=60)
        trial.wait("the values in every file", lambda: min(file_sizes(trial)) > DELETED_MIB * MIB)
        deleted = kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"/large/", range_end=b"/large0"), timeout=60)
        kv.Compact(rpc_pb2.CompactionRequest(revision=deleted.header.revision, physical=True), timeout=60)
    assert min(file_sizes(trial)) > DELETED_MIB * MIB
    pods = trial.pods()

    def outcomes():
        return [member.get("defragmentation") or {} for member in trial.status()["members"]]

    with trial.under_more_writes():
        trial.patch({"defragmentation": {"minReclaimable": "16Mi"}})
        trial.wait("three defragmentations", lambda: [one.get("state") for one in outcomes()] == ["Succeeded"] * 3)
        trial.wait_for_writes()

    assert all(one["reclaimedBytes"] > DELETED_MIB * MIB / 2 for one in outcomes())
    assert max(file_sizes(trial)) < DELETED_MIB * MIB / 4
    assert trial.pods() == pods
    trial.wait("the Event", lambda: "Defragmented:" in trial.events())
    assert "DefragmentationFailed" not in trial.events()
