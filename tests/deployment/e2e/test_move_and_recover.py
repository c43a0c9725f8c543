"""A default cluster moves to another namespace and is then lost twice, while an application writes throughout.

The manual's steps are the only commands, apart from the disasters.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import grpc
import pytest
import yaml
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.disaster_site import DisasterSite, bucket_and_namespace
from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, cluster, service_address, wait_until
from tests.deployment.e2e.secure_clients import client_of
from tests.support import procedures
from tests.support.writer import Writer

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Application:
    """Writes with a copy of a cluster's Secret. It has one thread, so its history is in the order of the writes."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._client = client_of(kubectl, "demo")
        self.writer = Writer(service_address(kubectl), threads=1, pause_seconds=0.05, connect=self._connect)

    def _connect(self, address: str) -> grpc.Channel:
        return self._client(address)

    def switch(self, kubectl: Kubectl, name: str, *, keeps_credentials: bool = False) -> None:
        if not keeps_credentials:
            self._client = client_of(kubectl, name)
        self.writer.address = service_address(kubectl, name)

    def revisions(self) -> dict[str, int]:
        """Returns the revision of each acknowledged write."""
        return {key: revision for key, (_, revision) in self.writer.history.served.copy().items()}

    def wait_for_writes(self) -> dict[str, int]:
        """Waits for more acknowledged writes, and returns `revisions`."""
        before = self.writer.count()
        wait_until("acknowledged writes", lambda: self.writer.count() > before + 10, START_SECONDS)
        return self.revisions()

    def check_stored(self, expected: dict[str, int]) -> None:
        with self._connect(self.writer.address) as channel:
            request = rpc_pb2.RangeRequest(key=b"/", range_end=b"0", keys_only=True)
            stored = rpc_pb2_grpc.KVStub(channel).Range(request, timeout=30, wait_for_ready=True).kvs
        assert not expected.items() - {(kv.key.decode(), kv.mod_revision) for kv in stored}


class Journey(DisasterSite):
    """The namespace that the manual calls store, and the old one that it calls shop."""

    def __init__(self, old: Kubectl, new: Kubectl, directory: Path, endpoint: str) -> None:
        super().__init__(new, directory, endpoint)
        self.old, self.new = old, new

    def fill(self, text: str) -> str:
        namespaces = {"shop": self.old.namespace, "store": self.new.namespace}
        return super().fill(re.sub(r"\b(shop|store)\b", lambda found: namespaces[found[0]], text))

    def apply_recovery_manifest(self, name: str = "demo", **changed_spec: object) -> None:
        """Follows the steps that create, protect or recover a cluster in the new namespace."""
        self.save_recovery_manifest(name, **changed_spec)
        *steps, _ = procedures.RECOVER_FROM_BUCKET.steps()
        self.run(*(step.replace("rkv/demo", f"rkv/{name}") for step in steps))


@pytest.fixture
def journey(own_processes: Kubectl, tmp_path: Path) -> Iterator[Journey]:
    with bucket_and_namespace(own_processes, tmp_path) as (new, endpoint), own_namespace(new.kubeconfig) as old:
        resource = yaml.safe_load(procedures.COPY_TO_NAMESPACE.steps()[1])
        del resource["spec"]["bootstrap"]
        old.apply(resource)
        old.run("wait", "--for=condition=Ready", "rkv/demo", f"--timeout={START_SECONDS:.0f}s")
        yield Journey(old, new, tmp_path, endpoint)


def _move(journey: Journey, application: Application) -> None:
    copy_secret, manifest, *create = procedures.COPY_TO_NAMESPACE.steps()
    cut_over, taken_over, *close, show, remove_request, delete_secret = procedures.SWITCH_NAMESPACE.steps()
    journey.save("moved.yaml", manifest)
    journey.run(copy_secret, *create)
    assert "ignored" not in str(cluster(journey.new)["status"])
    before = application.wait_for_writes()
    journey.run(cut_over, taken_over)
    application.switch(journey.new, "demo")
    application.check_stored(before)  # The new Secret works at the first attempt.
    wait_until("the source's status", lambda: "has moved" in cluster(journey.old)["status"]["message"], START_SECONDS)
    assert "disarm" not in str(cluster(journey.old)["status"])
    application.wait_for_writes()
    journey.run(*close)
    message = journey.run(show)
    procedures.SWITCH_NAMESPACE.check_output(show, message, journey.fill)
    assert "missing" not in message
    journey.run(remove_request, delete_secret)
    application.check_stored(application.wait_for_writes())
    assert not any("authentication failed" in error for error in application.writer.history.errors.copy())


def test_no_revision_repeats_and_the_move_loses_no_write(journey: Journey) -> None:
    save_secrets, create_secrets = procedures.KEEP_SECRETS.steps()
    other_name = yaml.safe_load(procedures.RECOVER_UNDER_OTHER_NAME.steps()[0].replace("shop", "store"))
    application = Application(journey.old)
    with application.writer:
        _move(journey, application)
        journey.apply_recovery_manifest()
        journey.run(save_secrets)

        archived = application.wait_for_writes()
        journey.lose_namespace(max(archived.values()))
        journey.run(create_secrets)
        journey.apply_recovery_manifest()
        application.switch(journey.new, "demo", keeps_credentials=True)
        application.check_stored(archived)

        recovered = len(application.revisions())
        archived |= dict(list(application.wait_for_writes().items())[recovered:])
        journey.lose_namespace(max(archived.values()))
        journey.apply_recovery_manifest("orders", bootstrap=other_name["spec"]["bootstrap"])
        application.switch(journey.new, "orders")
        application.check_stored(archived)
        application.wait_for_writes()

    served = application.writer.history.served.values()
    assert len({cluster_id for cluster_id, _ in served}) == 4
    assert all(earlier < later for (_, earlier), (_, later) in pairwise(served))
