"""The command in the status ends a dispute between real members."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.deployment.e2e.host_control import FOREIGN, own_hosts
from tests.deployment.e2e.trials import Trial
from tests.support.store.divergence import diverge

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_d31_the_advised_annotation_ends_a_dispute_without_replacing_a_member(tmp_path: Path) -> None:
    if FOREIGN:
        pytest.skip("changes the files of a member")
    with own_hosts(tmp_path, 3) as kubectl:
        kubectl.run("label", "node", "--all", "for-split=yes")
        trial = Trial(kubectl, "split", "for-split")
        trial.create()
        claims, (backend,) = trial.claims(), trial.volume_of("split-1-0").rglob("backend")
        trial.scale(0)
        trial.wait("hibernation", lambda: not trial.pods())
        diverge(backend)
        trial.scale(3)
        trial.wait(
            "the dispute",
            lambda: trial.status_contains("[split-1]", "MembersDiverged") and _is_complete(_message(trial)),
        )
        command = _message(trial).rpartition(": kubectl ")[2]
        kubectl.run(*shlex.split(command.replace("MEMBER", "split-2")))
        trial.wait("its end", lambda: not trial.status_contains("MembersDiverged") and trial.matches_spec())
        assert "replaced the rejected data" in kubectl.run("logs", "split-1-0")
        assert trial.claims() == claims


def _message(trial: Trial) -> str:
    return next(item["message"] for item in trial.status()["conditions"] if item["type"] == "DataConsistent")


def _is_complete(message: str) -> bool:
    return "split-2" in message and "split-3" in message and "kubectl" in message
