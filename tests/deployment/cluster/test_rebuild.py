"""A rebuilt image with an unchanged tag is rolled out with the manual's commands, while a client writes.

The tests cannot download packages, so a rebuild here is the product's image with one more file.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.deployment.cluster import hosts, setup
from tests.deployment.cluster.setup import NAMESPACE, RELEASE, VERSION
from tests.deployment.cluster.shell import Workstation, shell
from tests.deployment.cluster.workloads import start_archive
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.image.build import build
from tests.support import procedures

_REBUILT = "raftkv-test-rebuilt:latest"
_ORIGINALS = {"raftkv-operator": "raftkv-test-operator:latest", "raftkv-node": "raftkv-test-node:latest"}
_IMAGES = ("ctr", "--namespace=k8s.io", "images")


@pytest.fixture
def marker(tmp_path: Path) -> Iterator[str]:
    """Loads a rebuilt image onto the workers, under a name that no pod uses. Yields the name of its new file."""
    context, name = tmp_path / "image", uuid.uuid4().hex
    context.mkdir()
    (context / "Dockerfile").write_text(f"FROM raftkv-test\nCOPY Dockerfile /{name}\n")
    setup.load_images(hosts.running_workers(), build(context, _REBUILT, ""))
    try:
        yield name
    finally:
        _move_tags(_ORIGINALS)
        setup.install_chart(restart=True)


@pytest.fixture
def demo(new_cluster: Callable[..., Trial]) -> Trial:
    trial = new_cluster("demo", logBuffer=DISK)
    trial.create()
    start_archive(trial)
    return trial


def _move_tags(images: dict[str, str]) -> None:
    for worker in hosts.running_workers():
        for repository, image in images.items():
            setup.tag_image(worker, image, repository, VERSION)


def _publish_digest() -> str:
    """Makes the image available by its digest, as a push does. The workers' tags still name the old images."""
    source, workers = f"docker.io/library/{_REBUILT}", hosts.running_workers()
    rows = hosts.execute(workers[0], *_IMAGES, "list").splitlines()
    (digest,) = (row.split()[2] for row in rows if row.startswith(f"{source} "))
    names = [f"docker.io/library/{repository}@{digest}" for repository in _ORIGINALS]
    for worker in workers:
        hosts.execute(worker, *_IMAGES, "tag", "--force", source, *names)
    return digest


def _have_file(kubectl: Kubectl, selector: str, name: str) -> list[bool]:
    pods = [pod["metadata"]["name"] for pod in kubectl.pods(selector)]
    return [name in kubectl.run("exec", pod, "--", "ls", "/", check=False) for pod in pods]


def _wait_for_rollout(demo: Trial, marker: str) -> None:
    system, label = Kubectl(demo.kubectl.kubeconfig, NAMESPACE), "app.kubernetes.io/instance"
    demo.wait("the operator", lambda: _have_file(system, f"{label}={RELEASE}", marker) == [True] * 2)
    demo.wait("the members and the archiver", lambda: _have_file(demo.kubectl, f"{label}=demo", marker) == [True] * 4)
    demo.check_no_member_replaced()


def test_a_digest_rolls_out_a_rebuild_although_the_nodes_have_the_old_tag(
    marker: str, demo: Trial, workstation: Workstation
) -> None:
    upgrade_operator, set_digest, wait, show = procedures.ROLL_OUT_REBUILD.steps()
    digest, pods = _publish_digest(), demo.pods()
    with demo.under_more_writes():
        shell(upgrade_operator, {"DIGEST": digest})
        assert demo.pods() == pods, "the operator's new image restarts no member"
        workstation.run(set_digest, {"DIGEST": digest})
        workstation.run(wait)
        assert _have_file(demo.kubectl, "raftkv.dev/cluster=demo", marker) == [True] * 3, "the wait ended early"
        _wait_for_rollout(demo, marker)
        assert workstation.run(show).count(digest) == 4


def test_restarts_roll_out_a_rebuild_that_was_loaded_onto_the_nodes(
    marker: str, demo: Trial, workstation: Workstation
) -> None:
    _move_tags(dict.fromkeys(_ORIGINALS, _REBUILT))
    with demo.under_more_writes():
        for command in procedures.RESTART_ON_REBUILD.steps():
            workstation.run(command)
        _wait_for_rollout(demo, marker)
