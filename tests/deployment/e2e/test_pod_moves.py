"""A member is tied to its log buffer's host, and can move only after a clean shutdown.

Otherwise it refuses to start and reports where its log buffer is. The tests run one member as a plain pod. Its disk is
on a claim that follows the pod, and its log buffer is on a hostPath that does not.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from raftkv_node import __version__
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.host_control import FOREIGN, pod_processes
from tests.deployment.e2e.kube import Kubectl, wait_until

_POD = "mover"
_RING = "/mnt/pmem0/raftkv"
_EXIT_ABSENT = 65
_SECONDS = 90.0

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(FOREIGN, reason="kills a member's process, which is not on this machine"),
]


def _claim() -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": _POD},
        "spec": {"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "1Gi"}}},
    }


def _pod(node: str) -> dict[str, Any]:
    arguments = [
        "node",
        "--name=mover",
        "--data-dir=/data/member",
        "--adr-path=/ring",
        "--adr-size=8Mi",
        "--minimum-durability=process",
        "--host-name=$(NODE_NAME)",
        "--listen-client-urls=http://$(POD_IP):2379",
        "--advertise-client-urls=http://mover:2379",
        "--listen-peer-urls=http://$(POD_IP):2380",
        "--initial-advertise-peer-urls=http://mover:2380",
        "--initial-cluster=mover=http://mover:2380",
    ]

    def field(name: str, path: str) -> dict[str, Any]:
        return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}

    container = {
        "name": "node",
        "image": f"raftkv:{__version__}",
        "args": arguments,
        "env": [field("POD_IP", "status.podIP"), field("NODE_NAME", "spec.nodeName")],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "ring", "mountPath": "/ring"}],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    volumes = [
        {"name": "data", "persistentVolumeClaim": {"claimName": _POD}},
        {"name": "ring", "hostPath": {"path": _RING, "type": "Directory"}},
    ]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": _POD},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "securityContext": {"fsGroup": 65532},
            "containers": [container],
            "volumes": volumes,
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 30,
        },
    }


class _Mover:
    """A member's pod that can be started on any node."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        nodes = kubectl.get("nodes")["items"]
        self.nodes = sorted(n["metadata"]["labels"]["kubernetes.io/hostname"] for n in nodes)

    def start_on(self, node: str) -> None:
        self._kubectl.apply(_pod(node))

    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = self._kubectl.get("pod", _POD)["status"]
        return status

    def stub(self) -> tuple[grpc.Channel, rpc_pb2_grpc.KVStub]:
        channel = grpc.insecure_channel(f"{self.status()['podIP']}:2379")
        return channel, rpc_pb2_grpc.KVStub(channel)

    def _serves(self) -> bool:
        channel, kv = self.stub()
        with channel:
            try:
                kv.Range(rpc_pb2.RangeRequest(key=b"x"), timeout=2)
            except grpc.RpcError:
                return False
        return True

    def wait_serving(self) -> None:
        wait_until("the member to serve", self._serves, _SECONDS)

    def put(self, key: str, value: str) -> None:
        channel, kv = self.stub()
        with channel:
            kv.Put(rpc_pb2.PutRequest(key=key.encode(), value=value.encode()), timeout=5)

    def get(self, key: str) -> str | None:
        channel, kv = self.stub()
        with channel:
            kvs = kv.Range(rpc_pb2.RangeRequest(key=key.encode()), timeout=5).kvs
        return kvs[0].value.decode() if kvs else None

    def delete(self, *options: str) -> None:
        self._kubectl.run("delete", "pod", _POD, "--ignore-not-found", *options)
        wait_until("the pod to be gone", lambda: not self._kubectl.run("get", "pods", "-o", "name").count(_POD), 60)

    def kill(self) -> None:
        """Sends SIGKILL without restarting the pod. The log buffer may hold entries that the disk lacks."""
        pids = pod_processes(self._kubectl, _POD, r"raftkv node .*--name=mover")
        assert pids, "no process of the member found"
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_until("the end of the container", lambda: self.refusal() is not None, 60)
        self.delete()

    def refusal(self) -> dict[str, Any] | None:
        """Returns the container's termination state, if it has exited."""
        container = self.status()["containerStatuses"][0]
        for state in (container.get("state", {}), container.get("lastState", {})):
            if "terminated" in state:
                ended: dict[str, Any] = state["terminated"]
                return ended
        return None


@pytest.fixture
def mover(kubectl: Kubectl) -> Iterator[_Mover]:
    """A member on the first node, with one key."""
    it = _Mover(kubectl)
    kubectl.apply(_claim())
    it.start_on(it.nodes[0])
    it.wait_serving()
    it.put("first", "1")
    yield it
    it.delete("--force", "--grace-period=0")
    kubectl.run("delete", "pvc", _POD)


def test_a_member_starts_on_another_node_only_after_a_clean_shutdown(mover: _Mover) -> None:
    home, second, third = mover.nodes[:3]
    mover.delete()  # SIGTERM: drained, marked clean
    mover.start_on(second)
    mover.wait_serving()
    assert mover.get("first") == "1", f"what was written on {home} must be there on {second}"
    mover.put("second", "2")

    mover.kill()
    mover.start_on(third)
    wait_until("the refusal", lambda: mover.refusal() is not None, _SECONDS)
    refusal = mover.refusal()
    assert refusal is not None
    assert refusal["exitCode"] == _EXIT_ABSENT, json.dumps(refusal)
    assert second in refusal["message"], f"the message must name the host of the ring: {refusal['message']}"

    mover.delete()
    mover.start_on(second)  # back on the log buffer's host, so nothing is lost
    mover.wait_serving()
    assert (mover.get("first"), mover.get("second")) == ("1", "2")
