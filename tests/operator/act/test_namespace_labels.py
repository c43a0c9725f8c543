"""The label of namespaces with retained claims follows the watch, and a failed write affects no other namespace."""

import asyncio

import pytest
from raftkv_operator.act import namespace_labels
from raftkv_operator.act.namespace_labels import NamespaceLabels
from raftkv_operator.api.constants import LABEL_CLUSTER
from raftkv_operator.api.deletion_protection import NAMESPACE_LABEL
from raftkv_operator.observe.interfaces import CLAIMS, KubeError

FORBIDDEN = KubeError(403, "Forbidden", "denied")


class Api:
    """Holds the claims, and the value of each namespace's label."""

    def __init__(self):
        self.claims, self.labels, self.denied, self.writes = [], {}, set(), []
        self.task = NamespaceLabels(self)

    def add(self, namespace, *, watched=True):
        metadata = {"namespace": namespace, "name": "data", "labels": {LABEL_CLUSTER: "demo"}}
        self.claims.append({"metadata": metadata, "spec": {"volumeName": "volume"}})
        if watched:
            self.task.observe(self.claims[-1], deleted=False)

    def reconcile(self, *, resync=False):
        asyncio.run(self.task.reconcile(resync=resync))

    async def select(self, resource, namespace, selector):
        if resource is CLAIMS:
            return [claim for claim in self.claims if claim["metadata"]["namespace"] == namespace]
        if "" in self.denied:
            raise FORBIDDEN
        return [{"metadata": {"name": name, "labels": {selector: value}}} for name, value in self.labels.items()]

    async def merge(self, resource, namespace, name, patch):
        self.writes.append(name)
        if name in self.denied:
            raise FORBIDDEN
        self.labels[name] = patch["metadata"]["labels"][NAMESPACE_LABEL]
        self.labels = {name: value for name, value in self.labels.items() if value is not None}


def test_a_restarted_operator_removes_only_the_labels_of_namespaces_whose_claims_are_gone():
    api = Api()
    api.labels = {"shop": "demo", "emptied": "demo"}
    api.add("shop", watched=False)
    api.reconcile(resync=True)
    assert (api.labels, api.writes) == ({"shop": "demo"}, ["emptied"])


def test_a_namespace_that_cannot_be_deleted_is_not_labelled():
    api = Api()
    api.add("kube-system")
    api.reconcile(resync=True)
    assert not api.writes


@pytest.mark.parametrize(("denied", "labelled"), [("bank", {"shop": "demo"}), ("", {})], ids=["patch", "list"])
def test_a_denied_request_is_logged_once_and_retried(denied, labelled, caplog):
    api = Api()
    api.denied.add(denied)
    api.add("bank")
    api.add("shop")
    for resync in (False, False, True):
        api.reconcile(resync=resync)
    assert api.labels == labelled and caplog.text.count("cannot maintain") == 1
    assert api.writes.count("bank") == (2 if denied else 0)
    api.denied.clear()
    api.reconcile(resync=True)
    assert api.labels == {"bank": "demo", "shop": "demo"}


@pytest.mark.parametrize("trigger", ["watch", "resync"])
def test_the_running_task_reacts_to_a_deleted_claim_and_restores_a_removed_label(trigger, monkeypatch):
    monkeypatch.setattr(namespace_labels, "RESYNC_SECONDS", 0.01 if trigger == "resync" else 3600)
    api = Api()

    async def expect(labels):
        while api.labels != labels:
            await asyncio.sleep(0.001)

    async def scenario():
        running = asyncio.create_task(api.task.run())
        await asyncio.sleep(0)
        api.add("shop")
        await expect({"shop": "demo"})
        if trigger == "watch":
            api.task.observe(api.claims.pop(), deleted=True)
        else:
            api.labels.clear()
        await expect({} if trigger == "watch" else {"shop": "demo"})
        running.cancel()

    asyncio.run(asyncio.wait_for(scenario(), 30))
