"""The runbooks that an administrator follows from a workstation, run with the pages' own commands."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.deployment.cluster.helpers import condition
from tests.deployment.cluster.shell import Workstation
from tests.deployment.e2e.kube import ScenarioError
from tests.deployment.e2e.trials import DISK, Trial
from tests.support import procedures
from tests.support.store.divergence import diverge
from tests.support.store.page_faults import replace_bytes

_QUOTA_MIB = 16
_RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"


@pytest.fixture
def demo(new_cluster: Callable[..., Trial]) -> Trial:
    trial = new_cluster("demo", logBuffer=DISK, options={"quotaBackendBytes": f"{_QUOTA_MIB}Mi"})
    trial.create()
    return trial


def test_the_toolbox_saves_a_snapshot_of_a_secured_cluster_and_copies_it_out(
    new_cluster: Callable[..., Trial], workstation: Workstation, tmp_path: Path
) -> None:
    create, _wait, _open_shell, list_quotas, save, verify, copy, _delete = procedures.USE_TOOLBOX.steps()
    secured = {"tls": {"clientCertAuth": True}, "networkPolicy": {"clients": []}}
    trial = new_cluster("demo", replicas=1, logBuffer=DISK, quotas=[{"prefix": "/shop/", "maxKeys": 9}], **secured)
    trial.kubectl.run("label", "--overwrite", "namespace", trial.kubectl.namespace, _RESTRICTED)
    trial.create()
    trial.wait("the quota", lambda: condition(trial, "QuotasApplied")["status"] == "True")
    with workstation.toolbox(create.replace(" |", " --size=1Gi |")):
        assert "/shop/" in workstation.run(list_quotas)
        for step in (save, verify, copy):
            workstation.run(step)
        original = workstation.run(f"{procedures.TOOLBOX_PROMPT}sha256sum backup.db").split()[0]
    assert hashlib.sha256((tmp_path / "backup.db").read_bytes()).hexdigest() == original
    trial.wait("the deletion of the scratch volume", lambda: "toolbox" not in trial.kubectl.run("get", "pvc"))


def test_the_runbook_reports_compares_and_ends_a_dispute(demo: Trial, workstation: Workstation, tmp_path: Path) -> None:
    status, logs, report = procedures.FIND_MESSAGE.steps()
    groups, save_first, save_second, compare, choose = procedures.ANNOTATE_DISPUTE.steps()
    with workstation.connected_to("demo-1-0"):
        workstation.run("etcdctl put /config/limit 100")
    claims, (backend,) = demo.claims(), demo.volume_of("demo-1-0").rglob("backend")
    demo.scale(0)
    demo.wait("hibernation", lambda: demo.status()["phase"] == "Hibernated")
    diverge(backend)
    demo.scale(3)
    demo.wait("the dispute", lambda: all(f"demo-{n}" in condition(demo, "DataConsistent")["message"] for n in "123"))

    assert "resolve-dispute" in workstation.run(f"{status} || true")  # The exit code reports the cluster's health.
    demo.wait("the log line", lambda: "the members' digests differ" in workstation.run(logs))
    files = set(tmp_path.iterdir())
    workstation.run(report)
    assert len(set(tmp_path.iterdir()) - files) == 1

    with workstation.toolbox():
        outputs = {step: workstation.run(f"{step} 2>&1") for step in (groups, save_first, save_second, compare)}
    for step, output in outputs.items():
        procedures.ANNOTATE_DISPUTE.check_output(step, output)
    assert "bug" in outputs[compare]
    (dispute,) = re.findall(r"Dispute (\w+)", outputs[groups])
    workstation.run(choose, {"5d1c09be": dispute})
    demo.wait("its end", lambda: "the dispute has ended" in workstation.run(logs) and demo.matches_spec())
    with workstation.connected_to("demo-1-0"):
        assert workstation.run("etcdctl get '' --prefix --keys-only").split() == ["/config/limit"]
    assert demo.claims() == claims


def test_the_runbook_ends_nospace_by_compacting_or_by_raising_the_quota(demo: Trial, workstation: Workstation) -> None:
    compact, alarms, raise_quota = procedures.NO_SPACE.steps()
    (contents,) = procedures.SHOW_CONTENTS.steps()

    def fill() -> None:
        put = "head -c 1M /dev/urandom | etcdctl put /filler/$number"
        with pytest.raises(ScenarioError, match="database space exceeded"):
            workstation.run(f"for number in $(seq {4 * _QUOTA_MIB}); do {put}; done")
        demo.wait("the alarm", lambda: "NOSPACE" in workstation.run(alarms))

    with workstation.connected_to("demo-1-0"):
        fill()
        with workstation.toolbox():
            assert "/filler/" in workstation.run(contents)
        workstation.run("etcdctl del --prefix /filler/")
        workstation.run(compact)
        demo.wait("the end of the alarm", lambda: "NOSPACE" not in workstation.run(alarms))
        workstation.run("etcdctl put /config/limit 100")
        fill()
    claims = set(demo.claims())
    workstation.run(raise_quota)
    demo.wait("larger volumes", lambda: claims.isdisjoint(demo.claims()) and demo.matches_spec())
    with workstation.connected_to(demo.leader()):
        assert "100" in workstation.run("etcdctl put /config/limit 200 --prev-kv")


def test_the_runbook_starts_a_halted_member_again(new_cluster: Callable[..., Trial], workstation: Workstation) -> None:
    (resume,) = procedures.RESUME_HALTED.steps()
    trial = new_cluster("demo")  # The operator halts no member that the quorum needs (J7).
    trial.create()
    pods = set(trial.pods())
    trial.patch({"logBuffer": {"minimumDurability": "power"}})
    trial.wait("the halt", lambda: trial.status_contains("DurabilityTooWeak", "is stopped"))
    trial.wait("the pod's deletion", lambda: len(trial.kubectl.pods("raftkv.dev/cluster=demo")) == 2)
    (halted,) = pods - trial.pods().keys()
    workstation.run(resume, {"demo-1": halted.removesuffix("-0")})
    trial.wait("a new pod", lambda: halted in trial.pods())


def test_the_runbook_restarts_a_damaged_member(new_cluster: Callable[..., Trial], workstation: Workstation) -> None:
    read_hash, approve = procedures.APPROVE_RESTART.steps()
    trial = new_cluster("demo", replicas=1, logBuffer=DISK)
    trial.create()
    pods, (database,) = trial.pods(), trial.volume_of("demo-1-0").rglob("data.mdb")
    with workstation.connected_to("demo-1-0"):
        workstation.run("etcdctl put /config/limit lost-value$(printf %02000d 0)")
        # The member would repair a cached value from its memory. These values evict it.
        workstation.run("for number in $(seq 9); do printf %01048576d 0 | etcdctl put /large/$number; done")
        for name in ("next-commit", "last-commit"):
            workstation.run(f"etcdctl role add {name}")
            trial.wait("the commit", lambda name=name: name.encode() in database.read_bytes())
        assert replace_bytes(database, b"lost-value", b"lost-vague")
        with pytest.raises(ScenarioError):
            workstation.run("etcdctl get /config/limit")
    trial.wait("the damage", lambda: condition(trial, "DataIntact")["status"] == "False")
    old_hash = workstation.run(f"{read_hash}; echo $hash")
    trial.patch({"consensus": {"heartbeatInterval": "150ms"}})
    trial.wait("the new template", lambda: workstation.run(f"{read_hash}; echo $hash") != old_hash)
    trial.wait("the stall", lambda: trial.status_contains("CannotRestart"))
    assert trial.pods() == pods
    workstation.run(f"{read_hash}; {approve}")
    trial.wait("the restart", lambda: trial.pods() != pods)
