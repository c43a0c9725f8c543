"""The Job that compares disk mode with a log buffer, run as the manual describes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import yaml

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import conditions
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, wait_until
from tests.deployment.e2e.trials import Trial
from tests.support import procedures

_MANIFEST = "deploy/bench/log-buffer.yaml"


def test_the_job_cleans_up_and_prints_a_section_that_a_cluster_accepts(
    kubectl: Kubectl, new_cluster: Callable[..., Trial], tmp_path: Path
) -> None:
    apply, logs, delete = (f"{step} --namespace {kubectl.namespace}" for step in procedures.BENCH_JOB.steps())
    node = kubectl.get("nodes")["items"][-1]["metadata"]["name"]
    edited = tmp_path / "job.yaml"
    edited.write_text((hosts.ROOT / _MANIFEST).read_text().replace("NODE", node))
    shell(apply, {_MANIFEST: str(edited)})

    def outcome() -> set[str]:
        return conditions(kubectl.get("job", "log-buffer-bench")).keys() & {"Complete", "Failed"}

    wait_until("the end of the Job", lambda: bool(outcome()), 600)
    report = shell(logs)
    print(report)
    assert outcome() == {"Complete"}, report
    assert not list(hosts.local_disk(node).glob("raftkv-bench-*"))
    shell(delete)
    wait_until("the deletion of the claim", lambda: not kubectl.get("pvc")["items"], START_SECONDS)

    trial = new_cluster("pasted", replicas=1, **yaml.safe_load(report.rpartition("\n\n")[2])["spec"])
    trial.create()
    assert trial.status()["durability"] == "kernel"
