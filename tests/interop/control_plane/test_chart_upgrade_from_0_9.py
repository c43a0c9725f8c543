"""No policy with parameters survives an upgrade from 0.9.0, however that release was installed."""

import subprocess

import pytest

from tests.chart.helm import CHART, helm, oldest_helm
from tests.deployment.e2e.advice import paste
from tests.deployment.e2e.kube import ROOT
from tests.support import procedures
from tools.releases import commit_of

pytestmark = pytest.mark.slow

KINDS = "validatingadmissionpolicy,validatingadmissionpolicybinding"
DISABLED, ENABLED, LIMITED = (
    "deletionProtection.enabled=false",
    "deletionProtection.enabled=true",
    "namespaces={default}",
)
UNINSTALL = None


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """The charts and manifests of 0.9.0."""
    directory = tmp_path_factory.mktemp("old")
    archive = subprocess.check_output(["git", "archive", commit_of("0.9.0"), "charts", "deploy"], cwd=ROOT)
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive, check=True)
    return directory


@pytest.fixture(autouse=True)
def _remove_the_installation(api):
    yield
    helm("uninstall", "raftkv", "--ignore-not-found", kubeconfig=api.kubectl.kubeconfig)
    api.kubectl.run("delete", KINDS, "--all")


def policies(api):
    """Returns the names of all policies and bindings, and the names of those with parameters."""
    items = api.kubectl.get(KINDS)["items"]
    with_parameters = [one["metadata"]["name"] for one in items if {"paramKind", "paramRef"} & one["spec"].keys()]
    return [one["metadata"]["name"] for one in items], with_parameters


def apply_chart(api, chart, values, binary=None):
    arguments = ("uninstall", "raftkv")
    if values is not UNINSTALL:
        settings = [f"--set={value}" for value in ("crds.install=false", *values)]
        arguments = ("upgrade", "--install", "raftkv", str(chart), *settings)
    helm(*arguments, kubeconfig=api.kubectl.kubeconfig, binary=binary)


def case(name, history, values, remaining, *, long=True):
    return pytest.param(history, values, remaining, id=name, marks=[pytest.mark.long] if long else [])


@pytest.mark.parametrize("major", [3, 4])
@pytest.mark.parametrize(
    ("history", "values", "remaining"),
    [
        case("default", [()], (), 8, long=False),
        case("turned off before", [(), (DISABLED,)], (DISABLED,), 0),
        case("turned off now", [()], (DISABLED,), 0),
        case("installed again", [(), UNINSTALL], (), 8),
        case("limited", [(LIMITED, ENABLED)], (LIMITED, ENABLED), 8),
        case("new", [], (), 8),
        case("new and turned off", [], (DISABLED,), 0),
    ],
)
def test_the_chart_removes_the_policies_with_parameters(api, old, major, history, values, remaining):
    binary = oldest_helm() if major == 3 else None
    for earlier in history:
        apply_chart(api, old / "charts/raftkv-operator", earlier, binary)
    assert bool(policies(api)[1]) == bool(history)
    for _ in range(2):
        apply_chart(api, CHART, values, binary)
        names, with_parameters = policies(api)
        assert (len(names), with_parameters) == (remaining, []) and not any("cache" in name for name in names)


@pytest.mark.parametrize("options", [(), ("--server-side",)], ids=["client-side", "server-side"])
def test_the_manifest_removes_the_parameters_and_turning_it_off_leaves_nothing(api, old, options):
    for root in (old, ROOT):
        api.kubectl.run("apply", *options, "-f", str(root / "deploy/deletion-protection.yaml"))
        assert bool(policies(api)[1]) == (root == old)
    paste(api.kubectl, procedures.TURN_POLICY_OFF.steps()[0])
    assert policies(api) == ([], [])


def test_the_changelogs_command_repairs_an_installation_of_0_9_0(api, old):
    apply_chart(api, old / "charts/raftkv-operator", (LIMITED, ENABLED))
    api.kubectl.run("apply", "-f", str(old / "deploy/deletion-protection.yaml"))
    for prefix in ("default-raftkv", "raftkv"):
        paste(api.kubectl, procedures.REPAIR_POLICIES.steps()[0].replace("PREFIX", prefix))
    names, with_parameters = policies(api)
    assert (len(names), with_parameters) == (4, [])


@pytest.mark.long
def test_an_installer_without_cluster_wide_permissions_can_install_and_upgrade_a_limited_release(api):
    api.kubectl.run("create", "rolebinding", "installer", "--clusterrole=cluster-admin", "--user=installer")
    settings = f"--set=crds.install=false,rbac.aggregate=false,{LIMITED}"
    for _ in range(2):
        arguments = ("upgrade", "--install", "raftkv", str(CHART), settings, "--kube-as-user=installer")
        helm(*arguments, kubeconfig=api.kubectl.kubeconfig)
