"""The backend quota: reporting of NOSPACE, and automatic recovery once space is freed."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from raftkv_node.api.kv import Admitted, within_quota
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store import commands
from raftkv_node.store.errors import NO_SPACE
from raftkv_node.store.store import Store

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, free_ports
from tests.support.values import incompressible

QUOTA_BYTES = 2 << 20
VALUE = incompressible(100_000)
HEALTHY, FULL = {"health": "true", "reason": ""}, {"health": "false", "reason": "ALARM NOSPACE"}


@pytest.fixture
def member(tmp_path: Path) -> Iterator[NodeProcess]:
    client, peer = free_ports(2)
    one = NodeProcess("n1", tmp_path, client, peer, ["--quota-backend-bytes", str(QUOTA_BYTES)])
    one.arguments += ["--initial-cluster", f"n1={one.peer_url}"]
    one.start()
    wait_until("healthy member", one.healthy)
    yield one
    one.kill()


@pytest.mark.slow
def test_an_exceeded_quota_is_reported_in_health_status_metrics_and_log(member: NodeProcess) -> None:
    def health(target: str = "/health") -> dict[str, str]:
        found: dict[str, str] = json.loads(member.get(target)[1])
        return found

    with channel(member.endpoint) as connection:
        kv = rpc_pb2_grpc.KVStub(connection)
        status: Callable[[], Any] = lambda: rpc_pb2_grpc.MaintenanceStub(connection).Status(  # noqa: E731
            rpc_pb2.StatusRequest(), timeout=30
        )
        assert (health(), list(status().errors), member.metric("raftkv_backend_no_space")) == (HEALTHY, [], 0)
        with pytest.raises(grpc.RpcError):
            for number in range(40):
                kv.Put(rpc_pb2.PutRequest(key=b"%d" % number, value=VALUE), timeout=30)

        assert health() == health("/health?serializable=true") == FULL
        assert health("/health?exclude=NOSPACE") == HEALTHY
        assert (member.get("/livez")[0], member.get("/readyz")[0]) == (200, 200), "reads are served"
        own = status().header.member_id
        assert list(status().errors) == [f"memberID:{own} alarm:NOSPACE "], "must equal etcd's text"
        assert member.metric("raftkv_backend_no_space") == 1
        (alarm,) = member.describe().alarms
        assert alarm.startswith("NOSPACE: ")
        assert "--quota-backend-bytes" in alarm

        revision = kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"\0"), timeout=30).header.revision
        kv.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=30)
        wait_until("room", lambda: health() == HEALTHY)
        kv.Put(rpc_pb2.PutRequest(key=b"again", value=VALUE), timeout=30)
        assert (list(status().errors), member.metric("raftkv_backend_no_space")) == ([], 0)
    log = member.log_text()
    assert (log.count("the backend has reached its quota"), log.count("the backend is below its quota again")) == (1, 1)


def test_the_quota_alarm_stays_active_until_the_rejected_write_would_fit() -> None:
    lines, room = io.StringIO(), 1000
    store: Any = SimpleNamespace(quota_bytes=100_000, db_size_in_use_bytes=0)
    store.exceeds_quota = lambda cost: cost > room
    quota = Quota(store, Logger(stream=lines))
    quota.check()
    assert (quota.exceeded, lines.getvalue()) == (False, "")
    quota.refused(1200)
    assert quota.exceeded
    room = 1199
    quota.check()
    assert quota.exceeded, "a retry would be rejected again"
    room = 1200
    quota.check()
    assert not quota.exceeded
    room = 1100
    quota.check()
    assert not quota.exceeded, "the size of the rejected write is forgotten"
    room = -1
    quota.check()
    assert quota.exceeded, "the alarm does not require a rejected write"
    assert len(lines.getvalue().splitlines()) == 3
    room = 0
    quota.check()
    quota.refused(store.quota_bytes)
    room = store.quota_bytes // 5
    quota.check()
    assert not quota.exceeded, "a request that can never fit does not keep the alarm active"


def test_the_writes_of_a_batch_that_fit_the_quota_are_accepted() -> None:
    payloads = [bytes(size) for size in (40, 70, 50, 20)]
    kept = within_quota(commands.PUT, Admitted([1, 2, 3, 4], payloads, []), 100)
    assert (kept.call_ids, kept.payloads) == ([1, 3], [payloads[0], payloads[2]])
    assert kept.errors == [(2, NO_SPACE), (4, NO_SPACE)]


def test_data_being_committed_is_not_counted_twice_against_the_quota(tmp_path: Path) -> None:
    """Regression: near its quota, a member briefly rejected writes after each commit although they fit."""
    store = Store.open(tmp_path, start_thread=False, quota_backend_bytes=QUOTA_BYTES)
    payload = rpc_pb2.PutRequest(key=b"k", value=bytes(1 << 20)).SerializeToString()
    store.apply(1, 1, commands.Batch(1, 1, bytes((commands.PUT,)), [payload]))
    store.set_durable_index(1)
    backend, seen = store.backend, []
    measure = backend._measure

    def measured(*given: Any) -> None:
        measure(*given)
        seen.append(store.exceeds_quota())

    backend._measure = measured  # type: ignore[method-assign]
    assert backend.commit_now()
    assert seen == [False]
    store.close()
