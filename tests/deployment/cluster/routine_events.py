"""Routine events on the real cluster, and seeded schedules in which they overlap.

A seed determines the events, their targets and their start times. It does not determine how fast Kubernetes reacts.
"""

from __future__ import annotations

import json
import random
import tempfile
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from raftkv_operator.api.constants import TERMINATION_GRACE_SECONDS

from tests.deployment.cluster import hosts
from tests.deployment.cluster.setup import NAMESPACE, RELEASE, report
from tests.deployment.e2e.kube import Kubectl, ScenarioError
from tests.deployment.e2e.trials import Trial

EVENTS_PER_ROUND = 5
WINDOW_SECONDS = 30.0
"""All events of a round start within this time."""
MAX_HOLD_SECONDS = 20.0
"""Maximum time for which a host stays off or cordoned. A much longer outage would justify a replacement (J13)."""


@dataclass(frozen=True)
class Event:
    """One scheduled event. ``target`` is a host, a pod, or empty."""

    start_seconds: float
    action: Callable[[Trial, Event], None]
    target: str
    hold_seconds: float


def schedule(chance: random.Random, workers: Sequence[str], pods: Sequence[str]) -> list[Event]:
    """Draws the events of one round. No host is rebooted twice or drained twice."""
    choices = [(action, worker) for action in (reboot, drain) for worker in workers]
    choices += [(evict, pod) for pod in pods] + [(edit, "")] * 4 + [(restart_operator, "")] * 2
    return [
        Event(chance.uniform(0, WINDOW_SECONDS), action, target, chance.uniform(0, MAX_HOLD_SECONDS))
        for action, target in chance.sample(choices, EVENTS_PER_ROUND)
    ]


def overlap(trial: Trial, events: Sequence[Event]) -> None:
    """Runs each event at its start time, and returns when all have finished."""

    def run(event: Event) -> None:
        time.sleep(event.start_seconds)
        report(f"{trial.name}: {event.action.__name__} {event.target}")
        event.action(trial, event)

    with ThreadPoolExecutor(len(events)) as pool:
        list(pool.map(run, events))


def reboot(_trial: Trial, event: Event) -> None:
    """Reboots a host gracefully, without a drain."""
    if ignored := hosts.shut_down(event.target, TERMINATION_GRACE_SECONDS):
        report(f"{event.target}: {ignored}")
    time.sleep(event.hold_seconds)
    hosts.start(event.target)


def drain(trial: Trial, event: Event) -> None:
    """Drains a host and uncordons it. The drain times out if a disruption budget blocks it."""
    options = ("--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=45s")
    trial.kubectl.run("cordon", event.target)
    _attempt(trial.kubectl, ("drain", event.target, *options), "timeout", "deadline")
    time.sleep(event.hold_seconds)
    trial.kubectl.run("uncordon", event.target)


def evict(trial: Trial, event: Event) -> None:
    """Evicts a member's pod, if it exists and the disruption budget allows it."""
    path = f"/api/v1/namespaces/{trial.kubectl.namespace}/pods/{event.target}/eviction"
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": event.target}}, file)
        file.flush()
        _attempt(trial.kubectl, ("create", "--raw", path, "-f", file.name), "TooManyRequests", "NotFound", "Conflict")


def edit(trial: Trial, _event: Event) -> None:
    """Changes a setting that restarts every member."""
    trial.patch({"pod": {"annotations": {"edit": uuid.uuid4().hex}}})


def restart_operator(trial: Trial, _event: Event) -> None:
    """Deletes all pods of the operator."""
    selector = f"--selector=app.kubernetes.io/instance={RELEASE}"
    Kubectl(trial.kubectl.kubeconfig, NAMESPACE).run("delete", "pods", selector, "--wait=false", "--ignore-not-found")


def _attempt(kubectl: Kubectl, arguments: Sequence[str], *expected_errors: str) -> None:
    """Runs a command that Kubernetes may reject. Any other error is raised, so that no event is silently skipped."""
    try:
        kubectl.run(*arguments)
    except ScenarioError as error:
        message = str(error).partition(" failed ")[2]
        if not any(expected in message for expected in expected_errors):
            raise
        report(f"rejected: {message.splitlines()[-1]}")
