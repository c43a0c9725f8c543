"""docs/disaster-recovery.md as printed: a namespace is deleted, and only the bucket and the keys remain."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.util.revisions import MIN_GAP

from tests.deployment.e2e.disaster_site import DisasterSite, bucket_and_namespace
from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, service_address, settled, wait_until
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.watch_checks import first_response_after_resume
from tests.support import procedures
from tests.support.writer import Connect

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Site(DisasterSite):
    """A namespace that follows the page, and an application that uses the Secret of the user app."""

    def moved_to(self, kubectl: Kubectl) -> Site:
        """Returns another namespace with the same bucket and the same files on the workstation."""
        return Site(kubectl, self._directory, self._endpoint)

    def credentials(self) -> list[str]:
        data = self.kubectl.get("secret", "demo-user-app")["data"]
        return [data["ca.crt"], data["password"]]

    def is_stalled_with(self, reason: str) -> bool:
        conditions = self.kubectl.get("rkv/demo").get("status", {}).get("conditions", ())
        return any((one["type"], one["reason"]) == ("Stalled", reason) for one in conditions)

    def recover(self, *, restore: bool = True, replicas: int = 3, wait: bool = True) -> None:
        self.save_recovery_manifest(replicas=replicas, **({} if restore else {"bootstrap": None}))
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


@pytest.fixture
def site(own_processes: Kubectl, tmp_path: Path) -> Iterator[Site]:
    with bucket_and_namespace(own_processes, tmp_path) as (inside, endpoint):
        yield Site(inside, tmp_path, endpoint)


def test_the_same_manifest_starts_empty_on_the_first_day_and_restores_after_a_disaster(site: Site) -> None:
    log = procedures.RECOVER_FROM_BUCKET.steps()[-1]
    site.recover()
    assert "creating an empty cluster" in site.run(log)
    site.run("kubectl wait --for=condition=Ready rkvbs/nightly --timeout=3m")
    site.put(b"/first")
    old_login, served = client_of(site.kubectl, "demo"), site.put(b"/second")
    assert served < MIN_GAP
    site.lose_namespace(served)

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
    site.lose_namespace(served)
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
    site.lose_namespace(site.put(b"/earlier"))

    site.recover(restore=False, replicas=1)
    site.run(stalled)
    empty = site.status()["clusterID"]
    site.run(site.run(show))
    wait_until("the restore", lambda: site.status()["clusterID"] != empty and settled(site.kubectl, 1), START_SECONDS)
    assert site.keys() == [b"/earlier"]
    site.lose_namespace(site.put(b"/restored"))

    site.recover(restore=False, replicas=1)
    site.run(stalled)
    site.run(confirm.replace("0372fc26fdc53975", site.status()["clusterID"]))
    site.run("kubectl wait --for=condition=Stalled=false rkv/demo --timeout=3m")
    wait_until("the archiver's new flag", lambda: _archives_afresh(site.kubectl), START_SECONDS)
    site.lose_namespace(site.put(b"/afresh"))

    site.recover(replicas=1)
    assert site.keys() == [b"/afresh"]


def _archives_afresh(kubectl: Kubectl) -> bool:
    (pod,) = kubectl.pods("app.kubernetes.io/name=raftkv-archive")
    return "--afresh" in pod["spec"]["containers"][0]["args"] and pod["status"]["phase"] == "Running"
