"""``kubectl raftkv salvage-manifest``, with the StatefulSets that the operator builds."""

from __future__ import annotations

import json

import pytest
from raftkv_node.cli.parsers import salvage_parser
from raftkv_operator.api.log_buffer import BufferState, LogBuffer
from raftkv_operator.api.types import ClusterSpec, Names, Object
from raftkv_operator.kubectl import main, salvage
from raftkv_operator.resources import common, member

from tests.support.operator.kubectl_server import Server, server

__all__ = ["server"]  # fixtures

_ON_HOST = LogBuffer("PersistentMemory", "/mnt/pmem0/raftkv")


def _stopped(buffer: LogBuffer) -> Object:
    spec, owner = ClusterSpec(tolerations=({"key": "storage"},)), common.Owner(Names("shop", "demo"), "uid", 1)
    host = "node-2" if buffer.host_path else ""
    return member.stateful_set(spec, owner, 1, replicas=0, host=host, pinned=False, buffers=BufferState(buffer))


@pytest.mark.parametrize(
    "buffer", [LogBuffer(), _ON_HOST, LogBuffer("LocalDisk", claim_suffix="abc"), LogBuffer("Memory")]
)
def test_the_pod_mounts_the_members_volumes_read_only_at_the_same_paths(buffer: LogBuffer) -> None:
    original = _stopped(buffer)["spec"]["template"]["spec"]
    pod = salvage.pod(_stopped(buffer), None, with_log_buffer=True)["spec"]
    (container,), (node,) = pod["containers"], original["containers"]
    *inputs, output = container["volumeMounts"]
    assert inputs == [
        {**mount, "readOnly": True} for mount in node["volumeMounts"] if mount["name"] in ("data", "ring")
    ]
    assert [volume["name"] for volume in pod["volumes"]] == [mount["name"] for mount in (*inputs, output)]
    assert str(salvage_parser().parse_args(container["args"][1:]).output.parent) == output["mountPath"]
    assert ("node-2" in str(pod.get("affinity"))) == bool(buffer.host_path)
    assert all(pod[field] == original[field] for field in ("tolerations", "securityContext"))
    assert container["image"] == node["image"]
    for volume in pod["volumes"][:-1]:
        assert "persistentVolumeClaim" not in volume or volume["persistentVolumeClaim"]["readOnly"]


@pytest.mark.slow
def test_the_command_requires_a_stopped_member_and_applies_its_flags(
    server: Server, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    objects, answer = {"demo-1": _stopped(_ON_HOST), "demo-1-0": {"kind": "Pod"}}, server.answer
    monkeypatch.setattr(server, "answer", lambda path: objects.get(path.rpartition("/")[2]) or answer(path))

    def refusal(name: str) -> str:
        assert main.main(["salvage-manifest", "demo", name]) == main.EXIT_FAILED
        return capsys.readouterr().err

    assert "not a member" in refusal("other") and "not found" in refusal("7") and "has not stopped" in refusal("1")
    del objects["demo-1-0"]
    flags = ["--size=3Gi", "--storage-class=fast", "--image=newer", "--without-log-buffer"]
    assert main.main(["salvage-manifest", "demo", "demo-1", *flags]) == 0
    claim, pod = (item["spec"] for item in json.loads(capsys.readouterr().out)["items"])
    assert (claim["resources"]["requests"]["storage"], claim["storageClassName"]) == ("3Gi", "fast")
    assert [item["persistentVolumeClaim"]["claimName"] for item in pod["volumes"]] == ["data-demo-1", "salvage-demo-1"]
    assert pod["containers"][0]["image"] == "newer" and "affinity" not in pod
    objects["demo-1"]["spec"]["replicas"] = 1
    assert "has not stopped" in refusal("1")
