"""Compares the playground's API server with the recording of a real one, if the recording is available."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.conformance.kubernetes import normalize as normal
from tests.interop.conformance.kubernetes.replay import Difference, Known, strict_labels


def _recording() -> Path | None:
    given = os.environ.get("RECORDING")
    return Path(given) if given else None


@pytest.mark.slow
def test_api_server_responses_match_the_recording() -> None:
    recording = _recording()
    if recording is None:
        pytest.skip("no recording: set RECORDING to its folder")
    done = subprocess.run(
        [sys.executable, "-m", "tests.interop.conformance.kubernetes.replay", str(recording)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr[-5_000:]


def test_uids_timestamps_and_resource_versions_are_not_compared() -> None:
    recorded = {
        "metadata": {
            "uid": "a10d3c9c-730e-4903-8618-103550428614",
            "resourceVersion": "491",
            "creationTimestamp": "2026-11-22T20:16:22Z",
            "managedFields": [
                {"manager": "b", "operation": "Update", "time": "2026-11-22T20:16:22Z"},
                {"manager": "a", "operation": "Update", "time": "2026-11-22T20:16:23Z"},
            ],
        },
        "rows": [{"cells": ["a", 3, "5s"]}],
    }
    own = {
        "metadata": {
            "uid": "ffffffff-730e-4903-8618-103550428614",
            "resourceVersion": "7",
            "creationTimestamp": "2027-01-22T20:16:22Z",
            "managedFields": [{"manager": "a", "operation": "Update"}, {"manager": "b", "operation": "Update"}],
        },
        "rows": [{"cells": ["a", 3, "11m4s"]}],
    }
    assert list(normal.differences(normal.answer(recorded), normal.answer(own))) == []


def test_changed_missing_and_extra_fields_are_reported() -> None:
    recorded = {"spec": {"replicas": 3, "list": [1, 2]}, "status": None, "flag": True}
    own = {"spec": {"replicas": 4, "list": [1]}, "flag": 1, "more": 0}
    found = {path for path, _, _ in normal.differences(normal.answer(recorded), normal.answer(own))}
    assert found == {"spec.replicas", "spec.list[1]", "status", "flag", "more"}
    # A UID that a request supplied is compared like any other value.
    made_up = normal.text("00000000-0000-0000-0000-000000000000")
    assert made_up == "00000000-0000-0000-0000-000000000000"


def test_an_allowlisted_response_difference_matches_only_its_request_and_field() -> None:
    known = Known("pod *", "body.items[*].a", "because")
    assert known.covers(Difference("pod get", "body.items[3].a", 1, 2))
    assert not known.covers(Difference("sts get", "body.items[3].a", 1, 2))
    assert not known.covers(Difference("pod get", "body.b", 1, 2))


def test_response_differences_cannot_be_allowlisted_for_custom_resource_requests() -> None:
    requests = [
        {"label": "cr get", "path": "/apis/example.dev/v1/namespaces/conf/widgets/a"},
        {"label": "openapi", "path": "/openapi/v3/apis/example.dev/v1"},
        {"label": "sts selector immutable", "path": "/apis/apps/v1/namespaces/conf/statefulsets/s"},
        {"label": "rbac role", "path": "/apis/rbac.authorization.k8s.io/v1/namespaces/conf/roles"},
        {"label": "pod get", "path": "/api/v1/namespaces/conf/pods/p"},
    ]
    assert strict_labels(requests) == {"cr get", "sts selector immutable", "rbac role"}
