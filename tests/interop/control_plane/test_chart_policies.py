"""The chart's admission policies through installs, upgrades and uninstalls by Helm, on a real API server."""

import pytest
from raftkv_operator.api.deletion_protection import ENABLED, LABEL

from tests.chart.helm import CHART, helm
from tests.deployment.e2e.kube import ROOT, wait_until
from tests.interop.control_plane.control_plane import START_SECONDS
from tests.support.operator.spec_cases import LOCAL_DISK

pytestmark = [pytest.mark.slow, pytest.mark.long]

SECRETS = "/api/v1/namespaces/default/secrets"
CLUSTERS = "/apis/raftkv.dev/v1alpha1/namespaces/default/raftkvclusters"
POLICIES = ("validatingadmissionpolicy,validatingadmissionpolicybinding", "-l", "raftkv.dev/policy=deletion-protection")


def install(api, *values):
    settings = [f"--set={value}" for value in ("crds.install=false", *values)]
    helm("upgrade", "--install", "raftkv", str(CHART), *settings, kubeconfig=api.kubectl.kubeconfig)


def uninstall(api):
    helm("uninstall", "raftkv", kubeconfig=api.kubectl.kubeconfig)


def test_deletion_protection_is_the_default_survives_an_uninstall_and_ends_when_it_is_disabled_or_deleted(api):
    def expect(*, enforced):
        assert len(api.kubectl.get(*POLICIES)["items"]) == (8 if enforced else 0)
        code = 403 if enforced else 200
        wait_until("the policy", lambda: api.call("DELETE", f"{SECRETS}/kept?dryRun=All")[0] == code, START_SECONDS)

    api.call("POST", SECRETS, {"metadata": {"name": "kept", "labels": {LABEL: ENABLED}}})
    install(api, "namespaces={default}")
    expect(enforced=False)
    install(api)
    expect(enforced=True)
    hint = api.call("DELETE", f"{SECRETS}/kept")[1]["message"]
    assert hint.index("Retain") < hint.index(f"{LABEL}=disabled")
    uninstall(api)
    expect(enforced=True)
    install(api, "namespaces={default}")
    expect(enforced=True)  # a reinstallation that forgets the value must not release the volumes
    install(api, "namespaces={default}", "deletionProtection.enabled=true")
    install(api, "deletionProtection.enabled=false")
    expect(enforced=False)

    for _ in range(2):
        install(api)
        uninstall(api)
        expect(enforced=True)
    api.kubectl.run("delete", *POLICIES)
    expect(enforced=False)
    install(api)
    expect(enforced=True)


def buffer_on(path):
    return {"logBuffer": {**LOCAL_DISK, "source": {"hostPath": {"path": path}}}}


def test_allowed_host_paths_restrict_new_paths_and_leave_existing_clusters_editable_and_deletable(api):
    def create(name, spec, query="?dryRun=All"):
        body = {"apiVersion": "raftkv.dev/v1alpha1", "kind": "RaftKVCluster", "spec": {"replicas": 3, **spec}}
        return api.call("POST", CLUSTERS + query, {**body, "metadata": {"name": name, "finalizers": ["a.test/b"]}})

    def wait_for(code):
        wait_until("the policy", lambda: create("new", buffer_on("/mnt/old"))[0] == code, START_SECONDS)

    api.kubectl.run("apply", "-f", str(ROOT / "deploy/crd.yaml"))
    wait_for(201)
    create("old", buffer_on("/mnt/old"), query="")
    install(api, "allowedHostPaths={/mnt/a,/mnt/b/}")
    wait_for(403)
    for spec in ({}, *map(buffer_on, ("/mnt/a", "/mnt/a/", "/mnt/b"))):
        assert create("new", spec)[0] == 201, spec
    for path in ("/mnt", "/mnt/ab", "/mnt/a/link"):
        assert "Use one of: /mnt/a, /mnt/b" in create("new", buffer_on(path))[1]["message"]

    old = f"{CLUSTERS}/old"
    for spec, code in (({"replicas": 5}, 200), (buffer_on("/mnt/a"), 200), (buffer_on("/mnt/other"), 403)):
        assert api.call("PATCH", f"{old}?dryRun=All", {"spec": spec})[0] == code
    api.call("DELETE", old)
    api.call("PATCH", old, {"metadata": {"finalizers": None}})
    assert api.call("GET", old)[0] == 404

    for managed, code in (("kube-public", 201), ("default", 403)):
        install(api, "allowedHostPaths={/mnt/a}", f"namespaces={{{managed}}}")
        wait_for(code)
    uninstall(api)
