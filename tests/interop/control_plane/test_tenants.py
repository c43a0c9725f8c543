"""Twenty tenants share a cluster while one floods it and one fills its quota. The others see no error."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2

from tests.interop.control_plane.control_plane import programs
from tests.interop.control_plane.tenants import (
    CONFIG_MAPS,
    FILLER,
    FILLER_MAX_KEYS,
    FLOODS,
    KUBERNETES,
    STEADY,
    TENANTS,
    Tenants,
    hosted_tenants,
    prefix,
    prefix_end,
)
from tests.support.polling import wait_until
from tests.support.server.users import SECONDS, refusal

PHASE_SECONDS = 5.0


@pytest.mark.long
def test_a_tenant_that_floods_the_store_or_exhausts_its_quota_causes_no_errors_for_other_tenants(
    tmp_path: Path,
) -> None:
    programs()
    with hosted_tenants(tmp_path) as tenants:
        for flood in FLOODS:
            phase = tenants.contended(flood, PHASE_SECONDS)
            assert phase.flooder["count"] > 0, "the flooder is slowed down, not locked out"
            assert (phase.measured["error_messages"], phase.measured["unsent"]) == ([], 0)
            assert phase.measured["count"] > 0
        check_well_behaved_tenants(tenants)
        check_full_quota(tenants)
        check_isolation_and_usage(tenants)


def stored(tenants: Tenants, tenant: str) -> list[Any]:
    request = rpc_pb2.RangeRequest(key=prefix(tenant), range_end=prefix_end(tenant))
    return list(tenants.clients[tenant].kv.Range(request).kvs)


def check_well_behaved_tenants(tenants: Tenants) -> None:
    """Every write was acknowledged, and the store holds exactly those writes."""
    for tenant in (KUBERNETES, *STEADY):
        assert tenants.writes[tenant].errors == [] and tenants.writes[tenant].acknowledged, tenant
    for tenant in STEADY:
        expected = [(prefix(tenant) + name.encode(), name.encode()) for name in tenants.writes[tenant].acknowledged]
        assert [(item.key, item.value) for item in stored(tenants, tenant)] == expected
    created = tenants.writes[KUBERNETES].acknowledged

    def cached() -> list[str]:
        """The API server's watch cache, which has an object only if its watch has delivered it."""
        items = tenants.api.call("GET", f"{CONFIG_MAPS}?resourceVersion=0")[1]["items"]
        return sorted(item["metadata"]["name"] for item in items)

    wait_until("complete watch cache", lambda: cached() == created)
    keys = {item.key for item in stored(tenants, KUBERNETES)}
    assert {prefix(KUBERNETES) + f"configmaps/default/{name}".encode() for name in created} <= keys
    assert tenants.api.store_errors() == []


def check_full_quota(tenants: Tenants) -> None:
    """The tenant is stopped exactly at its limit, raises no alarm, is in the audit log, and can free its quota."""
    writes, client = tenants.writes[FILLER], tenants.clients[FILLER]
    for _ in range(FILLER_MAX_KEYS + 1):  # on a slow machine, the phases may have been too short to fill the quota
        tenants.write(FILLER)
    assert len(writes.acknowledged) == len(stored(tenants, FILLER)) == FILLER_MAX_KEYS
    (error,) = set(writes.errors)
    assert error.startswith("RESOURCE_EXHAUSTED") and prefix(FILLER).decode() in error
    assert f"{FILLER_MAX_KEYS} keys" in error
    assert not tenants.root.maintenance.Alarm(rpc_pb2.AlarmRequest()).alarms

    def audited() -> list[str]:
        lines = (client.member.folder / "audit.log").read_text().split("\n")[:-1]
        return [record["code"] for record in map(json.loads, lines) if record["user"] == FILLER]

    expected = ["OK"] * FILLER_MAX_KEYS + ["ResourceExhausted"] * len(writes.errors)
    wait_until("audit record of every write", lambda: audited() == expected)
    client.kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=prefix(FILLER) + writes.acknowledged[0].encode()))
    assert tenants.write(FILLER)


def check_isolation_and_usage(tenants: Tenants) -> None:
    """No tenant can access another's keys, every key belongs to a tenant, and all members count the same usage."""
    for tenant, other in zip(TENANTS, (*TENANTS[1:], TENANTS[0]), strict=True):
        kv = tenants.clients[tenant].kv
        assert refusal(kv.Put, rpc_pb2.PutRequest(key=prefix(other) + b"x"))[0] == grpc.StatusCode.PERMISSION_DENIED
        assert refusal(kv.Range, rpc_pb2.RangeRequest(key=prefix(other) + b"x"))[0] == grpc.StatusCode.PERMISSION_DENIED
    tenants.api.end()  # its own writes would change the usage
    everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)
    keys = [item.key for item in tenants.root.kv.Range(everything).kvs]
    expected = {prefix(tenant): sum(key.startswith(prefix(tenant)) for key in keys) for tenant in TENANTS}
    assert sum(expected.values()) == len(keys)
    for member in tenants.cluster.members:
        root = tenants.root.at(member)
        admin = admin_pb2_grpc.AdminStub(root.channel)
        quotas = admin.ListQuotas(admin_pb2.ListQuotasRequest(), timeout=SECONDS, metadata=root.metadata).quotas
        assert {usage.quota.prefix: usage.used_keys for usage in quotas} == expected
