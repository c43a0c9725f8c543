"""An unattended demonstration of RaftKV in one scenario: ``make demo``.

A playground starts, and a three-member cluster is applied with kubectl. A client logs in with the cluster's Secret, and
continuously writes numbered keys through the Service. Meanwhile the cluster is scaled to five while its operator is
killed, loses its leader's pod, is patched back to three, and has a member process killed. Afterwards, every member must
have every acknowledged key, the members' hashes must agree, the commit-latency histogram must have grown, and deleting
the cluster must leave nothing behind. The exit code reports the result.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from raftkv_node.util.boot import boot_id
from raftkv_playground.supervisor import CONTROL_PLANE

from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import (
    NAME,
    SAMPLE,
    START_SECONDS,
    Kubectl,
    ScenarioError,
    cluster,
    member_pods,
    metrics_of,
    playground,
    processes,
    service_address,
    settled,
    wait_until,
)
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.write_checks import check_writes
from tests.support.writer import Writer
from tools import EXIT_UNAVAILABLE, PackageUnavailable

# The timeouts are generous enough for a small, busy machine. They detect hangs, not slowness.
_STEP_SECONDS = 180.0
_GAP_SECONDS = 15.0
_COMMIT_COUNT = re.compile(r"^raftkv_commit_duration_seconds_count\{[^}]*\} ([0-9.e+]+)", re.MULTILINE)


def print_progress(text: str) -> None:
    """Prints one line of progress, with the time since the start."""
    print(f"[{time.monotonic() - _BEGIN:6.1f}s] {text}", flush=True)


_BEGIN = time.monotonic()


def commits(kubectl: Kubectl) -> float:
    """Observations in the commit-latency histograms of all members."""
    pages = map(metrics_of, member_pods(kubectl).values())
    return sum(float(count) for page in pages for count in _COMMIT_COUNT.findall(page))


def scale_out_while_the_operator_dies(kubectl: Kubectl) -> None:
    """3 -> 5 by ``kubectl scale``, with a SIGKILL of the operator in the middle."""
    kubectl.run("scale", f"rkv/{NAME}", "--replicas=5")
    wait_until("a fourth member", lambda: len(member_pods(kubectl)) >= 4, _STEP_SECONDS)
    victims = _operators(kubectl)
    if not victims:
        raise ScenarioError("no operator found")
    for one in victims:
        if one.isdigit():
            os.kill(int(one), signal.SIGKILL)
        else:
            kubectl.everywhere("delete", "pod", *one.split(), "--force", "--grace-period=0")
    print_progress(f"operator killed ({', '.join(victims)}) in the middle of scaling out")
    wait_until("another operator", lambda: bool(_operators(kubectl) - victims), _STEP_SECONDS)
    took = wait_until("five members", lambda: settled(kubectl, 5), _STEP_SECONDS)
    print_progress(f"five members after another {took:.1f} s")


def _operators(kubectl: Kubectl) -> set[str]:
    """Returns the operator's process IDs on a playground, and otherwise its pod names in kubectl's format."""
    found = kubectl.everywhere("get", "pods", "-A", "-l", "app.kubernetes.io/name=raftkv-operator", "-o", "json")
    pods = {f"{one['metadata']['name']} -n {one['metadata']['namespace']}" for one in json.loads(found)["items"]}
    return pods or {str(pid) for pid in processes(r"raftkv operator", kubectl.folder)}


def lose_the_leaders_pod(kubectl: Kubectl) -> None:
    """Deletes the leader's pod with kubectl. The pod is re-created, and any member may become the leader."""
    leader = cluster(kubectl)["status"]["leader"]
    pod = next(name for name in member_pods(kubectl) if name.startswith(f"{leader}-"))
    uid = kubectl.get("pod", pod)["metadata"]["uid"]
    kubectl.delete("pod", pod)
    wait_until(f"another pod {pod}", lambda: kubectl.get("pod", pod)["metadata"]["uid"] != uid, _STEP_SECONDS)
    took = wait_until("five ready members", lambda: settled(kubectl, 5), _STEP_SECONDS)
    print_progress(f"leader's pod {pod} deleted; all five ready again after {took:.1f} s")


def scale_in(kubectl: Kubectl) -> None:
    """5 -> 3 by ``kubectl patch``."""
    kubectl.run("patch", "rkv", NAME, "--type=merge", "-p", '{"spec":{"replicas":3}}')
    took = wait_until("three members", lambda: settled(kubectl, 3), _STEP_SECONDS)
    wait_until("three pods", lambda: len(member_pods(kubectl)) == 3, _STEP_SECONDS)
    print_progress(f"three members after {took:.1f} s")


def kill_a_node_process(kubectl: Kubectl) -> None:
    """Sends SIGKILL to one member's process. Its pod restarts it with its existing log.

    On a host without a boot ID, such as gVisor, the member cannot rule out a reboot. It then distrusts a log buffer at
    the level `process`, unless that is on a tmpfs, and the operator replaces the member.
    """
    victim = next(iter(sorted(member_pods(kubectl))))
    restarts = _container_status(kubectl, victim)["restartCount"]
    pids = processes(rf"raftkv node .*--name[= ]{victim.rsplit('-', 1)[0]}\b", kubectl.folder)
    if not pids:
        print_progress(f"left out: the process of {victim} is not on this machine")
        return
    for pid in pids:
        os.kill(pid, signal.SIGKILL)

    def has_recovered() -> bool:
        # The cluster's status can still describe the killed process, so only the pod shows that the new one serves.
        if victim not in member_pods(kubectl):
            return not boot_id()
        return _is_ready_again(kubectl, victim, restarts)

    took = wait_until(f"the recovery of {victim}", has_recovered, _STEP_SECONDS)
    took += wait_until("three ready members", lambda: settled(kubectl, 3), _STEP_SECONDS)
    print_progress(f"node process of {victim} killed; ready again after {took:.1f} s")


def _container_status(kubectl: Kubectl, pod: str) -> dict[str, Any]:
    return dict(kubectl.get("pod", pod)["status"]["containerStatuses"][0])


def _is_ready_again(kubectl: Kubectl, pod: str, earlier_restarts: int) -> bool:
    container = _container_status(kubectl, pod)
    return bool(container["restartCount"] > earlier_restarts and container["ready"])


def delete_and_check_cleanup(kubectl: Kubectl, state: Path) -> None:
    """Deleting the resource removes all pods and processes, and all files that the retention policy does not keep."""
    policy = cluster(kubectl)["spec"]["storage"]["retentionPolicy"]["whenDeleted"]
    kubectl.run("delete", "rkv", NAME, "--timeout=180s")
    wait_until("no pods", lambda: not kubectl.pods(f"raftkv.dev/cluster={NAME}"), _STEP_SECONDS)
    wait_until("no processes", lambda: not processes(rf"raftkv node .*--cluster-name[= ]{NAME}\b", state), 60)
    if policy != "Delete":
        print_progress(f"the retention policy is {policy}: claims and rings are kept")
        return
    wait_until("no claims", lambda: not kubectl.get("pvc")["items"], _STEP_SECONDS)

    def remains() -> list[Path]:
        rings = [p for root in (state / "state").glob("nodes/*/rootfs") for p in root.rglob("*.ring")]
        files = [*(state / "state").rglob("*.mdb"), *(state / "state").rglob("*.seg")]
        # Kubernetes' own store is also a member.
        return rings + [file for file in files if CONTROL_PLANE not in file.relative_to(state).parts]

    wait_until("no ring and no data file", lambda: not remains(), 60)
    print_progress("deleted: no pod, no process, no claim, no ring, no data file is left")


def scenario(kubectl: Kubectl, state: Path) -> None:
    """Runs the steps in order."""
    kubectl.run("apply", "-f", str(SAMPLE))
    took = wait_until("the resource", lambda: bool(cluster(kubectl)), 30)
    kubectl.run("wait", "--for=condition=Available", f"rkv/{NAME}", f"--timeout={int(START_SECONDS)}s")
    took = wait_until("three ready members", lambda: settled(kubectl, 3), _STEP_SECONDS)
    print_progress(f"three members (ready {took:.1f} s after Available)")
    address = service_address(kubectl)
    before = commits(kubectl)
    writer = Writer(address, connect=client_of(kubectl, NAME))
    writer.start()
    try:
        wait_until("first acknowledged writes", lambda: writer.count() > 100, 60)
        print_progress(f"writing through the Service at {address}, over TLS and as the user app")
        scale_out_while_the_operator_dies(kubectl)
        lose_the_leaders_pod(kubectl)
        scale_in(kubectl)
        kill_a_node_process(kubectl)
        count = writer.count()
        wait_until("writes after the last fault", lambda: writer.count() > count + 100, 60)
    finally:
        history = writer.stop()
    gap = history.longest_gap_seconds()
    print_progress(f"{len(history.acknowledged)} writes acknowledged, {len(history.maybe)} of unknown fate")
    print_progress(f"longest gap between acknowledgements: {gap:.2f} s")
    for text, count in sorted(history.errors.items()):
        print_progress(f"    {count} x {text}")
    members = check_writes(kubectl, NAME, history)
    print_progress(
        f"all {len(history.acknowledged)} acknowledged keys are on each of {', '.join(members)}; HashKV agrees"
    )
    after = commits(kubectl)
    if not after > before:
        raise ScenarioError(f"the commit-latency histogram did not grow: {before} -> {after}")
    print_progress(f"commit-latency histogram: {before:.0f} -> {after:.0f} observations")
    if gap > _GAP_SECONDS:
        raise ScenarioError(f"the longest gap was {gap:.1f} s, more than {_GAP_SECONDS} s")
    delete_and_check_cleanup(kubectl, state)


def main() -> int:
    """Runs the scenario on the given cluster, or else on a new playground."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--kubeconfig", type=Path, help="a disposable cluster with the operator, whose pods the demo deletes"
    )
    given: Path | None = parser.parse_args().kubeconfig
    with tempfile.TemporaryDirectory(prefix="raftkv-demo-") as folder:
        state = Path(folder)
        try:
            if given is not None:
                with own_namespace(given) as kubectl:
                    scenario(kubectl, given.parent)
                print_progress("demo passed")
                return 0
            with playground(state) as kubectl:
                scenario(kubectl, state)
            left = processes("", state)
            if left:
                raise ScenarioError(f"the playground has left processes behind: {left}")
        except ScenarioError as error:
            print_progress(f"FAILED: {error}")
            return 1
        except PackageUnavailable as error:
            print_progress(f"skipped: {error}")
            return EXIT_UNAVAILABLE
    print_progress("demo passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
