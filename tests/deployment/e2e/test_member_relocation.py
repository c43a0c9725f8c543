"""Edits move members to other hosts and disks, and one member loses its log buffer, all while a client writes."""

from __future__ import annotations

import itertools
import shutil
import signal
from collections.abc import Iterator

import pytest

from tests.deployment.e2e.host_control import FOREIGN, own_hosts
from tests.deployment.e2e.kube import default_class
from tests.deployment.e2e.trials import Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]

_loads = itertools.count()


@pytest.fixture(scope="module")
def placed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    """Three members with log buffers on separate hosts, and one spare host for each."""
    if FOREIGN:
        pytest.skip("drains hosts, and takes files away on one")
    with own_hosts(tmp_path_factory.mktemp("playground"), 6) as kubectl:
        kubectl.run("label", "node", "--all", "for-placed=yes")
        trial = Trial(kubectl, "placed", "for-placed")
        trial.create()
        yield trial


def _load() -> str:
    return f"/load-{next(_loads)}/"


def _has_moved(trial: Trial, pod: str, home: str) -> bool:
    return pod in trial.pods() and trial.host_of(pod) != home and trial.matches_spec()


def test_a_member_moves_off_a_drained_node_with_its_disk(placed: Trial) -> None:
    """The member drains its log buffer to disk at shutdown, so it loses nothing and needs no snapshot."""
    pod = placed.leader()
    home = placed.host_of(pod)
    with placed.under_more_writes(prefix=_load()):
        placed.kubectl.run("drain", home, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=120s")
        placed.wait("the move", lambda: _has_moved(placed, pod, home))
        placed.check_no_member_replaced()
        placed.kubectl.run("uncordon", home)


def test_a_member_moves_off_a_host_listed_in_leave_hosts(placed: Trial) -> None:
    pod = placed.followers()[0]
    home = placed.host_of(pod)
    with placed.under_more_writes(prefix=_load()):
        others = {name: uid for name, uid in placed.pods().items() if name != pod}
        placed.patch({"scheduling": {"leaveHosts": [home]}})
        placed.wait("the move", lambda: _has_moved(placed, pod, home))
        placed.check_no_member_replaced()
        assert others.items() <= placed.pods().items(), "no other member restarts"
    placed.patch({"scheduling": {"leaveHosts": None}})


def test_members_get_disks_of_another_storage_class(placed: Trial) -> None:
    standard = default_class(placed.kubectl)
    kept = ("provisioner", "parameters", "reclaimPolicy", "volumeBindingMode", "allowVolumeExpansion")
    other = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "other"}}
    placed.kubectl.apply({**other, **{name: standard[name] for name in kept if name in standard}})
    with placed.under_more_writes(prefix=_load()):
        before = set(placed.claims())
        placed.patch({"storage": {"storageClassName": "other"}})
        placed.wait("the reason", lambda: placed.status_contains("storage class standard, but the spec requires other"))
        placed.wait("other disks", lambda: not before & set(placed.claims()) and placed.matches_spec())
    claims = placed.kubectl.get("pvc", "-l", f"raftkv.dev/cluster={placed.name}")["items"]
    assert {claim["spec"]["storageClassName"] for claim in claims} == {"other"}


def test_a_member_without_its_log_buffer_never_votes_again(placed: Trial) -> None:
    """The disk may lack acknowledged entries, so the member reports the missing log buffer and is replaced."""
    pod = placed.followers()[0]
    member, rootfs = pod.removesuffix("-0"), placed.kubectl.folder / "state" / "nodes" / placed.host_of(pod) / "rootfs"
    (buffer,) = (rootfs / "mnt/pmem0/raftkv").glob(f"{placed.status()['clusterID']}/{member.rpartition('-')[2]}")
    with placed.under_more_writes(prefix=_load()):
        placed.signal(pod, signal.SIGSTOP)
        shutil.rmtree(buffer)
        placed.signal(pod, signal.SIGKILL)
        placed.wait("the missing buffer", lambda: placed.status_contains("LogBufferAbsent", "is missing in"))
        placed.wait("another member", lambda: f"data-{member}" not in placed.claims() and placed.matches_spec())
