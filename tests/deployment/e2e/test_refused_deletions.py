"""A refused deletion deletes nothing, and its advice keeps the data, the backups and the application's login."""

import re

import pytest
import yaml
from raftkv_operator.api.deletion_protection import NAMESPACE_LABEL

from tests.chart.helm import CLUSTER_CHART, oldest_helm
from tests.deployment.e2e.advice import advised, paste
from tests.deployment.e2e.host_control import FOREIGN, own_namespace
from tests.deployment.e2e.kube import NAME, START_SECONDS, wait_until
from tests.deployment.e2e.shop import Shop
from tests.support import procedures

pytestmark = [pytest.mark.slow, pytest.mark.skipif(FOREIGN, reason="reads a volume, which is not on this machine")]


@pytest.fixture
def shop(kubectl):
    with own_namespace(kubectl.kubeconfig) as inside:
        yield Shop(inside)
        inside.run("patch", "rkv", NAME, "--type=merge", '-p={"spec":{"deletionProtection":false}}', check=False)


def wait_for_label(shop, expected):
    def label():
        return shop.kubectl.get("namespace", shop.kubectl.namespace)["metadata"]["labels"].get(NAMESPACE_LABEL)

    wait_until("the namespace's label", lambda: label() == expected, START_SECONDS)


def test_a_protected_cluster_survives_each_refusal_and_returns_after_a_deletion_on_purpose(shop, tmp_path):
    kubectl, manifest = shop.kubectl, tmp_path / "demo.yaml"
    delete_namespace = f"kubectl delete namespace {kubectl.namespace}"
    shop.spec["deletionProtection"] = True
    manifest.write_text(yaml.safe_dump_all(shop.manifests()))
    kubectl.run("apply", "-f", str(manifest))
    shop.open()
    wait_for_label(shop, NAME)
    before = shop.uids("rkv,rkvbs,statefulset,pvc,secret")
    refusal = paste(kubectl, f"kubectl delete -f {manifest}", refused=True)
    paste(kubectl, advised(paste(kubectl, delete_namespace, refused=True)), refused=True)
    paste(kubectl, f"kubectl delete secret/{NAME}-user-app -n {kubectl.namespace}", refused=True)
    paste(kubectl, "kubectl delete crd raftkvbackupschedules.raftkv.dev", refused=True)
    assert shop.uids("rkv,rkvbs,statefulset,pvc,secret") == before
    shop.check_intact()

    paste(kubectl, advised(refusal, "this schedule"))
    kubectl.run("delete", "rkvbs", NAME)
    shop.check_intact()
    paste(kubectl, advised(refusal, "this cluster"))
    kubectl.run("delete", "rkv", NAME)
    refusal = paste(kubectl, delete_namespace, refused=True)
    shop.spec["deletionProtection"] = False
    kubectl.apply(*shop.manifests())
    shop.check_intact()

    paste(kubectl, advised(refusal))
    wait_for_label(shop, None)
    paste(kubectl, f"{delete_namespace} --wait=false")


class Release:
    """The shop's cluster as a release of the cluster chart."""

    def __init__(self, shop, binary, directory, name=NAME):
        self.shop, self.binary, self.directory, self.name = shop, binary, directory, name
        self.values = {"spec": shop.spec, "backupSchedule": shop.schedule}
        self.file = directory / "demo-values.yaml"

    def run(self, command, *, refused=False):
        command = command.replace("charts/raftkv-cluster", str(CLUSTER_CHART))
        return paste(self.shop.kubectl, command, refused=refused, helm=self.binary, cwd=self.directory)

    def upgrade(self, options, *, refused=False):
        return self.run(f"helm upgrade {self.name} charts/raftkv-cluster {options}", refused=refused)

    def deploy(self, *, refused=False):
        self.file.write_text(yaml.safe_dump(self.values))
        return self.upgrade(f"--install --values {self.file}", refused=refused)


@pytest.fixture(params=[3, 4], ids="helm-{}".format)
def release(request, shop, tmp_path):
    return Release(shop, oldest_helm() if request.param == 3 else None, tmp_path)


@pytest.mark.long
def test_an_upgrade_with_incomplete_values_deletes_neither_the_cluster_nor_its_schedule(shop, release):
    release.name, release.values["fullnameOverride"] = "store", NAME
    release.deploy()
    shop.open()
    before, version = shop.uids(), f"--set spec.version={shop.spec['version']}"
    assert "spec.version is required" in release.upgrade("--set spec.replicas=1", refused=True)
    assert "spec.replicas is required" in release.upgrade(version, refused=True)
    both = f"{version} --set spec.replicas=1"
    assert "remove the value" in release.upgrade("--reuse-values --set backupSchedule.cluster=a", refused=True)
    assert "set fullnameOverride" in release.upgrade("--reuse-values --set fullnameOverride=Demo", refused=True)
    renamed = release.upgrade(both, refused=True)
    override = re.search(r"fullnameOverride=\w+", renamed)[0]
    unscheduled = release.upgrade(f"{both} --set {override}", refused=True)
    assert "--reuse-values" in renamed and "--reuse-values" in unscheduled
    release.upgrade(f"{both} --reuse-values")
    assert shop.uids() == before
    shop.check_intact()

    release.upgrade(f"--reuse-values --set {re.search(r'backupSchedule.suspend=true', unscheduled)[0]}")
    release.upgrade(f"{both} --set {override}")
    assert not shop.uids("rkvbs")
    shop.check_intact()

    release.run(advised(renamed))
    release.upgrade(both)
    assert [one["metadata"]["name"] for one in shop.kubectl.get("rkv")["items"]] == ["store"]
    shop.kubectl.run("delete", "rkv", "store")
    release.deploy()
    shop.check_intact()


@pytest.mark.long
def test_the_readme_leads_out_of_a_refused_uninstall_and_a_refused_rollback(shop, release):
    shop.spec["deletionProtection"] = True
    release.deploy()
    shop.open()
    before = shop.uids()
    release.run("helm uninstall demo", refused=True)
    assert "uninstalling" in release.run("helm history demo") and shop.uids() == before
    keep_release, *finish_uninstall = procedures.LEAVE_UNINSTALLING.steps()
    release.run(keep_release.replace("REVISION", "1"))

    shop.spec["networkPolicy"] = {"clients": [{"podSelector": {"matchLabels": {"app": "shop"}}}]}
    release.deploy()
    assert "networkPolicy: {enabled: false, clients: []}" in release.run("helm rollback demo", refused=True)
    get_values, deploy_again, deploy_edit = procedures.UNDO_PROTECTION.steps()
    release.run(get_values.replace("REVISION", "3"))
    release.run(deploy_again)
    assert yaml.safe_load(release.file.read_text()) == release.values
    shop.spec["networkPolicy"] = {"enabled": False, "clients": []}
    release.file.write_text(yaml.safe_dump(release.values))
    release.run(deploy_edit)
    assert yaml.safe_load(release.run("helm get values demo --output yaml 2>/dev/null")) == release.values
    assert shop.spec.items() <= shop.kubectl.get("rkv", NAME)["spec"].items() and shop.uids() == before
    shop.check_intact()

    del release.values["backupSchedule"]
    release.run(advised(release.deploy(refused=True)))
    release.deploy()
    assert not shop.uids("rkvbs")
    shop.check_intact()

    release.values["backupSchedule"] = shop.schedule
    release.deploy()
    release.run("helm uninstall demo", refused=True)
    for step in finish_uninstall:
        release.run(step.replace("kubectl ", f"kubectl -n {shop.kubectl.namespace} "))
    assert not shop.uids("rkv,rkvbs")
    release.deploy()
    shop.check_intact()


@pytest.mark.long
def test_the_status_names_a_missing_priority_class_and_its_file_repairs_the_cluster(shop):
    kubectl, apply_class = shop.kubectl, "kubectl apply -f deploy/priority-class.yaml"
    paste(kubectl, apply_class)
    shop.spec["scheduling"] = {"priorityClassName": "raftkv-members"}
    kubectl.apply(*shop.manifests())
    shop.open()
    paste(kubectl, apply_class.replace("apply", "delete"))
    kubectl.run("delete", "pod", f"{NAME}-1-0")
    reason = '{.status.conditions[?(@.type=="SpecApplied")].reason}'
    kubectl.run("wait", f"rkv/{NAME}", f"--for=jsonpath={reason}=PriorityClassMissing", "--timeout=180s")
    paste(kubectl, apply_class)
    shop.check_intact()
