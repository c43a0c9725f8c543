"""A replica cluster that awaits authentication serves only callers with the admin token (M2)."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

import grpc
import pytest
from raftkv_node.pb import admin_pb2, rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.managed_members import TOKEN, Cluster, put, settings
from tests.support.server.processes import RAFTKV, START_SECONDS, channel

pytestmark = pytest.mark.slow

ADMIN = {"metadata": [("authorization", f"Bearer {TOKEN}")], "timeout": START_SECONDS}
AWAITING = settings(1, opened=True)
AWAITING.awaits_auth = True


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    (node,) = (cluster := Cluster(tmp_path, 1)).nodes
    node.start()
    try:
        node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=node.identity(), settings=settings(1)))
        wait_until("a leader", lambda: cluster.configuration() is not None)
        cluster.change("SetSettings", settings=AWAITING)
        wait_until("an open cluster", lambda: node.describe().phase == admin_pb2.PHASE_OPENED)
        yield cluster
    finally:
        node.kill()


def test_a_replica_cluster_serves_only_callers_with_the_admin_token_until_auth_is_enabled(
    cluster: Cluster,
) -> None:
    (node,) = cluster.nodes

    def step(phase: Any, **fields: Any) -> None:
        after = node.call("Follow", admin_pb2.FollowStep()).position or bytes(12)
        assert node.call("Follow", admin_pb2.FollowStep(source_cluster_id=7, phase=phase, after=after, **fields)).taken

    with channel(node.endpoint) as connection:
        auth: Any = rpc_pb2_grpc.AuthStub(connection)
        kv: Any = rpc_pb2_grpc.KVStub(connection)
        watch: Any = rpc_pb2_grpc.WatchStub(connection)

        def require_admin_token(call: Any, request: Any) -> None:
            for metadata in ([], [("authorization", "Bearer wrong")]):
                with pytest.raises(grpc.RpcError, match="until authentication is enabled"):
                    call(request, metadata=metadata, timeout=START_SECONDS)
            call(request, **ADMIN)

        step(admin_pb2.FOLLOW_PHASE_LOADING)
        step(admin_pb2.FOLLOW_PHASE_FOLLOWING, revision=1)
        require_admin_token(kv.Range, rpc_pb2.RangeRequest(key=b"a", serializable=True))
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a"))
        require_admin_token(lambda request, **options: next(watch.Watch(iter([request]), **options)), create)
        login = rpc_pb2.AuthenticateRequest(name="root", password="secret")
        with pytest.raises(grpc.RpcError, match="authentication is not enabled"):
            auth.Authenticate(login, timeout=START_SECONDS)
        step(admin_pb2.FOLLOW_PHASE_FOLLOWING, claims=True)
        step(admin_pb2.FOLLOW_PHASE_TAKING_OVER, claim=1)
        require_admin_token(auth.UserAdd, rpc_pb2.AuthUserAddRequest(name="root", password="secret"))
        require_admin_token(auth.UserGrantRole, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
        require_admin_token(auth.AuthEnable, rpc_pb2.AuthEnableRequest())
        token = auth.Authenticate(login, timeout=START_SECONDS).token
        kv.Put(rpc_pb2.PutRequest(key=b"a"), metadata=[("token", token)], timeout=START_SECONDS)
        step(admin_pb2.FOLLOW_PHASE_OPENED)
    with pytest.raises(grpc.RpcError, match="user name is empty"):
        put(node, b"a", b"b")


def test_until_auth_is_enabled_a_restarted_member_rejects_clients_but_is_ready_and_serves_backups(
    cluster: Cluster, tmp_path: Path
) -> None:
    (node,) = cluster.nodes
    node.kill()
    node.start()
    wait_until("a leader", lambda: cluster.configuration() is not None)
    with urlopen(f"http://{node.endpoint}/readyz", timeout=START_SECONDS) as response:
        assert response.status == 200
    with pytest.raises(HTTPError, match="503") as rejected:
        urlopen(f"http://{node.endpoint}/v3/kv/range", b'{"key": "YQ=="}', timeout=START_SECONDS)
    rejected.value.close()
    (token := tmp_path / "backup-token").write_text(TOKEN)
    save = ["snapshot", "save", f"--endpoints={node.endpoint}", f"--token-file={token}", str(tmp_path / "backup")]
    subprocess.run([RAFTKV, *save], check=True, timeout=START_SECONDS)


def test_a_cluster_that_already_serves_clients_cannot_return_to_waiting_for_auth_setup(
    cluster: Cluster,
) -> None:
    (node,) = cluster.nodes
    cluster.change("SetSettings", settings=settings(1, opened=True))
    index = cluster.configuration().configuration_index
    put(node, b"a", b"b")
    with pytest.raises(grpc.RpcError, match="cannot be closed again"):
        node.call("SetSettings", admin_pb2.SetSettingsRequest(settings=AWAITING, decided_at_index=index))
