"""Runs the operator of one release at a time, with that release's CRD, on a playground that has no operator."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.kube import ROOT, Kubectl
from tools.releases import RELEASES, program, release


class ReleasedOperator:
    """An operator process that uses the kubeconfig user's permissions."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        self._process: subprocess.Popen[bytes] | None = None

    def become(self, version: str) -> None:
        """Replaces the running operator with that of another release."""
        self.end()
        deploy = (release(version).sources if version in RELEASES else ROOT) / "deploy"
        self._kubectl.run("apply", "-f", str(deploy / "crd.yaml"))
        names = self._kubectl.folder / "state" / "names" / "default.hosts"
        with (self._kubectl.folder / f"operator-{version}.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*program(version), "operator", f"--kubeconfig={self._kubectl.kubeconfig}"],
                env={**os.environ, "RAFTKV_RESOLVER": f"hosts-file:{names}"},
                stdout=log,
                stderr=log,
            )

    def end(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(60)


@contextmanager
def released_operator(kubectl: Kubectl, version: str) -> Iterator[ReleasedOperator]:
    """Runs an operator, starting with the given release."""
    found = ReleasedOperator(kubectl)
    found.become(version)
    try:
        yield found
    finally:
        found.end()
