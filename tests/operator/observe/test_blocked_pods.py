"""The reason why a pod cannot run is read from its status."""

from __future__ import annotations

from typing import Any

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.containers import MESSAGE_LIMIT_CHARACTERS
from raftkv_operator.observe.object_views import PodView

SCHEDULER = "0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) didn't match pod anti-affinity rules."
PULL = 'failed to resolve reference "ghcr.io/raftkv/raftkv:0.1.9": not found'


def _blocking_reason(status: dict[str, Any]) -> str:
    meta = {"name": "demo-1-0", "uid": "u", "labels": {constants.LABEL_NUMBER: "1"}}
    view = PodView.read({"metadata": meta, "status": status})
    assert view is not None
    return view.blocked_reason


def _waiting(reason: str, message: str = "") -> dict[str, Any]:
    return {"phase": "Pending", "containerStatuses": [{"state": {"waiting": {"reason": reason, "message": message}}}]}


@pytest.mark.parametrize(
    ("status", "words"),
    [
        ({"conditions": [{"type": "PodScheduled", "status": "False", "message": SCHEDULER}]}, SCHEDULER),
        ({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]}, "Unschedulable"),
        (_waiting("ErrImagePull", PULL), f"ErrImagePull: {PULL}"),
        (
            _waiting("ImagePullBackOff", f'Back-off pulling image "x": ErrImagePull: {PULL}'),
            f"ErrImagePull: {PULL}",
        ),
        (_waiting("InvalidImageName"), "InvalidImageName"),
        (
            _waiting("CreateContainerConfigError", 'secret "demo-admin"\nnot found'),
            'CreateContainerConfigError: secret "demo-admin" not found',
        ),
        (
            {"phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected: too little cpu"},
            "Pod was rejected: too little cpu",
        ),
        (_waiting("ContainerCreating"), ""),
        (_waiting("PodInitializing"), ""),
        # The container has run, so its exit code and termination message are more useful.
        (_waiting("CrashLoopBackOff", "back-off 10s restarting failed container"), ""),
        ({"conditions": [{"type": "PodScheduled", "status": "True"}]}, ""),
        ({}, ""),
    ],
)
def test_the_reason_why_a_pod_cannot_start_is_read_from_its_status(status: dict[str, Any], words: str) -> None:
    assert _blocking_reason(status) == words


def test_an_image_pull_error_is_truncated_if_long_and_ignored_if_the_pod_is_ready() -> None:
    assert len(_blocking_reason(_waiting("ErrImagePull", "x" * 5000))) == MESSAGE_LIMIT_CHARACTERS
    ready = {"type": "Ready", "status": "True"}
    assert _blocking_reason({**_waiting("ErrImagePull", PULL), "conditions": [ready]}) == ""
