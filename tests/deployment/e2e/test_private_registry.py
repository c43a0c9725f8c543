"""With an image from a registry that requires a login, all pods of a cluster get the credentials, even backup pods."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable

import pytest

from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.writer import History

pytestmark = [pytest.mark.slow, pytest.mark.long]

_HOST, _LOGIN = "registry.example.com", "robot:secret"
_CLAIM = "private-backups"


def test_members_backups_and_restores_pull_with_the_secret(
    own_processes: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    kubectl = own_processes
    registries = kubectl.folder / "state" / "registries"
    registries.mkdir(exist_ok=True)
    (registries / _HOST).write_text(_LOGIN)
    image: dict[str, object] = {"repository": f"{_HOST}/team/raftkv"}
    trial = new_cluster("private", logBuffer=DISK, image=image)
    trial.apply()
    trial.wait("the registry's message", lambda: trial.status_contains(_HOST, "401 Unauthorized"))
    logins = {"auths": {_HOST: {"auth": base64.b64encode(_LOGIN.encode()).decode()}}}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "registry"}}
    kubectl.apply(
        {**secret, "type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": json.dumps(logins)}},
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": _CLAIM},
            "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
        },
    )
    image["pullSecrets"] = [{"name": "registry"}]
    with trial.under_writes() as load:
        saved = dict(load.writer.history.acknowledged)
        backup = {"apiVersion": "raftkv.dev/v1alpha1", "kind": "RaftKVBackup", "metadata": {"name": "private"}}
        kubectl.apply({**backup, "spec": {"cluster": "private", "to": {"volume": {"claimName": _CLAIM}}}})
        kubectl.run("wait", "rkvb/private", "--for=condition=Complete", "--timeout=180s")
        again = new_cluster("pulled", replicas=1, image=image, bootstrap={"restore": {"backup": "private"}})
        again.create()
    later = {**load.writer.history.acknowledged, **load.writer.history.maybe}
    may = {key: value for key, value in later.items() if key not in saved}
    check_writes(kubectl, "pulled", History(saved, may))
