"""The lifecycle of built-in objects over HTTPS, and the requests that a strict server accepts and rejects."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from raftkv_playground.client import (
    CONFIG_MAPS,
    LEASES,
    NAMESPACES,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    POD_DISRUPTION_BUDGETS,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
    STORAGE_CLASSES,
    ApiError,
)

from tests.playground.apiserver.harness import Cluster

Run = Callable[..., None]


async def refused(call: Awaitable[Any], code: int, text: str = "") -> ApiError:
    with pytest.raises(ApiError) as error:
        await call
    assert error.value.code == code, error.value
    assert text in error.value.message
    return error.value


def pod(name: str, **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "image": "raftkv:1"}], **spec},
    }


def stateful_set(name: str, **spec: Any) -> dict[str, Any]:
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "x:1"}]}}
    body = {"serviceName": name, "selector": {"matchLabels": {"a": "b"}}, "template": template, **spec}
    return {"metadata": {"name": name}, "spec": body}


def test_finalizers_block_deletion_until_they_are_removed(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        body = {"metadata": {"name": "a", "finalizers": ["x.dev/f"]}}
        await c.admin.create(CONFIG_MAPS, body, "default")
        marked = await c.admin.delete(CONFIG_MAPS, "a", "default")
        assert marked["metadata"]["deletionTimestamp"]
        again = await c.admin.delete(CONFIG_MAPS, "a", "default")
        assert again["metadata"]["resourceVersion"] == marked["metadata"]["resourceVersion"]
        more = {"metadata": {"finalizers": ["x.dev/f", "x.dev/g"]}}
        await refused(c.admin.patch(CONFIG_MAPS, "a", "default", more), 422, "no new finalizers")
        await c.admin.patch(CONFIG_MAPS, "a", "default", {"metadata": {"finalizers": None}})
        await refused(c.admin.get(CONFIG_MAPS, "a", "default"), 404)

    run(scenario)


def test_propagation_policy_adds_its_finalizer(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        for policy, finalizer in (("Foreground", "foregroundDeletion"), ("Orphan", "orphan")):
            await c.admin.create(CONFIG_MAPS, {"metadata": {"name": "a"}}, "default")
            marked = await c.admin.delete(CONFIG_MAPS, "a", "default", propagation=policy)  # type: ignore[arg-type]
            assert marked["metadata"]["finalizers"] == [finalizer]
            await c.admin.patch(CONFIG_MAPS, "a", "default", {"metadata": {"finalizers": []}})
            await refused(c.admin.get(CONFIG_MAPS, "a", "default"), 404)

    run(scenario)


def test_only_a_scheduled_pod_is_deleted_with_a_grace_period(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        await c.admin.create(PODS, pod("p", nodeName="n1", terminationGracePeriodSeconds=7), "default")
        marked = await c.admin.delete(PODS, "p", "default")
        assert marked["metadata"]["deletionGracePeriodSeconds"] == 7
        sooner = await c.admin.delete(PODS, "p", "default", grace=2)
        assert sooner["metadata"]["deletionGracePeriodSeconds"] == 2
        later = await c.admin.delete(PODS, "p", "default", grace=20)
        assert later["metadata"]["deletionGracePeriodSeconds"] == 2
        await c.admin.delete(PODS, "p", "default", grace=0)
        await refused(c.admin.get(PODS, "p", "default"), 404)
        await c.admin.create(PODS, pod("q"), "default")
        await c.admin.delete(PODS, "q", "default")
        await refused(c.admin.get(PODS, "q", "default"), 404)

    run(scenario)


def test_pods_are_defaulted_and_spec_updates_are_restricted(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        made = await c.admin.create(PODS, pod("p"), "default")
        assert made["status"] == {"phase": "Pending", "qosClass": "BestEffort"}
        assert made["spec"]["serviceAccountName"] == "default"
        change = {"spec": {"containers": [{"name": "c", "command": ["x"]}]}}
        await refused(c.admin.patch(PODS, "p", "default", change, "strategic"), 422, "pod updates may not change")
        image = {"spec": {"containers": [{"name": "c", "image": "raftkv:2"}]}}
        changed = await c.admin.patch(PODS, "p", "default", image, "strategic")
        assert changed["metadata"]["generation"] == 2
        # The status subresource ignores changes to the spec.
        both = {"spec": {"nodeName": "x"}, "status": {"phase": "Running"}}
        after = await c.admin.patch(PODS, "p", "default", both, subresource="status")
        assert "nodeName" not in after["spec"]
        assert after["status"]["phase"] == "Running"
        assert after["metadata"]["generation"] == 2
        await refused(c.admin.create(PODS, pod("r", serviceAccountName="nobody"), "default"), 403, "not found")
        mounts = [{"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]
        await refused(c.admin.create(PODS, pod("s", containers=mounts), "default"), 422, 'Not found: "v"')

    run(scenario)


def test_binding_puts_a_pod_on_a_node_once(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        await c.admin.create(PODS, pod("p"), "default")
        bind = {"target": {"kind": "Node", "name": "n1"}}
        await c.admin.create(PODS, bind, "default", name="p", subresource="binding")
        bound = await c.admin.get(PODS, "p", "default")
        assert bound["spec"]["nodeName"] == "n1"
        assert bound["status"]["conditions"][0]["status"] == "True"
        await refused(c.admin.create(PODS, bind, "default", name="p", subresource="binding"), 409, "already assigned")
        await c.admin.create(PODS, pod("g", schedulingGates=[{"name": "x.dev/g"}]), "default")
        await refused(c.admin.create(PODS, bind, "default", name="g", subresource="binding"), 409, "schedulingGates")

    run(scenario)


def test_statefulset_rejects_invalid_specs_and_immutable_field_changes(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        await c.admin.create(STATEFUL_SETS, stateful_set("s"), "default")
        for patch in (
            {"spec": {"serviceName": "t"}},
            {"spec": {"podManagementPolicy": "Parallel"}},
            {
                "spec": {
                    "volumeClaimTemplates": [{"metadata": {"name": "d"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]
                }
            },
        ):
            await refused(c.admin.patch(STATEFUL_SETS, "s", "default", patch), 422, "are forbidden")
        out = await c.admin.patch(STATEFUL_SETS, "s", "default", {"spec": {"replicas": 0}})
        assert out["spec"]["replicas"] == 0
        assert out["metadata"]["generation"] == 2
        await refused(c.admin.create(STATEFUL_SETS, stateful_set("t", replicas=-1), "default"), 422, "spec.replicas")
        empty = stateful_set("t", selector={"matchLabels": {"a": "other"}})
        await refused(c.admin.create(STATEFUL_SETS, empty, "default"), 422, "does not match template")

    run(scenario)


def test_pvc_expands_only_if_its_storage_class_allows_it(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        for name, grows in (("elastic", True), ("rigid", False)):
            body = {"metadata": {"name": name}, "provisioner": "x.dev/x", "allowVolumeExpansion": grows}
            await c.admin.create(STORAGE_CLASSES, body)
            requests = {"requests": {"storage": "1Gi"}}
            spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": name, "resources": requests}
            await c.admin.create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": name}, "spec": spec}, "default")
        larger, smaller = ({"spec": {"resources": {"requests": {"storage": size}}}} for size in ("2Gi", "1Mi"))
        grown = await c.admin.patch(PERSISTENT_VOLUME_CLAIMS, "elastic", "default", larger)
        assert grown["spec"]["resources"]["requests"]["storage"] == "2Gi"
        await refused(c.admin.patch(PERSISTENT_VOLUME_CLAIMS, "rigid", "default", larger), 403, "must support resize")
        await refused(c.admin.patch(PERSISTENT_VOLUME_CLAIMS, "elastic", "default", smaller), 422, "less than")

    run(scenario)


def test_service_cluster_ip_is_allocated_and_immutable(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        def body(name: str, **spec: Any) -> dict[str, Any]:
            return {"metadata": {"name": name}, "spec": {"ports": [{"port": 80}], **spec}}

        first = await c.admin.create(SERVICES, body("a"), "default")
        address = first["spec"]["clusterIP"]
        assert address.startswith("127.78.") and first["spec"]["clusterIPs"] == [address]
        await refused(c.admin.create(SERVICES, body("b", clusterIP=address), "default"), 422, "already allocated")
        await refused(c.admin.create(SERVICES, body("b", clusterIP="10.0.0.1"), "default"), 422, "valid range")
        await refused(
            c.admin.patch(SERVICES, "a", "default", {"spec": {"clusterIP": "127.78.0.9"}}), 422, "may not change"
        )
        replaced = await c.admin.replace(SERVICES, body("a", selector={"x": "y"}), "default")
        assert replaced["spec"]["clusterIP"] == address
        await refused(c.admin.create(SERVICES, body("1a"), "default"), 422, "DNS-1035")
        node_port = await c.admin.create(SERVICES, body("n", type="NodePort"), "default")
        assert 30000 <= node_port["spec"]["ports"][0]["nodePort"] < 32768
        headless = await c.admin.create(SERVICES, body("h", clusterIP="None"), "default")
        assert headless["spec"]["clusterIPs"] == ["None"]

    run(scenario, service_network="127.78.0.0/16")


def test_evictions_respect_the_pod_disruption_budget(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        budget = {
            "metadata": {"name": "d"},
            "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "p"}}},
        }
        await c.admin.create(POD_DISRUPTION_BUDGETS, budget, "default")
        await c.admin.create(PODS, pod("p", nodeName="n1"), "default")
        await c.admin.patch(PODS, "p", "default", {"status": {"phase": "Running"}}, subresource="status")
        evict = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}}

        def call() -> Awaitable[Any]:
            return c.admin.create(PODS, evict, "default", name="p", subresource="eviction")

        error = await refused(call(), 429, "disruption budget")
        assert error.reason == "TooManyRequests"
        status = {
            "status": {"disruptionsAllowed": 1, "observedGeneration": 1, "currentHealthy": 2, "desiredHealthy": 1}
        }
        await c.admin.patch(POD_DISRUPTION_BUDGETS, "d", "default", status, subresource="status")
        await call()
        assert (await c.admin.get(PODS, "p", "default"))["metadata"]["deletionTimestamp"]
        after = await c.admin.get(POD_DISRUPTION_BUDGETS, "d", "default")
        assert after["status"]["disruptionsAllowed"] == 0
        assert "p" in after["status"]["disruptedPods"]

    run(scenario)


def test_namespace_deletion_waits_for_its_objects(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        await c.admin.create(NAMESPACES, {"metadata": {"name": "n"}})
        accounts, _ = await c.admin.list(SERVICE_ACCOUNTS, "n")
        assert [a["metadata"]["name"] for a in accounts] == ["default"]
        held = {"metadata": {"name": "a", "finalizers": ["x.dev/f"]}}
        await c.admin.create(CONFIG_MAPS, held, "n")
        ending = await c.admin.delete(NAMESPACES, "n")
        assert ending["status"]["phase"] == "Terminating"
        await refused(c.admin.create(CONFIG_MAPS, {"metadata": {"name": "b"}}, "n"), 403, "being terminated")
        await asyncio.sleep(0.5)
        assert (await c.admin.get(NAMESPACES, "n"))["status"]["phase"] == "Terminating"
        assert (await c.admin.get(CONFIG_MAPS, "a", "n"))["metadata"]["deletionTimestamp"]
        await c.admin.patch(CONFIG_MAPS, "a", "n", {"metadata": {"finalizers": None}})
        for _ in range(300):
            try:
                await c.admin.get(NAMESPACES, "n")
            except ApiError as error:
                assert error.not_found
                break
            await asyncio.sleep(0.02)
        else:
            raise AssertionError("the namespace is still there")
        await refused(c.admin.delete(NAMESPACES, "default"), 403)
        await refused(c.admin.create(CONFIG_MAPS, {"metadata": {"name": "b"}}, "n"), 404, 'namespaces "n" not found')

    run(scenario)


def test_no_op_and_dry_run_writes_store_nothing(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        made = await c.admin.create(CONFIG_MAPS, {"metadata": {"name": "a"}, "data": {"k": "v"}}, "default")
        version = made["metadata"]["resourceVersion"]
        same = await c.admin.patch(CONFIG_MAPS, "a", "default", {"data": {"k": "v"}, "metadata": {"labels": {}}})
        assert same["metadata"]["resourceVersion"] == version
        assert (await c.admin.replace(CONFIG_MAPS, made))["metadata"]["resourceVersion"] == version
        dry = await c.admin.patch(CONFIG_MAPS, "a", "default", {"data": {"k": "w"}}, dry_run=True)
        assert dry["data"] == {"k": "w"}
        assert (await c.admin.get(CONFIG_MAPS, "a", "default"))["data"] == {"k": "v"}
        await c.admin.create(CONFIG_MAPS, {"metadata": {"name": "dry"}}, "default", dry_run=True)
        await refused(c.admin.get(CONFIG_MAPS, "dry", "default"), 404)

    run(scenario)


def test_patch_of_managed_fields_transfers_ownership(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        """kubectl patches only managedFields when it migrates from client-side to server-side apply."""
        made = await c.admin.create(CONFIG_MAPS, {"metadata": {"name": "a"}, "data": {"k": "v"}}, "default")
        entries = [{**made["metadata"]["managedFields"][0], "manager": "kubectl", "operation": "Apply"}]
        patch = [
            {"op": "replace", "path": "/metadata/managedFields", "value": entries},
            {"op": "replace", "path": "/metadata/resourceVersion", "value": made["metadata"]["resourceVersion"]},
        ]
        await c.admin.patch(CONFIG_MAPS, "a", "default", patch, "json")
        config = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": "w"}}
        out = await c.admin.patch(CONFIG_MAPS, "a", "default", config, "apply", field_manager="kubectl")
        assert out["data"] == {"k": "w"}
        other = {**config, "data": {"k": "x"}}
        error = await refused(c.admin.patch(CONFIG_MAPS, "a", "default", other, "apply", field_manager="else"), 409)
        assert 'conflict with "kubectl": .data.k' in error.message

    run(scenario)


def test_built_in_kinds_such_as_config_maps_secrets_and_pvcs_are_validated_and_defaulted(run: Run) -> None:
    async def scenario(c: Cluster) -> None:
        frozen = {"metadata": {"name": "f"}, "immutable": True, "data": {"k": "v"}}
        await c.admin.create(CONFIG_MAPS, frozen, "default")
        await refused(c.admin.patch(CONFIG_MAPS, "f", "default", {"data": {"k": "w"}}), 422, "immutable")
        await refused(c.admin.create(SECRETS, {"metadata": {"name": "x"}, "data": {"k": "no base64!"}}, "default"), 400)
        await refused(c.admin.create(CONFIG_MAPS, {"metadata": {"name": "x"}, "data": {"a b": "c"}}, "default"), 422)
        claim = {
            "metadata": {"name": "d"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1024Mi"}}},
        }
        made = await c.admin.create(PERSISTENT_VOLUME_CLAIMS, claim, "default")
        assert made["spec"]["resources"]["requests"]["storage"] == "1Gi"
        assert made["metadata"]["finalizers"] == ["kubernetes.io/pvc-protection"]
        change = {"spec": {"accessModes": ["ReadWriteMany"]}}
        await refused(c.admin.patch(PERSISTENT_VOLUME_CLAIMS, "d", "default", change), 422, "immutable")
        lease = {"metadata": {"name": "l"}, "spec": {"holderIdentity": "a"}}
        assert (await c.admin.replace(LEASES, lease, "default"))["spec"]["holderIdentity"] == "a"
        node = await c.admin.create(NODES, {"metadata": {"name": "n"}, "status": {"phase": "Running"}})
        assert node["status"]["phase"] == "Running"
        labels = {"metadata": {"name": "y", "labels": {"bad key": "v"}}}
        await refused(c.admin.create(CONFIG_MAPS, labels, "default"), 422, "metadata.labels")
        await refused(c.admin.create(CONFIG_MAPS, {"metadata": {}}, "default"), 422, "name or generateName")

    run(scenario)
