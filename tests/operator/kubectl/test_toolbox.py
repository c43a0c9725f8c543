"""``kubectl raftkv toolbox-manifest``: the pod has the files and the network access that its variables promise."""

import json
import re

import pytest
from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.kubectl import main
from raftkv_operator.resources import common
from raftkv_operator.resources.network_policy import network_policy

from tests.support.operator.kubectl_server import server

__all__ = ["server"]  # fixtures


@pytest.fixture(autouse=True)
def running_image(server):
    for pod in server.record["pods"]:
        pod["spec"]["containers"] = [{"name": "node", "image": "running:0.10.0"}]


@pytest.fixture
def toolbox(server, capsys):
    def build(*flags):
        assert main.main(["toolbox-manifest", "demo", *flags]) == 0
        return json.loads(capsys.readouterr().out)

    return build


def variables(pod):
    return {one["name"]: one.get("value", one.get("valueFrom")) for one in pod["spec"]["containers"][0]["env"]}


def secrets_of(pod, variable):
    """Returns the Secret and the key behind each file that a variable names."""
    volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
    mounted = {mount["mountPath"]: volumes[mount["name"]] for mount in pod["spec"]["containers"][0]["volumeMounts"]}
    files = re.findall(r"(/etc/\S+)/(\S+)", variables(pod)[variable])
    return [f"{mounted[directory]['secret']['secretName']}/{key}" for directory, key in files]


def add_schedule(server, **spec):
    answer = server.answer
    server.answer = lambda path: {"spec": spec} if path.endswith("schedules/nightly") else answer(path)


def test_the_pod_has_the_image_that_runs_even_if_the_spec_names_a_missing_one(server, toolbox):
    server.record["cluster"]["spec"]["version"] = "9.9.9"
    assert toolbox()["spec"]["containers"][0]["image"] == "running:0.10.0"


def test_each_member_is_an_endpoint_once_even_if_none_is_ready(server, toolbox):
    members = server.record["cluster"]["status"]["members"]
    for member in members:
        member["ready"] = False
    found = variables(toolbox())
    endpoints = ",".join(f"https://demo-{member['number']}-0.{found['DOMAIN']}:2379" for member in members)
    assert found["CLUSTER"].split()[0] == f"--endpoints={endpoints}"


def test_a_cluster_without_a_status_is_reached_through_its_service(server, toolbox):
    del server.record["cluster"]["status"]
    assert variables(toolbox())["CLUSTER"].split()[0] == "--endpoints=https://demo.shop.svc:2379"


def test_every_file_in_a_variable_comes_from_the_matching_secret(server, toolbox):
    server.record["cluster"]["spec"] |= {"tls": {}, "auth": {"users": [{"name": "shop"}]}}
    for member in server.record["cluster"]["status"]["members"]:
        member["tls"] = True
    s3 = {"bucket": "backups", "secretName": "s3", "caSecretName": "s3-ca"}
    add_schedule(server, cluster="demo", to={"s3": s3, "encryption": {"secretName": "keys"}})
    pod = toolbox("--schedule=nightly")
    assert secrets_of(pod, "CLUSTER") == [f"demo-tls-client/{key}" for key in ("ca.crt", "tls.crt", "tls.key")]
    assert secrets_of(pod, "TOKEN_FILE") == ["demo-admin/token"]
    assert secrets_of(pod, "LOGIN") == ["demo-user-root/password"]
    assert secrets_of(pod, "ARCHIVE") == ["s3-ca/ca.crt"]
    assert secrets_of(pod, "DECRYPT") == ["keys/keys.txt"]
    assert variables(pod)["AWS_SECRET_ACCESS_KEY"]["secretKeyRef"]["name"] == "s3"
    assert secrets_of(toolbox("--user=shop"), "LOGIN") == ["demo-user-shop/password"]


def test_the_network_policy_admits_the_pod_as_a_client_but_not_as_a_member(toolbox):
    spec = ClusterSpec.parse({"replicas": 3, "networkPolicy": {"clients": []}})
    policy = network_policy(common.Owner(Names("shop", "demo"), "uid", 1), spec.network_policy, None)
    labels = toolbox()["metadata"]["labels"].items()
    admitted = [
        rule["ports"][0]["port"]
        for rule in policy["spec"]["ingress"]
        if any(peer["podSelector"]["matchLabels"].items() <= labels for peer in rule.get("from", ()))
    ]
    assert admitted == [2379]


def test_the_scratch_directory_can_be_a_volume(toolbox):
    (scratch,) = (
        one for one in toolbox("--size=3Gi", "--storage-class=fast")["spec"]["volumes"] if "secret" not in one
    )
    claim = scratch["ephemeral"]["volumeClaimTemplate"]["spec"]
    assert (claim["resources"]["requests"]["storage"], claim["storageClassName"]) == ("3Gi", "fast")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--user=shop", "one of: root, app"),
        ("--schedule=weekly", "kubectl get rkvbs"),
        ("--schedule=nightly", "of demo"),
    ],
)
def test_an_unknown_user_or_schedule_is_rejected(server, capsys, flag, message):
    add_schedule(server, cluster="other")
    assert main.main(["toolbox-manifest", "demo", flag]) == main.EXIT_FAILED
    output = capsys.readouterr()
    assert not output.out and message in output.err
