"""docs/disaster-recovery.md as printed: a namespace is deleted, and only the bucket and the keys remain."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import grpc
import pytest
import yaml
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.util.revisions import MIN_GAP

from tests.deployment.cluster.shell import Workstation
from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, service_address, settled, wait_until
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.watch_checks import first_response_after_resume
from tests.support import procedures
from tests.support.backup.keys import new_key
from tests.support.backup.s3_server import KEY, SECRET, s3_server, use_test_credentials
from tests.support.server.processes import RAFTKV
from tests.support.writer import Connect

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Site:
    """A namespace that follows the page, and an application that uses the Secret of the user app."""

    def __init__(self, kubectl: Kubectl, directory: Path, endpoint: str) -> None:
        self.kubectl, self._directory, self._endpoint = kubectl, directory, endpoint
        self._workstation = Workstation(kubectl, directory)
        if not (directory / "keys.txt").exists():
            (directory / "keys.txt").write_text(new_key())

    def moved_to(self, kubectl: Kubectl) -> Site:
        """Returns another namespace with the same bucket and the same files on the workstation."""
        return Site(kubectl, self._directory, self._endpoint)

    def credentials(self) -> list[str]:
        data = self.kubectl.get("secret", "demo-user-app")["data"]
        return [data["ca.crt"], data["password"]]

    def is_stalled_with(self, reason: str) -> bool:
        conditions = self.kubectl.get("rkv/demo").get("status", {}).get("conditions", ())
        return any((one["type"], one["reason"]) == ("Stalled", reason) for one in conditions)

    def run(self, command: str) -> str:
        return self._workstation.run(command.replace("=KEY_ID", f"={KEY}").replace("=SECRET_KEY", f"={SECRET}"))

    def recover(self, *, restore: bool = True, replicas: int = 3, wait: bool = True) -> None:
        (manifest,) = procedures.PREPARE_FOR_DISASTER.steps()
        cluster, schedule = yaml.safe_load_all(manifest.replace("https://s3.example.com", self._endpoint))
        cluster["spec"]["replicas"] = replicas
        if not restore:
            del cluster["spec"]["bootstrap"]
        (self._directory / "demo.yaml").write_text(yaml.safe_dump_all([cluster, schedule]))
        *steps, ready, _ = procedures.RECOVER_FROM_BUCKET.steps()
        for step in (*steps, ready) if restore and wait else steps:
            self.run(step)

    def status(self, kind: str = "rkv/demo") -> dict:
        return self.kubectl.get(kind)["status"]

    def put(self, key: bytes, connect: Connect | None = None) -> int:
        with (connect or client_of(self.kubectl, "demo"))(service_address(self.kubectl, "demo")) as channel:
            return rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=key), timeout=30).header.revision

    def keys(self) -> list[bytes]:
        with client_of(self.kubectl, "demo")(service_address(self.kubectl, "demo")) as channel:
            request = rpc_pb2.RangeRequest(key=b"/", range_end=b"0")
            return [kv.key for kv in rpc_pb2_grpc.KVStub(channel).Range(request, timeout=30).kvs]

    def lose_everything(self, revision: int) -> None:
        """Deletes the namespace once the archive has this revision, and creates it again."""
        place = f"s3://backups/prod/demo?endpoint={self._endpoint}"
        archive = [f"archive-{self.status()['clusterID']}", str(revision)]

        def is_archived() -> bool:
            rows = (
                line.split()
                for line in subprocess.check_output([RAFTKV, "snapshot", "list", place], text=True).splitlines()
            )
            return any(row[:3:2] == archive for row in rows)

        wait_until("the revision in the archive", is_archived, START_SECONDS)
        self.kubectl.run("label", "namespace", self.kubectl.namespace, "raftkv.dev/deletion-protection=disabled")
        self.kubectl.run("delete", "namespace", self.kubectl.namespace, f"--timeout={START_SECONDS:.0f}s")
        self.kubectl.run("create", "namespace", self.kubectl.namespace)


@pytest.fixture
def site(own_processes: Kubectl, tmp_path: Path) -> Iterator[Site]:
    """The S3 server is on loopback, so pods must be local processes."""
    with (
        s3_server(tmp_path / "s3") as server,
        use_test_credentials(tmp_path),
        own_namespace(own_processes.kubeconfig) as inside,
    ):
        server.bucket("backups")
        yield Site(inside, tmp_path, server.endpoint)


def test_the_same_manifest_starts_empty_on_the_first_day_and_restores_after_a_disaster(site: Site) -> None:
    log = procedures.RECOVER_FROM_BUCKET.steps()[-1]
    site.recover()
    assert "creating an empty cluster" in site.run(log)
    site.run("kubectl wait --for=condition=Ready rkvbs/nightly --timeout=3m")
    site.put(b"/first")
    old_login, served = client_of(site.kubectl, "demo"), site.put(b"/second")
    assert served < MIN_GAP
    site.lose_everything(served)

    site.recover()
    procedures.RECOVER_FROM_BUCKET.check_output(log, site.run(log))
    with pytest.raises(grpc.RpcError):
        site.put(b"/stale", old_login)
    assert first_response_after_resume(site.kubectl, "demo", served + 1).compact_revision > served
    assert site.keys() == [b"/first", b"/second"]
    assert site.put(b"/third") > served + MIN_GAP
    site.run("kubectl wait --for=condition=Ready rkvbs/nightly --timeout=3m")
    assert "earlierFiles" not in site.status("rkvbs/nightly")


def test_another_namespace_recovers_with_the_saved_secrets_by_the_printed_commands(site: Site) -> None:
    save, create = procedures.KEEP_SECRETS.steps()
    site.recover(replicas=1)
    site.run("kubectl wait --for=condition=Ready rkvbs/nightly --timeout=3m")
    served, credentials = site.put(b"/first"), site.credentials()
    site.run(save)
    site.lose_everything(served)
    with own_namespace(site.kubectl.kubeconfig) as inside:
        other = site.moved_to(inside)
        other.run(create)
        other.recover(replicas=1, wait=False)
        for reason in ("NameConflict", "EarlierDataFound"):
            wait_until(reason, partial(other.is_stalled_with, reason), START_SECONDS)
            other.run(other.status()["remedy"]["command"])
        other.run("kubectl wait --for=condition=Ready rkv/demo --timeout=3m")
        assert (other.keys(), other.credentials()) == ([b"/first"], credentials)
        assert other.put(b"/second") > served + MIN_GAP


def test_an_empty_start_is_reported_and_both_printed_remedies_work(site: Site) -> None:
    stalled, show, confirm = procedures.EMPTY_START.steps()
    site.recover(restore=False, replicas=1)
    site.run("kubectl wait --for=condition=Ready rkv/demo --timeout=3m")
    site.lose_everything(site.put(b"/earlier"))

    site.recover(restore=False, replicas=1)
    site.run(stalled)
    empty = site.status()["clusterID"]
    site.run(site.run(show))
    wait_until("the restore", lambda: site.status()["clusterID"] != empty and settled(site.kubectl, 1), START_SECONDS)
    assert site.keys() == [b"/earlier"]
    site.lose_everything(site.put(b"/restored"))

    site.recover(restore=False, replicas=1)
    site.run(stalled)
    site.run(confirm.replace("0372fc26fdc53975", site.status()["clusterID"]))
    site.run("kubectl wait --for=condition=Stalled=false rkv/demo --timeout=3m")
    wait_until("the archiver's new flag", lambda: _archives_afresh(site.kubectl), START_SECONDS)
    site.lose_everything(site.put(b"/afresh"))

    site.recover(replicas=1)
    assert site.keys() == [b"/afresh"]


def _archives_afresh(kubectl: Kubectl) -> bool:
    (pod,) = kubectl.pods("app.kubernetes.io/name=raftkv-archive")
    return "--afresh" in pod["spec"]["containers"][0]["args"] and pod["status"]["phase"] == "Running"
