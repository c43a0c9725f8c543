"""A cluster with default access, one key, and a backup, for checking what a refusal and its advice leave behind."""

from __future__ import annotations

from typing import Any

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_operator.api.options import RELEASE

from tests.deployment.e2e.kube import CLIENT_PORT, NAME, START_SECONDS, Kubectl, member_pods, settled, wait_until
from tests.deployment.e2e.secure_clients import client_of

_KEY, _VALUE = b"orders/1", b"paid"
_CLAIM = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}


class Shop:
    """The cluster `demo` with one member, its schedule `demo`, and an application that keeps its first login."""

    def __init__(self, kubectl: Kubectl, version: str = RELEASE, **spec: Any) -> None:
        self.kubectl = kubectl
        self.spec = {"replicas": 1, "version": version, **spec}
        to = {"volume": {"claimName": "backups", "path": kubectl.namespace}}
        self.schedule = {"schedule": "0 2 1 1 *", "immediate": True, "to": to}
        kubectl.apply(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": _CLAIM}
        )

    def manifests(self) -> list[dict[str, Any]]:
        """Returns the cluster and its schedule, as in the production sample."""
        specs = {"RaftKVCluster": self.spec, "RaftKVBackupSchedule": {"cluster": NAME, **self.schedule}}
        common = {"apiVersion": "raftkv.dev/v1alpha1", "metadata": {"name": NAME, "namespace": self.kubectl.namespace}}
        return [{**common, "kind": kind, "spec": spec} for kind, spec in specs.items()]

    def open(self) -> None:
        """Waits for the cluster and its first backup, and writes the key."""
        self.wait_until_ready()
        self._connect = client_of(self.kubectl, NAME)
        self._call("Put", rpc_pb2.PutRequest(key=_KEY, value=_VALUE))
        wait_until("a backup", lambda: self.kubectl.get("rkvbs", NAME)["status"]["backups"] == 1, START_SECONDS)
        self._backups = self._files()
        assert self._backups

    def wait_until_ready(self) -> None:
        wait_until("one ready member", lambda: settled(self.kubectl, 1), START_SECONDS)

    def uids(self, kinds: str = "rkv,rkvbs,statefulset,pvc") -> set[str]:
        """Returns the UIDs of the objects of these kinds that are not being deleted."""
        found = (one["metadata"] for one in self.kubectl.get(kinds)["items"])
        return {one["uid"] for one in found if "deletionTimestamp" not in one}

    def check_intact(self) -> None:
        """Checks that the first login still reads the key, and that the backup's files exist."""
        self.wait_until_ready()
        assert [one.value for one in self._call("Range", rpc_pb2.RangeRequest(key=_KEY)).kvs] == [_VALUE]
        assert self._backups <= self._files()

    def _files(self) -> set[str]:
        volumes = self.kubectl.folder / "state" / "volumes"
        return {str(path) for path in volumes.glob(f"*/{self.kubectl.namespace}/{NAME}/*")}

    def _call(self, method: str, request: Any) -> Any:
        with self._connect(f"{member_pods(self.kubectl)[f'{NAME}-1-0']}:{CLIENT_PORT}") as channel:
            return getattr(rpc_pb2_grpc.KVStub(channel), method)(request, timeout=30, wait_for_ready=True)
