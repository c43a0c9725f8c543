"""The ways in which docs/connect.md reaches the README's cluster, run with the page's own files and commands."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deployment.cluster import hosts, setup
from tests.deployment.cluster.shell import Workstation
from tests.deployment.cluster.workloads import build_python_image
from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, ScenarioError, wait_until
from tests.deployment.e2e.secure_clients import SECRET_RELOAD_SECONDS, secret_data
from tests.support import procedures
from tests.support.connection_guide import application_files

_RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"
_SECRET = "demo-user-app"


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubectl]:
    """The namespace of a cluster with the README's manifest."""
    _push, _install, manifest, apply, wait, *_ = procedures.README_DEPLOY.steps()
    directory = tmp_path_factory.mktemp("readme")
    (directory / "demo.yaml").write_text(manifest)
    with own_namespace() as kubectl:
        Workstation(kubectl, directory).run(f"{apply}; {wait}")
        yield kubectl


@pytest.fixture(scope="module")
def project(demo: Kubectl, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the application's files. The workers have its image."""
    manifest, copy_client, build, push, *_ = procedures.DEPLOY_APPLICATION.steps()
    directory = tmp_path_factory.mktemp("project")
    base = build_python_image(directory / "base")
    (directory / "client").symlink_to(hosts.ROOT / "client")
    (directory / "shop").mkdir()
    for name, text in {**application_files(), "deployment.yaml": manifest}.items():
        (directory / "shop" / name).write_text(text.replace("python:3.13-slim", base))
    workstation = Workstation(demo, directory)
    workstation.run(copy_client, {"-r": "-rH"})
    workstation.run(build, {"docker build": "docker build --network=host"})
    setup.load_images(hosts.running_workers(), push.split()[-1])
    return directory


def _deploy(kubectl: Kubectl, project: Path) -> None:
    """Deploys the application, and waits for its first write."""
    *_, apply, wait, logs = procedures.DEPLOY_APPLICATION.steps()
    (expected,) = procedures.DEPLOY_APPLICATION.output(logs)
    workstation = Workstation(kubectl, project)
    workstation.run(f"{apply}; {wait}")
    wait_until("the application's write", lambda: expected in workstation.run(logs), START_SECONDS)


def test_etcdctl_needs_the_plugins_variables_to_write_through_a_port_forward(demo: Kubectl, tmp_path: Path) -> None:
    forward, log_in, put, get = procedures.USE_ETCDCTL.steps()
    workstation = Workstation(demo, tmp_path)
    with workstation.forwarding(forward):
        assert workstation.run(f"{log_in}; {put}; {get}").split() == ["OK", "config/colour", "blue"]
        with pytest.raises(ScenarioError, match="user name is empty"):
            workstation.run(f"{log_in}; {get}", {"demo": "demo --no-login"})


def test_the_application_writes_and_follows_a_new_password_without_a_restart(demo: Kubectl, project: Path) -> None:
    _deploy(demo, project)
    old = secret_data(demo, _SECRET)["password"]
    demo.run("delete", "secret", _SECRET, "--wait=false")
    wait_until("a new password", lambda: secret_data(demo, _SECRET)["password"] != old, START_SECONDS)
    new = secret_data(demo, _SECRET)["password"].decode()
    mounted = ("exec", "deployment/shop", "--", "cat", "/bindings/demo/password")
    wait_until("the updated mount", lambda: demo.run(*mounted) == new, SECRET_RELOAD_SECONDS)
    demo.run("wait", "rkv/demo", "--for=condition=AuthEnforced", f"--timeout={START_SECONDS:.0f}s")
    writes = demo.run("logs", "deployment/shop").count("wrote")
    wait_until("more writes", lambda: demo.run("logs", "deployment/shop").count("wrote") > writes + 1, START_SECONDS)
    (pod,) = demo.pods("app=shop")
    assert pod["status"]["containerStatuses"][0]["restartCount"] == 0


def test_a_copy_of_the_secret_works_in_another_namespace_and_does_not_block_its_deletion(
    demo: Kubectl, project: Path
) -> None:
    (copy,) = procedures.COPY_SECRET.steps()
    with own_namespace() as other:
        other.run("label", "--overwrite", "namespace", other.namespace, _RESTRICTED)
        namespaces = {
            "namespace default": f"namespace {demo.namespace}",
            "namespace shop": f"namespace {other.namespace}",
        }
        for _ in range(2):  # The same command updates the copy.
            Workstation(demo, project).run(copy, namespaces)
        _deploy(other, project)
        assert secret_data(other, _SECRET) == secret_data(demo, _SECRET)
        metadata = other.get("secret", _SECRET)["metadata"]
        assert not metadata.keys() & {"labels", "annotations", "ownerReferences", "finalizers"}
        other.run("delete", "namespace", other.namespace, f"--timeout={START_SECONDS:.0f}s")
