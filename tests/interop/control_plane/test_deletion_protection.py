"""The admission policy for deletion protection, and the operator's use of it, on a real API server."""

import asyncio
import os
import subprocess
from datetime import UTC, datetime

import pytest
from raftkv_operator.act.deletion_protection import delete_protected
from raftkv_operator.api.constants import LABEL_CLUSTER
from raftkv_operator.api.deletion_protection import DISPOSABLE, ENABLED, LABEL
from raftkv_operator.api.types import Names
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.observe.deletion_protection import ProtectionReader
from raftkv_operator.observe.interfaces import CLAIMS, KubeError

from tests.deployment.e2e.kube import ROOT, wait_until
from tests.interop.control_plane.control_plane import START_SECONDS

pytestmark = pytest.mark.slow

NAMESPACES = "/api/v1/namespaces"
CORE = "/api/v1/namespaces/default"
CLUSTERS = "/apis/raftkv.dev/v1alpha1/namespaces/default/raftkvclusters"
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
CLAIM = {"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
CLUSTER = {"apiVersion": "raftkv.dev/v1alpha1", "kind": "RaftKVCluster", "spec": {"replicas": 3}}
OURS = {LABEL_CLUSTER: "demo"}
EXEMPTION = {"metadata": {"labels": {LABEL: "disabled"}}}


def create(api, path, name, body, *, labelled=True):
    metadata = {"name": name, **({"labels": {LABEL: ENABLED}} if labelled else {})}
    status, created = api.call("POST", path, {**body, "metadata": metadata})
    assert status == 201, created
    return created["metadata"]


def is_protected(api, path):
    status, body = api.call("DELETE", f"{path}?dryRun=All")
    assert status == 200 or (status == 403 and "To delete" in body["message"]), body
    return status == 403


def with_client(api, work):
    async def run():
        async with await KubeClient.connect(str(api.kubectl.kubeconfig)) as kube:
            return await work(kube)

    return asyncio.run(run())


async def probe(kube):
    reader = ProtectionReader(kube, Names("default", "demo"))
    await reader.read(True, (), (), datetime.now(UTC))
    assert reader.found.objects, "the dry run must not delete the Secret"
    return reader.found.problem


@pytest.fixture(scope="module", autouse=True)
def policy(api):
    api.kubectl.run("apply", "-f", str(ROOT / "deploy/crd.yaml"))
    create(api, f"{CORE}/secrets", "demo-admin", {})
    assert "no admission policy" in with_client(api, probe)
    api.kubectl.run("apply", "--warnings-as-errors", "-f", str(ROOT / "deploy/deletion-protection.yaml"))
    wait_until("the policy", lambda: not with_client(api, probe), START_SECONDS)
    wait_until("the CRD", lambda: api.call("GET", CLUSTERS)[0] == 200, START_SECONDS)


@pytest.mark.parametrize("path", [f"{CORE}/persistentvolumeclaims", f"{CORE}/secrets", "/api/v1/namespaces"])
def test_only_objects_with_the_protection_label_are_protected_from_deletion(api, path):
    body = CLAIM if path.endswith("claims") else {}
    create(api, path, "plain", body, labelled=False)
    create(api, path, "labelled", body)
    assert is_protected(api, f"{path}/labelled") and not is_protected(api, f"{path}/plain")
    if path.startswith(CORE):
        assert is_protected(api, path), "the namespace controller deletes whole collections"
    api.call("PATCH", f"{path}/labelled", EXEMPTION)
    assert not is_protected(api, f"{path}/labelled")


def test_a_cluster_cannot_be_deleted_while_spec_deletion_protection_is_true(api):
    create(api, CLUSTERS, "demo", CLUSTER, labelled=False)
    for value in (None, True, False):
        api.call("PATCH", f"{CLUSTERS}/demo", {"spec": {"deletionProtection": value}})
        assert is_protected(api, f"{CLUSTERS}/demo") == is_protected(api, CLUSTERS) == bool(value)


def test_the_crd_cannot_be_deleted_until_its_deletion_protection_is_disabled(api):
    path = f"{CRDS}/raftkvclusters.raftkv.dev"
    assert is_protected(api, path) and is_protected(api, CRDS)
    api.call("PATCH", path, EXEMPTION)
    assert not is_protected(api, path)


def test_the_operator_deletes_a_protected_pvc_only_if_its_resource_version_matches(api):
    path = f"{CORE}/persistentvolumeclaims"
    claim = create(api, path, "removed", CLAIM)

    def delete(version):
        with_client(api, lambda kube: delete_protected(kube, CLAIMS, "default", "removed", claim["uid"], version))

    with pytest.raises(KubeError, match="Conflict"):
        delete("1")
    assert is_protected(api, f"{path}/removed")
    delete(claim["resourceVersion"])
    assert "deletionTimestamp" in api.call("GET", f"{path}/removed")[1]["metadata"]


def test_only_the_garbage_collector_bypasses_deletion_protection_and_only_for_secrets(api):
    def delete(controller, kind):
        user = f"--as=system:serviceaccount:kube-system:{controller}"
        return api.kubectl.run("delete", kind, "owned", user, "--dry-run=server", check=False)

    create(api, f"{CORE}/secrets", "owned", {})
    create(api, f"{CORE}/persistentvolumeclaims", "owned", CLAIM)
    assert "deleted" in delete("generic-garbage-collector", "secret")
    for controller, kind in [
        ("generic-garbage-collector", "persistentvolumeclaim"),
        ("namespace-controller", "secret"),
    ]:
        assert "deleted" not in delete(controller, kind)
        api.call("PATCH", f"{CORE}/{kind}s/owned", EXEMPTION)
        assert "deleted" in delete(controller, kind), "the denial came from the policy, and not from RBAC"


def namespace_with(api, name, *claims):
    """Creates a namespace with one claim for each set of labels. No controller removes the claims' finalizers here."""
    create(api, NAMESPACES, name, {}, labelled=False)
    for number, labels in enumerate(claims):
        path = f"{NAMESPACES}/{name}/persistentvolumeclaims"
        assert api.call("POST", path, {**CLAIM, "metadata": {"name": f"data-{number}", "labels": labels}})[0] == 201
    return f"{NAMESPACES}/{name}"


def wait_for_protection(api, path, *, expected=True):
    wait_until("the API server's cache of claims", lambda: is_protected(api, path) == expected, START_SECONDS)


def test_only_a_namespace_with_a_retained_claim_is_protected(api):
    unaffected = [
        namespace_with(api, "empty"),
        namespace_with(api, "foreign", {}, {"app": "other"}),
        namespace_with(api, "disposable", OURS | DISPOSABLE),
    ]
    retained = namespace_with(api, "retained", OURS | DISPOSABLE, {LABEL_CLUSTER: "other"})
    wait_for_protection(api, retained)
    assert not any(is_protected(api, path) for path in unaffected)
    api.call("PATCH", retained, EXEMPTION)
    assert not is_protected(api, retained)


@pytest.mark.parametrize("cluster", ["running", "deleted"])
@pytest.mark.parametrize("kind", ["retained", "protected"])
def test_the_commands_in_the_refusal_permit_the_deletion_of_the_namespace(api, kind, cluster):
    name, protected = f"{kind}-{cluster}", kind == "protected"
    path = namespace_with(api, name, *[OURS | ({LABEL: ENABLED} if protected else {})] * 2)
    claims, clusters = f"{path}/persistentvolumeclaims", CLUSTERS.replace("default", name)
    for claim in ("data-0", "data-1"):
        api.call("PATCH", f"{claims}/{claim}", {"metadata": {"finalizers": None}})
    if cluster == "running":
        create(
            api, clusters, "demo", {**CLUSTER, "spec": {"replicas": 3, "deletionProtection": protected}}, labelled=False
        )
    wait_for_protection(api, path)
    refusal, _, commands = api.call("DELETE", path)[1]["message"].partition("run: ")
    assert f"the {kind} claims of RaftKV cluster demo" in refusal
    subprocess.run(["sh", "-c", commands], env={**os.environ, "KUBECONFIG": str(api.kubectl.kubeconfig)}, check=True)
    assert not api.call("GET", claims)[1]["items"] and not api.call("GET", clusters)[1]["items"]
    wait_for_protection(api, path, expected=False)


def test_a_broken_policy_blocks_no_deletion(api):
    retained = namespace_with(api, "broken", OURS)
    create(api, f"{retained}/secrets", "labelled", {})
    create(api, f"{retained}/persistentvolumeclaims", "labelled", CLAIM)
    paths = (retained, f"{retained}/secrets/labelled", f"{retained}/persistentvolumeclaims/labelled")
    wait_for_protection(api, retained)
    for name in ("raftkv-deletion-protection", "raftkv-deletion-protection-namespaces"):
        broken = {"spec": {"validations": [{"expression": "oldObject.missing == 1"}]}}
        api.call("PATCH", f"/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies/{name}", broken)
    for path in paths:
        wait_for_protection(api, path, expected=False)
    api.kubectl.run("apply", "-f", str(ROOT / "deploy/deletion-protection.yaml"))
    for path in paths:
        wait_for_protection(api, path)
