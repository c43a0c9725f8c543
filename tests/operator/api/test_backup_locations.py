"""Backup locations, and the settings with which helper pods connect to a cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import cel
import jsonschema_rs
import pytest
import yaml
from raftkv_node.backup.storage.locations import open_storage, split_file
from raftkv_operator.api.location import MESSAGE_ONE_PLACE, BackupLocation
from raftkv_operator.api.tls import Tls
from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.resources.client_settings import client_settings

_CRD = next(yaml.safe_load_all((Path(__file__).parents[3] / "deploy/crd-backups.yaml").read_text()))
SCHEMA = _CRD["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["to"]
S3 = {"bucket": "prod", "path": "raftkv/demo", "endpoint": "https://s3.example.com:9000", "region": "eu-1"}


def _env(location: BackupLocation) -> dict[str, Any]:
    return {one["name"]: one.get("value") or one["valueFrom"]["secretKeyRef"] for one in location.env()}


def test_a_volume_location_yields_its_path_and_mount() -> None:
    found = BackupLocation.parse({"volume": {"claimName": "backups", "path": "demo"}})
    assert found.place("one.db") == "/backups/demo/one.db"
    assert found.shown("one.db") == "backups:demo/one.db"
    assert found.volumes()[0]["persistentVolumeClaim"] == {"claimName": "backups"}
    assert found.mounts(read_only=True) == [{"name": "backups", "mountPath": "/backups", "readOnly": True}]
    assert found.env() == []
    assert BackupLocation.parse({"volume": {"claimName": "backups"}}).place() == "/backups"


def test_an_s3_location_yields_a_valid_url_without_credentials() -> None:
    found = BackupLocation.parse({"s3": {**S3, "secretName": "keys", "caSecretName": "own-ca", "style": "path"}})
    place = found.place("one.db")
    assert place == (
        "s3://prod/raftkv/demo/one.db?endpoint=https://s3.example.com:9000&region=eu-1&style=path"
        "&ca=/etc/raftkv/storage/ca.crt"
    )
    assert found.shown("one.db") == "s3://prod/raftkv/demo/one.db"
    assert _env(found)["AWS_SECRET_ACCESS_KEY"] == {"name": "keys", "key": "AWS_SECRET_ACCESS_KEY"}
    assert _env(found)["AWS_EC2_METADATA_DISABLED"] == "true"
    assert found.volumes()[0]["secret"]["secretName"] == "own-ca"
    open_storage(split_file(BackupLocation.parse({"s3": S3}).place("one.db"))[0])


@pytest.mark.parametrize(
    ("path", "beside"), [("raftkv/demo/one.db", "raftkv"), ("raftkv/one.db", "raftkv"), ("demo/one.db", ""), ("a", "")]
)
def test_a_backup_destination_is_derived_from_an_existing_backup_location(path: str, beside: str) -> None:
    for spec in ({"s3": {**S3, "secretName": "keys", "path": path}}, {"volume": {"claimName": "c", "path": path}}):
        to = BackupLocation.parse(spec).beside("demo")
        assert BackupLocation.parse(to.to_spec()) == to
        (kind,) = spec
        assert to.to_spec()[kind].pop("path", "") == beside


def _refused(value: dict[str, Any]) -> bool:
    """Returns whether an API server would reject the location."""
    if not jsonschema_rs.is_valid(SCHEMA, value):
        return True
    if not cel.evaluate(SCHEMA["x-kubernetes-validations"][0]["rule"], {"self": value}):
        return True
    rule = SCHEMA["properties"]["s3"]["properties"]["path"]["x-kubernetes-validations"][0]["rule"]
    return any("path" in one and not cel.evaluate(rule, {"self": one["path"]}) for one in value.values())


@pytest.mark.parametrize(
    "value",
    [
        {},
        {"s3": S3, "volume": {"claimName": "backups"}},
        {"volume": {"claimName": "backups", "path": "../other"}},
        {"volume": {"claimName": "backups", "path": "/absolute"}},
        {"s3": {**S3, "path": "a?endpoint=http://other"}},
        {"s3": {**S3, "endpoint": "https://user:word@host"}},
        {"s3": {**S3, "endpoint": "https://host/?ca=/etc/shadow"}},
        {"s3": {**S3, "bucket": "No/Bucket"}},
    ],
)
def test_the_crd_rejects_an_invalid_location(value: dict[str, Any]) -> None:
    assert _refused(value)


def test_the_parser_rejects_invalid_locations_without_relying_on_the_crd() -> None:
    assert not _refused({"s3": S3})
    with pytest.raises(ValueError, match=MESSAGE_ONE_PLACE):
        BackupLocation.parse({})
    with pytest.raises(ValueError, match=r"\.\."):
        BackupLocation.parse({"volume": {"claimName": "backups", "path": "a/.."}})


def test_endpoints_list_followers_before_the_leader_and_omit_unready_members() -> None:
    members = [
        {"number": 1, "role": "Leader", "ready": True},
        {"number": 2, "role": "Voter", "ready": True},
        {"number": 3, "role": "Voter", "ready": False},
        {"number": 4, "role": "Standby", "ready": True},
        {"number": 5, "ready": True},
    ]
    found = client_settings(ClusterSpec(), Names("prod", "demo"), members)
    hosts = [f"demo-{number}-0.demo-peers.prod.svc" for number in (4, 2, 1)]
    assert found.arguments[0] == f"--endpoints={','.join(f'{host}:2379' for host in [*hosts, 'demo.prod.svc'])}"


def test_backup_clients_use_tls_once_every_ready_member_accepts_it() -> None:
    names, spec = Names("prod", "demo"), ClusterSpec(tls=Tls())
    ready = {"role": "Voter", "ready": True}
    moving = [{"number": 1, **ready, "tls": True}, {"number": 2, **ready}]
    assert not any("https" in word or "cert" in word for word in client_settings(spec, names, moving).arguments)
    found = client_settings(spec, names, [{**one, "tls": True} for one in moving])
    assert found.arguments[0].startswith("--endpoints=https://demo-1-0.demo-peers.prod.svc:2379,https://")
    assert found.arguments[2:] == tuple(
        f"--{name}=/etc/raftkv/client-tls/{file}"
        for name, file in (("cacert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key"))
    )
    assert [one["secret"]["secretName"] for one in found.volumes] == ["demo-admin", "demo-tls-client"]


def test_pods_that_call_the_admin_api_mount_the_admin_token_secret() -> None:
    found = client_settings(ClusterSpec(), Names("prod", "demo"), [])
    assert found.arguments[:2] == ("--endpoints=https://demo.prod.svc:2379", "--token-file=/etc/raftkv/admin/token")
    assert [one["secret"]["secretName"] for one in found.volumes] == ["demo-admin", "demo-tls-client"]
    assert [one["mountPath"] for one in found.mounts] == ["/etc/raftkv/admin", "/etc/raftkv/client-tls"]
