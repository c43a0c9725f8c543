"""The operator of one release at a time, each with its own custom resource definition, on a playground without one."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.kube import ROOT, Kubectl
from tools.releases import RELEASES, program, release


class ReleasedOperator:
    """It has a person's rights."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        self._process: subprocess.Popen[bytes] | None = None

    def become(self, version: str) -> None:
        """Another release takes over."""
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
    """Begins with this release."""
    found = ReleasedOperator(kubectl)
    found.become(version)
    try:
        yield found
    finally:
        found.end()
