"""An API server accepts the upgrade of the operator's Deployment from `Recreate`, and the rollback to it."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.chart.helm import CHART, helm
from tests.deployment.e2e.kube import Kubectl, playground
from tools import ROOT
from tools.releases import commit_of

pytestmark = pytest.mark.slow

_LAST_WITH_RECREATE = "0.8.0"


@pytest.fixture(scope="module")
def kubectl(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubectl]:
    """A playground without RaftKV's manifests."""
    state = tmp_path_factory.mktemp("playground")
    (state / "nothing.yaml").touch()
    with playground(state, "--no-operator", "--apply", str(state / "nothing.yaml")) as bare:
        yield bare


@pytest.fixture(scope="module")
def trees(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """By strategy, a directory with `operator.yaml`, and a chart that has only the operator's Deployment."""
    old, new = tmp_path_factory.mktemp("old"), tmp_path_factory.mktemp("new")
    paths = ("deploy/operator.yaml", str(CHART.relative_to(ROOT)))
    archive = subprocess.check_output(["git", "archive", commit_of(_LAST_WITH_RECREATE), *paths], cwd=ROOT)
    subprocess.run(["tar", "--extract", f"--directory={old}"], input=archive, check=True)
    for source, target in ((old, old), (ROOT, new)):
        shutil.copytree(source / paths[1], target / "chart", ignore=shutil.ignore_patterns("templates"))
        (target / "chart/templates").mkdir()
        for name in ("_helpers.tpl", "deployment.yaml"):
            shutil.copy(source / paths[1] / "templates" / name, target / "chart/templates")
        deployment = yaml.safe_load((source / paths[0]).read_text())
        del deployment["metadata"]["namespace"]
        (target / "operator.yaml").write_text(yaml.safe_dump(deployment))
    return {"Recreate": old, "RollingUpdate": new}


@pytest.mark.parametrize("server_side", ["true", "false"])
@pytest.mark.parametrize("tool", ["helm", "kubectl"])
def test_the_operators_deployment_changes_its_strategy_in_both_directions(
    kubectl: Kubectl, trees: dict[str, Path], tool: str, server_side: str
) -> None:
    """No pod starts, because the namespace lacks the operator's service account."""
    name, place = "raftkv-operator", f"--namespace={kubectl.namespace}"

    def strategy() -> str:
        return str(kubectl.get("deployment", name)["spec"]["strategy"]["type"])

    for expected in ("Recreate", "RollingUpdate", "Recreate", "RollingUpdate"):
        if tool == "helm":
            options = ("--install", place, f"--server-side={server_side}", f"--set=fullnameOverride={name}")
            helm("upgrade", name, str(trees[expected] / "chart"), *options, kubeconfig=kubectl.kubeconfig)
        else:
            kubectl.run("apply", f"--server-side={server_side}", f"--filename={trees[expected] / 'operator.yaml'}")
        assert strategy() == expected
    if tool == "helm":
        helm("rollback", name, place, kubeconfig=kubectl.kubeconfig)
        assert strategy() == "Recreate"
        helm("uninstall", name, place, kubeconfig=kubectl.kubeconfig)
    kubectl.run("delete", "deployment", name, "--ignore-not-found")
