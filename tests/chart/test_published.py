"""The steps for installing a published release name the charts and images that the release workflow publishes."""

import os
import re
import shutil
import subprocess
import tomllib

import pytest
import yaml
from raftkv_operator.api.options import RELEASE

from tests.chart.helm import CHART, program, render
from tests.support.procedures import Procedure
from tools import ROOT

REGISTRY = "ghcr.io/OWNER"
GUIDE = Procedure("../CONTRIBUTING.md", "### Install a published release")
PRINT_INSTEAD_OF_PUSHING = """
docker() { echo "pushed $5"; }
helm() { if [ "$1" = push ]; then echo "pushed $3/$(basename "$2" "-$VERSION.tgz")"; else "$HELM" "$@"; fi; }
"""


@pytest.mark.slow
def test_the_guide_names_everything_that_the_workflow_pushes_and_the_chart_defaults_to_the_pushed_image(tmp_path):
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"]
    _checkout, login, *steps = jobs["tags-and-chart"]["steps"]
    assert "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" in login["run"]
    shutil.copytree(CHART.parent, tmp_path / "charts")
    variables = {"REGISTRY": REGISTRY, "GITHUB_REF_NAME": f"v{RELEASE}", "VERSION": RELEASE, "HELM": program()}
    script = "".join([PRINT_INSTEAD_OF_PUSHING, *(step["run"] for step in steps)])
    output = subprocess.check_output(["bash", "-ec", script], cwd=tmp_path, env=os.environ | variables, text=True)
    pushed = set(re.findall(r"^pushed (\S+)$", output, re.MULTILINE))
    assert len(pushed) == 5
    assert set(re.findall(rf"(?:oci://)?{REGISTRY}/[\w/:.-]+", GUIDE.text())) == pushed

    (deployment,) = render("raftkv", "system", chart=tmp_path / f"dist/raftkv-operator-{RELEASE}.tgz").of("Deployment")
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    assert container.pop("image") == f"{REGISTRY}/raftkv:{RELEASE}"
    assert f"{REGISTRY}/raftkv" in str(container), "new clusters must default to the same repository"


def test_the_guide_installs_this_release_of_the_chart_and_the_plugin():
    name = tomllib.loads((ROOT / "operator/pyproject.toml").read_text())["project"]["name"].replace("-", "_")
    assert f"/releases/download/v{RELEASE}/{name}-{RELEASE}-py3-none-any.whl" in GUIDE.text()
    assert set(re.findall(r"--version ([\d.]+)", GUIDE.text())) == {RELEASE}
