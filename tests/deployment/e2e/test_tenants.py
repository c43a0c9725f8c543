"""`spec.quotas` and `spec.audit`, used as docs/tenants.md#quotas and docs/request-logs.md describe."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import Kubectl, service_address
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]

NAME, PREFIX, VALUE = "tenants", "/tenants/shop/", b"a confidential value"
AUTH = {
    "roles": [{"name": "shop", "permissions": [{"prefix": "/tenants/"}]}],
    "users": [{"name": "shop", "roles": ["shop"]}],
}


def test_a_declared_quota_rejects_a_write_and_the_audit_log_names_its_user(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster(NAME, replicas=1, auth=AUTH)
    trial.create()
    before = trial.pods()
    trial.patch({"audit": {"writePrefixes": [PREFIX], "readPrefixes": [PREFIX]}})
    trial.wait("a restart", lambda: trial.pods() != before and trial.matches_spec())

    def declare(*quotas: dict[str, Any]) -> None:
        pods = trial.pods()
        trial.patch({"quotas": list(quotas)})
        kubectl.run("wait", f"rkv/{NAME}", "--for=condition=QuotasApplied", "--timeout=240s")
        assert trial.pods() == pods

    with client_of(kubectl, NAME, "shop")(service_address(kubectl, NAME)) as channel:
        kv = rpc_pb2_grpc.KVStub(channel)

        def put(key: str) -> None:
            kv.Put(rpc_pb2.PutRequest(key=key.encode(), value=VALUE), timeout=60)

        declare({"prefix": PREFIX, "maxKeys": 1, "maxBytes": "100Mi"})
        put(f"{PREFIX}1")
        with pytest.raises(grpc.RpcError, match=r"/tenants/shop/.* is limited to 1 key"):
            put(f"{PREFIX}2")
        put("/tenants/billing/1")
        declare({"prefix": PREFIX, "maxKeys": 2})
        put(f"{PREFIX}2")
        declare()
        put(f"{PREFIX}3")
        assert kv.Range(rpc_pb2.RangeRequest(key=f"{PREFIX}3".encode()), timeout=60).kvs

    trial.wait("the record of the read", lambda: '"method":"Range"' in kubectl.run("logs", trial.leader()))
    plugin = [str(Path(sys.executable).with_name("kubectl-raftkv")), "logs", NAME, "--tail=10000"]
    where = ["--kubeconfig", str(kubectl.kubeconfig), "-n", kubectl.namespace]
    log = subprocess.run([*plugin, *where], capture_output=True, text=True, timeout=120, check=True).stdout
    records = [json.loads(line) for line in log.splitlines() if '"event":"audit"' in line]
    assert [
        (record["method"], record["user"], record["code"], record["operations"][0]["key"])
        for record in records
        if "operations" in record
    ] == [
        ("Put", "shop", "OK", f"{PREFIX}1"),
        ("Put", "shop", "ResourceExhausted", f"{PREFIX}2"),
        ("Put", "shop", "OK", f"{PREFIX}2"),
        ("Put", "shop", "OK", f"{PREFIX}3"),
        ("Range", "shop", "OK", f"{PREFIX}3"),
    ]
    changes = [record["method"] for record in records if "Quota" in record["method"] and record["admin_token"]]
    assert list(dict.fromkeys(changes)) == ["SetQuota", "DeleteQuota"]
    assert VALUE.decode() not in log
