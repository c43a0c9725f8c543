"""Users declared in the custom resource, and an application that is configured only by its Secret."""

from __future__ import annotations

import base64
from collections.abc import Callable

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.e2e.kube import Kubectl
from tests.e2e.secure_clients import client_of
from tests.e2e.trials import Trial

pytestmark = pytest.mark.slow

AUTH = {
    "roles": [{"name": "shop", "permissions": [{"prefix": "shop/"}]}],
    "users": [{"name": "shop", "roles": ["shop"]}],
}


def test_an_application_connects_with_its_secret(kubectl: Kubectl, new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("users", auth=AUTH)
    trial.found()
    with trial.under_more_writes(connect=client_of(kubectl, "users")):
        password = _connect_with_nothing_but_the_secret(kubectl)
        # The operator itself goes on: it hands over the lead and restarts members of a cluster that asks for logins.
        trial.patch({"options": {"maxTxnOperations": 200}})
        trial.wait("restarts", trial.as_wished)
    assert password not in str(kubectl.get("rkv", "users"))


def _connect_with_nothing_but_the_secret(kubectl: Kubectl) -> str:
    """The password that it has."""
    data = {k: base64.b64decode(v).decode() for k, v in kubectl.get("secret", "users-user-shop")["data"].items()}
    assert data["host"] == f"users.{kubectl.namespace}.svc"
    service = kubectl.get("service", "users")["spec"]["clusterIP"]  # what that name stands for
    with grpc.insecure_channel(f"{service}:{data['port']}") as channel:
        login = rpc_pb2.AuthenticateRequest(name=data["username"], password=data["password"])
        token = [("token", rpc_pb2_grpc.AuthStub(channel).Authenticate(login).token)]
        store = rpc_pb2_grpc.KVStub(channel)
        store.Put(rpc_pb2.PutRequest(key=b"shop/1", value=b"x"), metadata=token)
        for key, metadata in ((b"stock/1", token), (b"shop/2", None)):
            with pytest.raises(grpc.RpcError):
                store.Put(rpc_pb2.PutRequest(key=key, value=b"x"), metadata=metadata)
    return data["password"]
