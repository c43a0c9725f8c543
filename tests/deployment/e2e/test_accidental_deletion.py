"""The manual's recoveries from accidental deletions, with real members. `make e2e-cluster` also runs them."""

import re
import signal

import grpc
import pytest
import yaml
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.host_control import own_namespace, require_disposable_cluster
from tests.deployment.e2e.kube import CLIENT_PORT, member_pods
from tests.deployment.e2e.secure_clients import tls_client
from tests.deployment.e2e.trials import Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support import procedures
from tests.support.writer import insecure_channel

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_orphaned_members_keep_serving_and_are_adopted_without_a_restart(kubectl, new_cluster):
    trial = new_cluster("orphaned")
    trial.create()
    with trial.under_more_writes():
        pods = trial.pods()
        kubectl.run("delete", "rkv", trial.name, "--cascade=orphan", "--timeout=120s")
        trial.wait_for_writes()
        trial.create()
        assert trial.pods() == pods
    trial.remove()
    assert not trial.claims(), "the new resource controls the members, so whenDeleted applies again"


def test_the_procedure_recovers_a_deleted_namespace_with_undrained_log_buffers(kubectl, tmp_path):
    require_disposable_cluster()
    (retain,) = procedures.RETAIN_VOLUMES.steps()
    create, claim, release, bind, apply, stalled, show, adopt, ready = procedures.RECOVER_NAMESPACE.steps()
    manifest = tmp_path / "manifest.yaml"
    with own_namespace(kubectl.kubeconfig) as inside:

        def run(command, placeholders=None):
            place = f"kubectl --kubeconfig={inside.kubeconfig} --namespace={inside.namespace} "
            return shell(command, {"kubectl ": place, **(placeholders or {})})

        trial = Trial(inside, "demo", storage={})
        trial.create()
        with trial.under_more_writes() as load:
            run(retain)
        cluster_id, claims = trial.status()["clusterID"], inside.get("pvc")["items"]
        _delete_namespace_without_draining(trial)

        run(create, {"NAMESPACE": inside.namespace})
        for old in claims:
            manifest.write_text(_fill(claim, old))
            run(release, {"VOLUME": old["spec"]["volumeName"]})
            run(bind, {"claim.yaml": str(manifest)})
        manifest.write_text(yaml.safe_dump(trial.resource))
        run(apply, {"demo.yaml": str(manifest)})
        run(stalled)
        assert f"Adopt {cluster_id}" in run(show)
        assert inside.run("logs", "-l", "app.kubernetes.io/name=raftkv-disk-inspection").count("undrained") == 3
        run(adopt, {"0372fc26fdc53975": cluster_id})
        run(ready)

        members = member_pods(inside, "demo")
        assert sorted(members) == ["demo-1-0", "demo-2-0", "demo-3-0"]
        check_writes(inside, "demo", load.writer.stop())
        for connect in (insecure_channel, tls_client(inside, "demo", anonymous=True)):
            with connect(f"{members['demo-1-0']}:{CLIENT_PORT}") as channel, pytest.raises(grpc.RpcError):
                rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"/"), timeout=10)
        run(retain, {"Retain": "Delete"})


def _delete_namespace_without_draining(trial):
    kubectl, pods = trial.kubectl, trial.pods()
    for pod in pods:
        trial.signal(pod, signal.SIGSTOP)
    kubectl.run("label", "namespace", kubectl.namespace, "raftkv.dev/deletion-protection=disabled")
    kubectl.run("delete", "namespace", kubectl.namespace, "--wait=false")
    kubectl.run("delete", "pod", *pods, "--grace-period=1", "--ignore-not-found")
    trial.wait("the deletion", lambda: not kubectl.run("get", "namespace", kubectl.namespace, "--ignore-not-found"))


def _fill(template, claim):
    values = {
        "CLAIM": claim["metadata"]["name"],
        "VOLUME": claim["spec"]["volumeName"],
        "CLASS": claim["spec"]["storageClassName"],
        "CAPACITY": claim["status"]["capacity"]["storage"],
    }
    return re.sub("|".join(values), lambda found: values[found[0]], template)
