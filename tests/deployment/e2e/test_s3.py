"""A backup is saved to a real S3-compatible server while a client writes, and is restored to another cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.deployment.e2e.kube import START_SECONDS, Kubectl
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.backup.s3_server import KEY, SECRET, s3_server
from tests.support.writer import History

pytestmark = [pytest.mark.slow, pytest.mark.long]

_NAME = "to-s3"


@pytest.fixture
def bucket(own_processes: Kubectl, tmp_path: Path) -> Iterator[dict[str, Any]]:
    """The bucket in a custom resource's format. Its server is on loopback, so pods must be local processes."""
    keys = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
    with s3_server(tmp_path / "s3") as server:
        own_processes.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": _NAME}, "stringData": keys})
        yield {"bucket": server.bucket("backups"), "endpoint": server.endpoint, "secretName": _NAME}
        own_processes.run("delete", "rkvb", _NAME, "--ignore-not-found")
        own_processes.run("delete", "secret", _NAME)


def test_a_cluster_under_writes_is_saved_to_s3_and_restored_from_there(
    kubectl: Kubectl, bucket: dict[str, Any], new_cluster: Callable[..., Trial]
) -> None:
    source = new_cluster("uploaded", logBuffer=DISK)
    kind = {"apiVersion": "raftkv.dev/v1alpha1", "kind": "RaftKVBackup", "metadata": {"name": _NAME}}
    with source.under_writes() as load:
        before = dict(load.writer.history.acknowledged)
        kubectl.apply({**kind, "spec": {"cluster": source.name, "to": {"s3": {**bucket, "path": "prod"}}}})
        kubectl.run("wait", f"rkvb/{_NAME}", "--for=condition=Complete", f"--timeout={START_SECONDS:.0f}s")
    history, place = load.writer.history, kubectl.get("rkvb", _NAME)["status"]["place"]
    assert before and place.startswith("s3://backups/prod/uploaded/")
    restore = {"from": {"s3": {**bucket, "path": place.removeprefix("s3://backups/")}}}
    again = new_cluster("downloaded", logBuffer=DISK, bootstrap={"restore": restore})
    again.create()
    later = {key: value for key, value in {**history.acknowledged, **history.maybe}.items() if key not in before}
    check_writes(kubectl, again.name, History(before, later))
    assert place in again.status()["identity"]["origin"]
    assert again.status()["clusterID"] != source.status()["clusterID"]
