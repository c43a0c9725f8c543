"""Following the advice in a CRD's message keeps a default cluster's data, its backups and the application's login."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_operator.api.access import DEFAULT_AUTH
from raftkv_operator.api.options import RELEASE

from tests.deployment.e2e.kube import (
    CLIENT_PORT,
    START_SECONDS,
    Kubectl,
    ScenarioError,
    cluster,
    member_pods,
    settled,
    wait_until,
)
from tests.deployment.e2e.restore_checks import CLAIM, claim_volume, resource
from tests.deployment.e2e.secure_clients import client_of
from tests.support.operator.advice import ADVICE, Advice
from tests.support.operator.omissions import REFUSAL, REFUSED, Omission

pytestmark = [pytest.mark.slow, pytest.mark.long]

Spec = dict[str, Any]
CLUSTER, BACKUP, SCHEDULE = "RaftKVCluster", "RaftKVBackup", "RaftKVBackupSchedule"
STATED_AUTH = {**DEFAULT_AUTH, "managed": True}
NEVER_READY = ("tls.issuerRef", "tls.secretName", "auth.users[].clientCertificate", "auth.rootClientCertificate")
"""Fields whose cases lack an issuer, a Secret or ``tls.clientCertAuth`` before the edit."""
MAX_REFUSALS = 3
_NUMBERS = count(1)


class Owner:
    """Edits the manifests of a default cluster that has one key, one backup and a schedule with a backup."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl, self.name = kubectl, f"advised{next(_NUMBERS)}"
        target = resource(BACKUP, self.name, self.name)["spec"]
        schedule = {**target, "schedule": "@yearly", "immediate": True}
        self.specs: dict[str, Spec] = {CLUSTER: {"replicas": 1}, BACKUP: target, SCHEDULE: schedule}
        """The spec of each kind that the cases start from."""

    def create(self) -> None:
        claim_volume(self._kubectl)
        self.accept(CLUSTER, {})
        self.wait_until_reconciled()
        self._connect = client_of(self._kubectl, self.name)
        with self._channel() as channel:
            rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=b"kept", value=b"data"), timeout=START_SECONDS)
        self.accept(BACKUP, {})
        self.accept(SCHEDULE, {})
        wait_until("two backups", lambda: len(self._backups()) == 2, START_SECONDS)
        self._saved = self._backups(), self._files()
        assert len(self._files()) == 2

    def remove(self) -> None:
        self._kubectl.run("delete", "rkvbs,rkvb", self.name, "--ignore-not-found")
        self._kubectl.run("delete", "rkv", self.name, "--wait=false")

    def submit(self, kind: str, fields: Spec, without: str = "") -> str:
        """Applies a spec with these fields. Returns the API server's first message, or an empty string."""
        spec = {name: value for name, value in (self.specs[kind] | fields).items() if name != without or name in fields}
        try:
            self._kubectl.apply(
                {"apiVersion": "raftkv.dev/v1alpha1", "kind": kind, "metadata": {"name": self.name}, "spec": spec}
            )
        except ScenarioError as error:
            return str(error).strip()
        return ""

    def accept(self, kind: str, fields: Spec) -> None:
        assert self.submit(kind, fields) == ""

    def wait_until_reconciled(self, *, ready: bool = True) -> None:
        def is_observed() -> bool:
            found = cluster(self._kubectl, self.name)
            return bool(found["status"]["observedGeneration"] == found["metadata"]["generation"])

        wait_until(self.name, lambda: settled(self._kubectl, 1, self.name) if ready else is_observed(), START_SECONDS)

    def check_nothing_is_lost(self) -> None:
        """Reads with the credentials that the application got when the cluster was created."""
        self.wait_until_reconciled()
        with self._channel() as channel:
            found = rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"kept"), timeout=START_SECONDS)
        assert [record.value for record in found.kvs] == [b"data"]
        backups, files = self._saved
        assert backups <= self._backups() and files <= self._files()
        assert self._kubectl.get("rkvbs", self.name)

    def _channel(self) -> grpc.Channel:
        (host,) = member_pods(self._kubectl, self.name).values()
        return self._connect(f"{host}:{CLIENT_PORT}")

    def _backups(self) -> set[str]:
        ours = (item for item in self._kubectl.get("rkvb")["items"] if item["spec"]["cluster"] == self.name)
        return {item["metadata"]["uid"] for item in ours if item.get("status", {}).get("revision")}

    def _files(self) -> set[str]:
        paths = (self._kubectl.folder / "state" / "volumes").glob(f"*/prod/{self.name}/*.db")
        return {path.name for path in paths}


def _owner(kubectl: Kubectl) -> Iterator[Owner]:
    if not (kubectl.folder / "state" / "volumes").parent.is_dir():
        pytest.skip("reads the backup volume, which is not on this machine")
    found = Owner(kubectl)
    found.create()
    yield found
    found.remove()


@pytest.fixture(scope="module")
def shared_owner(kubectl: Kubectl) -> Iterator[Owner]:
    """One cluster for the cases that end where they began."""
    yield from _owner(kubectl)


@pytest.fixture
def new_owner(kubectl: Kubectl) -> Iterator[Owner]:
    yield from _owner(kubectl)


def with_app(fields: Spec) -> Spec:
    """Adds the user app and its role to ``auth``."""
    auth = fields["auth"]
    lists = {
        name: [*DEFAULT_AUTH[name], *(entry for entry in auth.get(name, ()) if entry["name"] != "app")][::-1]
        for name in ("users", "roles")
    }
    return {**fields, "auth": auth | lists}


def adapted(fields: Spec, owner: Owner, kind: str) -> Spec:
    """Returns a case's fields for the owner's cluster and its backup volume."""
    result = {name: value for name, value in fields.items() if name not in ("replicas", "cluster")}
    if "to" in result:
        result["to"] = {**result["to"], "volume": {"claimName": CLAIM, "path": "prod"}}
    if "schedule" in result:
        result["schedule"] = owner.specs[kind]["schedule"]
    return with_app(result) if result.get("auth", {}).keys() & {"users", "roles"} else result


OMISSIONS = [*REFUSED, Omission("auth", "auth: {enabled: true, managed: false}")]


@pytest.mark.parametrize("case", OMISSIONS, ids=[case.field for case in OMISSIONS])
def test_the_advice_for_a_removed_field_loses_nothing(shared_owner: Owner, case: Omission) -> None:
    owner, kind, top = shared_owner, case.kind, case.field.partition(".")[0]
    before, fields = (adapted(spec, owner, kind) for spec in case.specs())
    if top == "auth":
        owner.specs[CLUSTER]["auth"] = STATED_AUTH
        owner.accept(CLUSTER, {})
        if before["auth"].get("managed") is not False:
            # The edit must omit only the case's field. Omitting app as well would delete that user on purpose.
            before, fields = with_app(before), with_app(fields) if "auth" in fields else fields
    owner.accept(kind, before)
    owner.wait_until_reconciled(ready=case.field not in NEVER_READY)
    message = owner.submit(kind, fields, without=top)
    assert f" {case.field}{REFUSAL}" in message
    for _ in range(MAX_REFUSALS):
        fields = case.remedied(message, fields)
        if "List those that must stay in auth.users" in message:
            fields = with_app(fields)
        if not (message := owner.submit(kind, fields, without=top)):
            break
    assert message == ""
    owner.check_nothing_is_lost()
    if top == "version":
        owner.specs[CLUSTER]["version"] = RELEASE
    if message := owner.submit(kind, {}):  # the field's parent is protected too
        owner.accept(kind, case.remedied(message, {}))
        owner.accept(kind, {})


@pytest.mark.parametrize("case", ADVICE, ids=[case.words for case in ADVICE])
def test_the_advice_for_an_invalid_spec_loses_nothing(new_owner: Owner, case: Advice) -> None:
    before, rejected, corrected = case.fields()
    new_owner.accept(case.kind, before)
    assert case.words in new_owner.submit(case.kind, rejected)
    new_owner.accept(case.kind, corrected)
    new_owner.check_nothing_is_lost()
