"""Realistic values for benchmarks: pods of about 12 KB, encoded as kube-apiserver stores them.

A pod belongs to one of 64 workloads, which determines its containers, variables and volumes. Its UID, node, addresses,
container IDs and times are its own. As in a real cluster, more than a third of it is `managedFields`.

The field numbers are those of Kubernetes' `generated.proto` files. A test has a real API server decode the result.
"""

from __future__ import annotations

import json
import random
import uuid
from functools import partial
from typing import Any

from raftkv_node.bench.templates import Message, Placeholders
from raftkv_node.bench.workloads import PUT, LoadPlan, Operation
from raftkv_node.pb import rpc_pb2

VARIANTS = 1024
"""The number of different pods that a load draws from. In addition, every key's pod has its own name."""
_WORKLOADS = 64
_MAGIC = b"k8s\x00"
_WORDS = (
    *(
        "account",
        "api",
        "audit",
        "auth",
        "batch",
        "billing",
        "broker",
        "cache",
        "cart",
        "catalog",
        "checkout",
        "client",
    ),
    *("config", "database", "export", "feature", "gateway", "index", "ingest", "ledger", "limit", "log", "mail"),
    *("metrics", "notify", "order", "payment", "policy", "pool", "profile", "proxy", "queue", "region", "report"),
    *("retry", "route", "search", "session", "shard", "storage", "stream", "timeout", "token", "trace", "worker"),
)
_CONDITIONS = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")

_Field = tuple[int, int | str | bytes]


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def _message(*fields: _Field) -> bytes:
    """Encodes pairs of field number and value as a protobuf message."""
    parts = []
    for number, value in fields:
        if isinstance(value, int):
            parts += [_varint(number << 3), _varint(value)]
        else:
            data = value.encode() if isinstance(value, str) else value
            parts += [_varint(number << 3 | 2), _varint(len(data)), data]
    return b"".join(parts)


def _map(number: int, entries: dict[str, Any]) -> list[_Field]:
    return [(number, _message((1, key), (2, value))) for key, value in sorted(entries.items())]


def _owned(*names: str) -> dict[str, Any]:
    """Returns the entry of `managedFields` for an object with these fields."""
    return {".": {}, **{f"f:{name}": {} for name in sorted(names)}}


def _by_name(names: list[str], *fields: str, key: str = "name") -> dict[str, Any]:
    """Returns the entry of `managedFields` for a list of such objects."""
    return {".": {}, **{f'k:{{"{key}":"{name}"}}': _owned(key, *fields) for name in sorted(names)}}


class Pod:
    """The pod with a given number. The same number always gives the same pod."""

    def __init__(self, number: int) -> None:
        self._shared, self._own = random.Random(f"workload {number % _WORKLOADS}"), random.Random(f"pod {number}")
        self._app, self.namespace = self._words(2), self._words(1)
        self._template_hash = self._shared.randbytes(5).hex()
        self.name_prefix = f"{self._app}-{self._template_hash}-"
        self._created = _message((1, 1_760_000_000 + self._own.randrange(10_000_000)), (2, 0))
        self._volumes = [f"{self._words(2)}-{n}" for n in range(self._shared.randint(3, 6))]
        self._images = {name: f"registry.example/{self._words(2, '/')}" for name in (self._app, "proxy", "log-agent")}
        self._owned_containers: dict[str, Any] = {}
        self._spec_and_status = _message((2, self._spec()), (3, self._status()))
        self._metadata_after_name = self._metadata()

    def encode(self, name_suffix: bytes) -> bytes:
        """Returns the stored form of the pod, whose name ends with the suffix."""
        metadata = _message((1, self.name_prefix.encode() + name_suffix)) + self._metadata_after_name
        pod = _message((1, metadata)) + self._spec_and_status
        return _MAGIC + _message((1, _message((1, "v1"), (2, "Pod"))), (2, pod), (3, ""), (4, ""))

    def _words(self, count: int, separator: str = "-") -> str:
        return separator.join(self._shared.sample(_WORDS, count))

    def _setting(self) -> str:
        url = f"https://{self._words(2)}.{self._words(1)}.svc.cluster.local:{self._shared.randrange(1024, 9999)}"
        number, token = str(self._shared.randrange(10_000)), self._shared.randbytes(16).hex()
        return self._shared.choice([url, url, number, token, "true", self._words(4, ",")])

    def _container(self, name: str, variable_count: int) -> bytes:
        variables = {self._words(3, "_").upper(): self._setting() for _ in range(variable_count)}
        mounts = {f"/etc/{volume}": volume for volume in self._volumes}
        memory = _message((1, f"{64 << self._shared.randrange(6)}Mi"))
        requests = {"cpu": _message((1, f"{self._shared.randrange(1, 10)}00m")), "memory": memory}
        self._owned_containers[f'k:{{"name":"{name}"}}'] = {
            **_owned("args", "image", "imagePullPolicy", "name", "resources", "terminationMessagePath"),
            "f:env": _by_name(list(variables), "value"),
            "f:volumeMounts": _by_name(list(mounts), "name", "readOnly", key="mountPath"),
        }
        return _message(
            (1, name),
            (2, f"{self._images[name]}:v1.{self._shared.randrange(40)}.{self._shared.randrange(10)}"),
            *((4, f"--{self._words(2)}={self._setting()}") for _ in range(4)),
            (6, _message((1, "http"), (3, self._shared.randrange(1024, 9999)), (4, "TCP"))),
            *((7, _message((1, key), (2, value))) for key, value in variables.items()),
            (8, _message(*_map(1, {"memory": memory}), *_map(2, requests))),
            *((9, _message((1, volume), (2, True), (3, path))) for path, volume in mounts.items()),
            (13, "/dev/termination-log"),
            (14, "IfNotPresent"),
        )

    def _spec(self) -> bytes:
        variable_counts = (self._shared.randint(16, 30), 12, 6)
        secrets = {name: _message((6, _message((1, f"{self._app}-{name}"), (3, 0o644)))) for name in self._volumes}
        taints = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
        return _message(
            *((1, _message((1, name), (2, source))) for name, source in secrets.items()),
            *((2, self._container(name, count)) for name, count in zip(self._images, variable_counts, strict=True)),
            *((3, "Always"), (4, 30), (6, "ClusterFirst"), (8, self._app)),
            (10, f"node-{self._own.randrange(5000)}.eu-central-1.example"),
            (19, "default-scheduler"),
            *((22, _message((1, taint), (2, "Exists"), (4, "NoExecute"), (5, 300))) for taint in taints),
        )

    def _status(self) -> bytes:
        def container(name: str, image: str) -> bytes:
            return _message(
                *((1, name), (2, _message((2, _message((1, self._created))))), (4, True), (5, self._own.randrange(3))),
                *((6, image), (7, f"{image}@sha256:{self._shared.randbytes(32).hex()}")),
                (8, f"containerd://{self._own.randbytes(32).hex()}"),
            )

        host_ip, pod_ip = (".".join(map(str, (10, *self._own.randbytes(3)))) for _ in range(2))
        return _message(
            (1, "Running"),
            *((2, _message((1, condition), (2, "True"), (4, self._created))) for condition in _CONDITIONS),
            *((5, host_ip), (6, pod_ip), (7, self._created)),
            *((8, container(name, image)) for name, image in self._images.items()),
            (9, "Burstable"),
        )

    def _manager(self, name: str, fields: dict[str, Any], subresource: str = "") -> _Field:
        owned = _message((1, json.dumps(fields, separators=(",", ":"))))
        head = ((1, name), (2, "Update"), (3, "v1"), (4, self._created))
        return 17, _message(*head, (6, "FieldsV1"), (7, owned), (8, subresource))

    def _metadata(self) -> bytes:
        labels = {f"app.kubernetes.io/{name}": self._words(2) for name in ("name", "instance", "component", "part-of")}
        labels["pod-template-hash"] = self._template_hash
        annotations = {f"checksum/{name}": self._shared.randbytes(32).hex() for name in self._volumes[:2]}
        annotations["cni.example/sandbox-id"] = self._own.randbytes(32).hex()
        uid, owner_uid = (str(uuid.UUID(bytes=one.randbytes(16), version=4)) for one in (self._own, self._shared))
        owner = ((1, "ReplicaSet"), (3, self.name_prefix[:-1]), (4, owner_uid), (5, "apps/v1"), (6, True), (7, True))
        of_controller = {
            "f:metadata": {"f:annotations": _owned(*annotations), "f:labels": _owned(*labels)},
            "f:spec": {"f:containers": self._owned_containers, "f:volumes": _by_name(self._volumes, "secret")},
        }
        conditions = _by_name(list(_CONDITIONS), "lastProbeTime", "lastTransitionTime", "status", key="type")
        of_kubelet = {"f:status": {**_owned("containerStatuses", "hostIP", "phase"), "f:conditions": conditions}}
        return _message(
            *((2, self.name_prefix), (3, self.namespace), (5, uid), (8, self._created)),
            *_map(11, labels),
            *_map(12, annotations),
            (13, _message(*owner)),
            self._manager("kube-controller-manager", of_controller),
            self._manager("kubelet", of_kubelet, "status"),
        )


def _put(pod: Pod, fill: Placeholders) -> Message:
    key = fill.key()
    return rpc_pb2.PutRequest(key=key, value=pod.encode(key[-fill.shape.digits :]))


def put_pods(variants: int = VARIANTS) -> LoadPlan:
    """Returns a workload that puts pods, each named after its key."""
    puts = (partial(_put, Pod(number)) for number in range(variants))
    return LoadPlan([Operation("put", PUT, put, creates=True, writes=True) for put in puts])


def mean_bytes(variants: int = VARIANTS) -> float:
    """Returns the mean size of the values that `put_pods` writes."""
    return sum(len(Pod(number).encode(bytes(16))) for number in range(variants)) / variants
