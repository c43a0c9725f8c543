"""An operator that is limited to namespaces keeps managing the others when it loses access to one."""

import sys

import pytest
import yaml
from raftkv_playground.apply import apply, documents
from raftkv_playground.client import SERVICE_ACCOUNTS, Resource

from tests.support.operator.processes import RAFTKV, ROOT, Operator, api
from tests.support.operator.world import NAME, sample
from tests.support.polling import wait_until

__all__ = ["api"]  # fixture

pytestmark = pytest.mark.slow

BINDINGS = Resource("rbac.authorization.k8s.io", "v1", "rolebindings", "RoleBinding", True)
WITH_SHORT_INTERVALS = """
from raftkv_operator import main, watches
watches.COMPARE_SECONDS = watches.NAMESPACE_RETRY_SECONDS = 2
raise SystemExit(main.main())
"""


def grant_access(api, namespace):
    binding = {
        "metadata": {"name": "operator"},
        "roleRef": {"apiGroup": BINDINGS.group, "kind": "ClusterRole", "name": "raftkv-operator"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "operator"}],
    }
    api.ask(lambda client: client.create(BINDINGS, binding, namespace))


def create_cluster(api, namespace, name):
    body = {"metadata": {"name": name}, "spec": {**sample(1), "paused": True}}
    api.ask(lambda client: client.create(RAFTKV, body, namespace))


@pytest.fixture
def operator(api, tmp_path):
    """An operator for the namespaces `a` and `b`, which has access only to `a`."""
    api.install()
    roles = [item for item in documents([ROOT / "deploy" / "rbac.yaml"]) if item["kind"] == "ClusterRole"]
    namespaces = [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}} for name in "ab"]
    for item in (*roles, *namespaces):
        api.ask(lambda client, item=item: apply(client, item))
    grant_access(api, "a")
    api.ask(lambda client: client.create(SERVICE_ACCOUNTS, {"metadata": {"name": "operator"}}, "default"))
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
    issued = api.ask(lambda c: c.create(SERVICE_ACCOUNTS, request, "default", name="operator", subresource="token"))
    config = yaml.safe_load(api.config.read_text())
    config["users"][0]["user"] = {"token": issued["status"]["token"]}
    (tmp_path / "config").write_text(yaml.safe_dump(config))
    program = (sys.executable, "-c", WITH_SHORT_INTERVALS)
    running = Operator(tmp_path / "log", tmp_path / "config", ("--namespace=a", "--namespace=b"), program)
    yield running
    running.process.kill()
    running.process.wait()
    print(running.log.read_text())


def test_a_forbidden_namespace_is_reported_and_retried_while_the_others_are_managed(api, operator):
    def wait_for_metric(text):
        wait_until(text, lambda: text in operator.health("metrics")[1])

    for namespace in "ab":
        create_cluster(api, namespace, NAME)
    wait_for_metric(f'cluster="{NAME}",namespace="a"')
    wait_for_metric('watched_namespace="b"} 0')
    code, message = operator.health("readyz")
    assert code == 200 and "cannot watch namespace b: Forbidden" in message

    grant_access(api, "b")
    wait_for_metric(f'cluster="{NAME}",namespace="b"')
    wait_for_metric('watched_namespace="b"} 1')

    api.ask(lambda client: client.delete(BINDINGS, "operator", "b"))
    wait_for_metric('watched_namespace="b"} 0')
    create_cluster(api, "a", "later")
    wait_for_metric('cluster="later",namespace="a"')
    assert ',namespace="b"' not in operator.health("metrics")[1]

    api.ask(lambda client: client.delete(BINDINGS, "operator", "a"))
    wait_for_metric('watched_namespace="a"} 0')
    assert 'cluster="' not in operator.health("metrics")[1]
    assert (operator.health("healthz")[0], operator.health("readyz")[0]) == (200, 503)
    assert operator.stop() == 0
    assert operator.log.read_text().count("cannot watch namespace b") == 2
