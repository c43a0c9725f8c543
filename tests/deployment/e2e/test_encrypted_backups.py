"""An encrypted archive under the operator, and a restore in place from it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.deployment.e2e.host_control import FOREIGN
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, member_pods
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
    check_writes(member_pods(kubectl, trial.name), history)
    kubectl.run("delete", "rkvbs", "sealed")
    check_saved(trial, old, history)
    (directory,) = (kubectl.folder / "state" / "volumes").glob("*/prod/sealed")
    files = [file for file in directory.rglob("*") if file.suffix in (".db", ".snapshot", ".entries")]
    assert {file.suffix for file in files} >= {".db", ".snapshot"}
    assert all(file.read_bytes().startswith(b"age-encryption.org/") for file in files)
