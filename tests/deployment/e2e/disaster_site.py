"""A namespace and a workstation that follow docs/disaster-recovery.md, and the loss of that namespace."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml

from tests.deployment.cluster.shell import Workstation
from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, cluster, wait_until
from tests.support import procedures
from tests.support.backup.keys import new_key
from tests.support.backup.s3_server import KEY, SECRET, s3_server, use_test_credentials
from tests.support.server.processes import RAFTKV


@contextmanager
def bucket_and_namespace(kubectl: Kubectl, directory: Path) -> Iterator[tuple[Kubectl, str]]:
    """Yields a new namespace and the endpoint of a bucket. That is on loopback, so pods must be local processes."""
    with (
        s3_server(directory / "s3") as server,
        use_test_credentials(directory),
        own_namespace(kubectl.kubeconfig) as inside,
    ):
        server.bucket("backups")
        (directory / "keys.txt").write_text(new_key())
        yield inside, server.endpoint


class DisasterSite:
    """Runs the manual's commands in one namespace. Sites with the same directory share the workstation's files."""

    def __init__(self, kubectl: Kubectl, directory: Path, endpoint: str) -> None:
        self.kubectl, self._directory, self._endpoint = kubectl, directory, endpoint
        self._workstation = Workstation(kubectl, directory)

    def fill(self, text: str) -> str:
        """Replaces the manual's placeholders."""
        text = text.replace("=KEY_ID", f"={KEY}").replace("=SECRET_KEY", f"={SECRET}")
        return text.replace("https://s3.example.com", self._endpoint)

    def run(self, *commands: str) -> str:
        output = ""
        for command in map(self.fill, commands):
            print(time.strftime("%H:%M:%S"), command, flush=True)
            output += self._workstation.run(command)
        return output

    def save(self, name: str, text: str) -> None:
        (self._directory / name).write_text(self.fill(text))

    def save_recovery_manifest(self, name: str = "demo", **changed_spec: object) -> None:
        """Saves the manual's cluster and schedule. A field that is changed to None is omitted."""
        (manifest,) = procedures.PREPARE_FOR_DISASTER.steps()
        resource, schedule = yaml.safe_load_all(manifest)
        resource["metadata"]["name"] = schedule["spec"]["cluster"] = name
        resource["spec"] = {key: value for key, value in (resource["spec"] | changed_spec).items() if value is not None}
        self.save("demo.yaml", yaml.safe_dump_all([resource, schedule]))

    def lose_namespace(self, revision: int) -> None:
        """Deletes the namespace once the archive has this revision, and creates it again."""
        kubectl = self.kubectl
        archive = f"archive-{cluster(kubectl)['status']['clusterID']}"
        listing = [RAFTKV, "snapshot", "list", f"s3://backups/prod/demo?endpoint={self._endpoint}"]

        def is_archived() -> bool:
            lines = subprocess.run(listing, text=True, capture_output=True, check=False).stdout.splitlines()
            revisions = (row[2] for row in map(str.split, lines) if row[:1] == [archive])
            return any(stored.isdigit() and int(stored) >= revision for stored in revisions)

        wait_until("the revision in the archive", is_archived, START_SECONDS)
        kubectl.run("label", "--overwrite", "namespace", kubectl.namespace, "raftkv.dev/deletion-protection=disabled")
        kubectl.run("delete", "namespace", kubectl.namespace, f"--timeout={START_SECONDS:.0f}s")
        kubectl.run("create", "namespace", kubectl.namespace)
