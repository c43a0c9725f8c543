"""Brings the real cluster to its desired state: hosts running, images loaded, the chart installed.

Every step skips what is already in place, so the same call creates the cluster and reloads it after a source change.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.chart.helm import CHART, helm
from tests.chart.helm import program as helm_program
from tests.deployment.cluster import hosts
from tests.deployment.cluster.ca import ensure_ca
from tests.deployment.cluster.hosts import CONTROL_PLANE, KUBECONFIG, ROOT, STATE, ClusterError, docker
from tests.deployment.e2e.kube import Kubectl, ScenarioError, wait_until
from tests.deployment.image.build import build, product_image

VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
REGISTRY = "registry.example/team"
"""The registry in the documentation's examples. The hosts have the images under its names too, so nothing is pulled."""
WORKERS = 3
RELEASE, NAMESPACE = "raftkv", "raftkv-system"
PAUSE_IMAGE = "raftkv-test-pause:latest"
"""Holds only /bin/busybox."""
KUBECTL = Kubectl(KUBECONFIG)
CRDS = [f"crd/raftkv{name}.raftkv.dev" for name in ("clusters", "backups", "backupschedules")]
READY_SECONDS = 600
"""Limit of each wait. It is generous, because the machine may be busy."""

_HOST_IMAGE = "raftkv-test-host"
_TARGETS = {"raftkv": "", "raftkv-node": "node", "raftkv-operator": "operator"}
"""Each repository with its stage of the Dockerfile."""
_LOADED = "/var/lib/loaded-images"
"""File on each worker with the IDs of the images that it has."""
_STARTED = time.monotonic()


def report(step: str) -> None:
    """Prints a step with the time since the start."""
    minutes, seconds = divmod(int(time.monotonic() - _STARTED), 60)
    print(f"[{minutes}:{seconds:02d}] {step}", flush=True)


def build_images() -> None:
    """Builds the product's three images and the hosts' image, and downloads the binaries meanwhile."""
    with ThreadPoolExecutor() as pool:
        pending = [pool.submit(hosts.binaries), pool.submit(helm_program)]
        base = f"BASE={product_image('python')}"
        pending.append(pool.submit(_build_host_images, base))
        for target in _TARGETS.values():
            product_image(target)
        for one in pending:
            one.result()


def _build_host_images(base: str) -> None:
    build(hosts.SCRIPTS, _HOST_IMAGE, "host", base)
    build(hosts.SCRIPTS, PAUSE_IMAGE, "pause", base)


def _local_image(repository: str) -> str:
    return repository.replace("raftkv", "raftkv-test", 1) + ":latest"


def _image_ids() -> dict[str, str]:
    return dict(zip(_TARGETS, docker("inspect", "--format={{.Id}}", *map(_local_image, _TARGETS)).split(), strict=True))


def start_hosts(names: Sequence[str]) -> None:
    """Creates the hosts that are missing, and starts those that are stopped or paused."""
    hosts.ensure_network()
    ensure_ca(STATE / "kubernetes" / "pki")
    states = hosts.states()
    for host in names:
        if host not in states:
            hosts.create(host, _HOST_IMAGE)
        elif states[host] == "paused":
            docker("unpause", hosts.container(host))
        elif states[host] != "running":
            hosts.start(host)


def _wait(what: str, started: Sequence[str], *kubectl: str) -> None:
    """Waits until a kubectl command succeeds. Fails early if one of the started hosts exits."""

    def succeeds() -> bool:
        if stopped := [host for host, state in hosts.states().items() if host in started and state != "running"]:
            raise ClusterError(f"{', '.join(stopped)} exited:\n{hosts.log_tails()}")
        KUBECTL.run(*kubectl)
        return True

    try:
        wait_until(what, succeeds, READY_SECONDS)
    except ScenarioError as error:
        raise ClusterError(f"{error}\n{hosts.log_tails()}") from error


def load_images(workers: Sequence[str], *images: str) -> None:
    """Copies images from Docker to the workers' containerd."""
    archive = STATE / "kubernetes" / "images.tar"
    docker("save", f"--output={archive}", *images)

    def load(worker: str) -> None:
        hosts.execute(worker, "ctr", "--namespace=k8s.io", "images", "import", f"/etc/kubernetes/{archive.name}")

    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(load, workers))
    finally:
        archive.unlink()


def tag_image(worker: str, image: str, repository: str, version: str) -> None:
    """Names a loaded image as `make image` does, with and without the example registry."""
    names = [f"{prefix}/{repository}:{version}" for prefix in ("docker.io/library", REGISTRY)]
    hosts.execute(worker, "ctr", "--namespace=k8s.io", "images", "tag", "--force", f"docker.io/library/{image}", *names)


def _load_product(workers: Sequence[str]) -> set[str]:
    """Loads the images that a worker lacks. Returns the repositories of which a worker had an older image."""
    ids = _image_ids()
    loaded = {worker: hosts.execute(worker, "sh", "-c", f"touch {_LOADED}; cat {_LOADED}") for worker in workers}
    outdated = [worker for worker in workers if any(one not in loaded[worker] for one in ids.values())]
    if outdated:
        report(f"loading the images into {', '.join(outdated)}")
        load_images(outdated, PAUSE_IMAGE, *map(_local_image, ids))
    for worker in outdated:
        for repository in ids:
            tag_image(worker, _local_image(repository), repository, VERSION)
        hosts.execute(worker, "sh", "-c", f"echo {' '.join(ids.values())} >{_LOADED}")
    return {repository for repository, one in ids.items() if any(had and one not in had for had in loaded.values())}


def ensure_workers(count: int) -> set[str]:
    """Waits until at least `count` workers are ready. Returns the repositories whose images were replaced."""
    workers = sorted({*hosts.running_workers(), *(hosts.worker_name(number + 1) for number in range(count))})
    started = [CONTROL_PLANE, *workers]
    start_hosts(started)
    admin = STATE / "kubernetes" / "admin.conf"
    try:
        wait_until("the control plane's certificates", admin.exists, READY_SECONDS / 5)
    except ScenarioError as error:
        raise ClusterError(f"{error}\n{hosts.log_tails()}") from error
    shutil.copy(admin, KUBECONFIG)
    KUBECONFIG.chmod(0o600)
    _wait("the API server", started, "get", "--raw=/readyz")
    KUBECTL.run("apply", f"--filename={hosts.SCRIPTS / 'objects.yaml'}")
    nodes = [f"node/{worker}" for worker in workers]
    _wait("ready nodes", started, "wait", "--for=condition=Ready", "--timeout=10s", *nodes)
    _wait("the default service account", started, "get", "serviceaccount", "default")
    return _load_product(workers)


def reset_workers(count: int) -> None:
    """Leaves exactly `count` ready and schedulable workers. The others are stopped, and keep their images."""
    ensure_workers(count)
    workers, states = hosts.workers(), hosts.states()
    KUBECTL.run("uncordon", *workers[:count])
    for worker in workers[count:]:
        if states[worker] == "running":
            KUBECTL.run("drain", worker, "--force", "--delete-emptydir-data", "--disable-eviction", "--timeout=120s")
            hosts.kill(worker)
        KUBECTL.run("delete", "node", worker, "--ignore-not-found")


def install_chart(*, restart: bool = False) -> None:
    """Installs or upgrades the chart, with the operator's and the members' own images.

    `restart` replaces the operator's pods, because a reloaded image keeps its tag.
    """
    options = (f"--namespace={NAMESPACE}", "--create-namespace", "--set=image.repository=raftkv-operator")
    helm("upgrade", "--install", RELEASE, str(CHART), *options, "--reset-values", kubeconfig=KUBECONFIG)
    if restart:
        Kubectl(KUBECONFIG, NAMESPACE).run("rollout", "restart", f"deployment/{RELEASE}")
    wait_for_operator()


def uninstall() -> None:
    """Removes whatever is left of the operator and of `demo`."""
    if KUBECTL.run("get", CRDS[0], "--ignore-not-found"):
        KUBECTL.everywhere("delete", "rkv,rkvbs,rkvb", "--all", "--all-namespaces")
    helm("uninstall", RELEASE, f"--namespace={NAMESPACE}", "--ignore-not-found", kubeconfig=KUBECTL.kubeconfig)
    KUBECTL.run("label", "--overwrite", *CRDS, "raftkv.dev/deletion-protection=disabled", check=False)
    KUBECTL.run("delete", *CRDS, "--ignore-not-found")
    KUBECTL.run("delete", "pvc,secret", "--all")


def wait_for_operator() -> None:
    """Waits until all replicas of the operator are ready."""
    try:
        Kubectl(KUBECONFIG, NAMESPACE).run("rollout", "status", f"deployment/{RELEASE}", "--timeout=280s")
    except ScenarioError as error:
        logs = KUBECTL.everywhere("logs", f"--namespace={NAMESPACE}", f"deployment/{RELEASE}", "--tail=30", check=False)
        raise ClusterError(f"{error}\n{KUBECTL.everywhere('get', 'pods', '--all-namespaces')}{logs}") from error


def _restart_members() -> None:
    """Requests a rolling restart of every RaftKV cluster."""
    plugin = str(Path(sys.executable).with_name("kubectl-raftkv"))
    for cluster in KUBECTL.get("rkv", "--all-namespaces")["items"]:
        name, namespace = cluster["metadata"]["name"], cluster["metadata"]["namespace"]
        report(f"restarting the members of {namespace}/{name}")
        subprocess.run([plugin, "restart", name, f"--namespace={namespace}", f"--kubeconfig={KUBECONFIG}"], check=False)


def up(workers: int) -> None:
    """Creates the cluster, or reloads it with the working tree's sources."""
    report("building the images (about ten minutes without a build cache)")
    build_images()
    report("starting the hosts")
    replaced = ensure_workers(workers)
    report("installing the chart")
    install_chart(restart=bool(replaced))
    if "raftkv-node" in replaced:
        _restart_members()
    report("the cluster is ready")
