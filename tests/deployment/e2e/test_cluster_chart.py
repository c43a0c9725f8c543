"""The cluster chart is installed, scaled, uninstalled and installed again with the commands of its README."""

from __future__ import annotations

import pytest
import yaml

from tests.chart.helm import CLUSTER_CHART, helm
from tests.deployment.e2e.kube import START_SECONDS, wait_until
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import DISK
from tests.deployment.e2e.write_checks import check_writes
from tests.support import procedures

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_a_reinstalled_chart_serves_the_retained_data_with_the_same_credentials(kubectl, new_cluster, tmp_path):
    documented, install, wait, scale, uninstall, delete_data = procedures.CLUSTER_CHART.steps()
    trial, values, file = new_cluster("charted", logBuffer=DISK), yaml.safe_load(documented), tmp_path / "values.yaml"
    # Five members share the test's hosts and CPUs. The retention policy keeps its default.
    values["spec"] |= {field: trial.resource["spec"][field] for field in ("scheduling", "consensus", "logBuffer")}
    values["backupSchedule"] = {"schedule": "0 2 * * *", "suspend": True, "to": {"volume": {"claimName": "backups"}}}
    file.write_text(yaml.safe_dump(values))
    paths = {"charts/raftkv-cluster": str(CLUSTER_CHART), "demo-values.yaml": str(file)}

    def run(command):
        program, *words = (paths.get(word, word.replace("demo", trial.name)) for word in command.split())
        if program == "helm":
            helm(*words, f"--namespace={kubectl.namespace}", kubeconfig=kubectl.kubeconfig)
        else:
            kubectl.run(*words)

    run(install)
    run(wait)
    assert kubectl.get("rkvbs", trial.name)["spec"]["cluster"] == trial.name
    connect = client_of(kubectl, trial.name, "root")
    with trial.under_more_writes(connect=connect) as load:
        run(scale)
        trial.replicas = 5
    claims, cluster_id = trial.claims(), trial.status()["clusterID"]

    run(uninstall)
    assert not kubectl.run("get", "rkv,rkvbs", trial.name, "--ignore-not-found")
    wait_until("the members to stop", lambda: not trial.pods(), START_SECONDS)
    assert trial.claims() == claims

    run(f"{install} --set spec.replicas=5")
    run(wait)
    trial.wait("five members", trial.matches_spec)
    assert (trial.claims(), trial.status()["clusterID"]) == (claims, cluster_id)
    check_writes(kubectl, trial.name, load.writer.history, connect)
    with trial.under_more_writes(connect=connect, prefix="/reinstalled/"):
        trial.wait_for_writes()

    run(uninstall)
    run(delete_data)
    assert not trial.claims()
