"""An encrypted archive under the operator, and a restore in place from it."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from pyrage import x25519

from tests.deployment.e2e.host_control import FOREIGN
from tests.deployment.e2e.kube import START_SECONDS, Kubectl
from tests.deployment.e2e.restore_checks import (
    CLAIM,
    check_saved,
    claim_volume,
    resource,
    wait_for_new_cluster,
    writing,
)
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.backup.keys import new_key

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.mark.skipif(FOREIGN, reason="reads the volume, which is not on this machine")
def test_a_restore_in_place_stops_no_member_until_the_decryption_key_is_available(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    claim_volume(kubectl)
    for name in ("right-keys", "wrong-keys"):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}
        kubectl.apply({**secret, "stringData": {"keys.txt": new_key()}})
    trial = new_cluster("sealed", replicas=1, logBuffer=DISK)
    trial.create()
    old, pod = trial.status()["clusterID"], kubectl.get("pod", "sealed-1-0")["metadata"]["uid"]
    with writing(trial) as writer:
        history = writer.stop()
    schedule = resource("RaftKVBackupSchedule", "sealed", trial.name, archive={"every": "1s", "drillEvery": "1h"})
    schedule["spec"]["to"] |= {"encryption": {"secretName": "right-keys"}, "compress": True}
    kubectl.apply(schedule)
    kubectl.run("wait", "rkvbs/sealed", "--for=condition=RestoreVerified", f"--timeout={START_SECONDS:.0f}s")

    def request(secret: str) -> None:
        volume = {"claimName": CLAIM, "path": f"prod/sealed/archive-{old}"}
        source = {"volume": volume, "encryption": {"secretName": secret}}
        trial.patch({"recovery": {"clusterID": old, "backTo": {"from": source}}})

    request("wrong-keys")
    trial.wait("the key error", lambda: "is encrypted with a key" in trial.status()["message"])
    assert kubectl.get("pod", "sealed-1-0")["metadata"]["uid"] == pod
    request("right-keys")
    wait_for_new_cluster(trial, old)
    check_writes(kubectl, trial.name, history)
    kubectl.run("delete", "rkvbs", "sealed")
    check_saved(trial, old, history)
    (directory,) = (kubectl.folder / "state" / "volumes").glob("*/prod/sealed")
    files = [file for file in directory.rglob("*") if file.suffix in (".db", ".snapshot", ".entries")]
    assert {file.suffix for file in files} >= {".db", ".snapshot"}
    assert all(file.read_bytes().startswith(b"age-encryption.org/") for file in files)


def test_a_backup_to_a_public_key_is_restored_in_place_once_the_private_key_is_added(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    claim_volume(kubectl)
    key, secret = x25519.Identity.generate(), {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "public"}}
    public = {"recipients.txt": str(key.to_public())}
    kubectl.apply({**secret, "stringData": public})
    trial = new_cluster("offline", replicas=1, logBuffer=DISK)
    trial.create()
    old, pod = trial.status()["clusterID"], kubectl.get("pod", "offline-1-0")["metadata"]["uid"]
    with writing(trial) as writer:
        history = writer.stop()
    backup = resource("RaftKVBackup", "offline", trial.name)
    backup["spec"]["to"] |= {"encryption": {"secretName": "public", "encryptTo": "Recipients"}}
    kubectl.apply(backup)
    completed = ("wait", "rkvb/offline", "--for=condition=Complete", f"--timeout={START_SECONDS:.0f}s")
    kubectl.run(*completed)
    backup["metadata"]["annotations"] = kubectl.get("rkvb", "offline")["metadata"]["annotations"]
    kubectl.run("delete", "rkvb/offline")
    kubectl.create(backup)
    kubectl.run(*completed)
    assert "is not verified" in kubectl.get("rkvb", "offline")["status"]["message"]

    trial.patch({"recovery": {"clusterID": old, "backTo": {"backup": "offline"}}})
    trial.wait("the missing key", lambda: "keys.txt" in trial.status()["message"])
    assert kubectl.get("pod", "offline-1-0")["metadata"]["uid"] == pod
    kubectl.apply({**secret, "stringData": {**public, "keys.txt": str(key)}})
    wait_for_new_cluster(trial, old)
    check_writes(kubectl, trial.name, history)
