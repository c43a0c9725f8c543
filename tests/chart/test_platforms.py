"""The chart under Flux, with unusual security contexts, and after a node failure."""

import re
from pathlib import Path

import pytest
import yaml
from raftkv_operator.resources.network_policy import OPERATOR_PODS_VARIABLE, operator_peer

from tests.chart.helm import CHART, helm, missing_prerequisite, render

pytestmark = pytest.mark.skipif(missing_prerequisite() is not None, reason=missing_prerequisite() or "")
LABEL_VALUE = re.compile(r"[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?")


def operator_pod(release):
    (deployment,) = release.of("Deployment")
    return deployment["spec"]["template"]


@pytest.mark.slow
@pytest.mark.parametrize("version", ["0.3.0+1a2b3c4d5e6f.2", f"0.3.0+{'a' * 40}.1"])
def test_labels_are_valid_if_the_chart_version_has_semver_build_metadata(tmp_path, version):
    helm("package", str(CHART), "--version", version, "--app-version", version, "--destination", str(tmp_path))
    (package,) = tmp_path.glob("*.tgz")
    objects = [
        one for one in yaml.safe_load_all(helm("template", "raftkv", str(package), "--set=crds.install=false")) if one
    ]
    values = {value for one in objects for value in one["metadata"].get("labels", {}).values()}
    assert any(value.startswith("raftkv-operator-0.3.0_") for value in values)
    assert [value for value in values if not LABEL_VALUE.fullmatch(value)] == []


@pytest.mark.slow
def test_false_and_zero_in_security_contexts_are_honoured():
    pod_context = {"runAsNonRoot": False, "runAsUser": 0, "fsGroup": 0}
    context = {"readOnlyRootFilesystem": False, "capabilities": {"add": ["NET_BIND_SERVICE"]}}
    release = render("raftkv", "system", {"podSecurityContext": pod_context, "securityContext": context})
    (test_pod,) = (one for one in release.hooks if one["kind"] == "Pod")
    for pod in (operator_pod(release)["spec"], test_pod["spec"]):
        assert pod["securityContext"] == {**pod_context, "seccompProfile": {"type": "RuntimeDefault"}}
        assert pod["containers"][0]["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": False,
            "capabilities": {"add": ["NET_BIND_SERVICE"], "drop": ["ALL"]},
        }


def test_the_operator_is_evicted_as_soon_as_its_node_is_unreachable():
    plain = yaml.safe_load((Path(__file__).parents[2] / "deploy/operator.yaml").read_text())
    tolerations = operator_pod(render("raftkv", "system"))["spec"]["tolerations"]
    assert tolerations == plain["spec"]["template"]["spec"]["tolerations"]
    seconds = {one["key"]: one["tolerationSeconds"] for one in tolerations if one["effect"] == "NoExecute"}
    assert seconds == {"node.kubernetes.io/unreachable": 0, "node.kubernetes.io/not-ready": 30}


def test_network_policies_select_the_operator_pods_when_name_override_is_set():
    pod = operator_pod(render("mine", "system", {"nameOverride": "store"}))
    variables = {one["name"]: one.get("value") for one in pod["spec"]["containers"][0]["env"]}
    peer = operator_peer(variables[OPERATOR_PODS_VARIABLE])
    assert peer["podSelector"]["matchLabels"] == pod["metadata"]["labels"]
    assert peer["namespaceSelector"]["matchLabels"] == {"kubernetes.io/metadata.name": "system"}
