"""Runs the pinned version of Helm, and renders the charts with it. Helm 3 would need a cluster for that."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from tools import PackageUnavailable
from tools.binaries import HELM
from tools.conda import installed

CHART = Path(__file__).parents[2] / "charts" / "raftkv-operator"
CLUSTER_CHART = CHART.with_name("raftkv-cluster")
OLDEST_HELM = "3.14"


@cache
def program() -> str:
    """Returns the Helm binary. Raises `PackageUnavailable`."""
    return HELM.find() or str(installed(HELM.package) / "helm")


def oldest_helm() -> Path:
    """Returns the binary of the oldest Helm that the install guide supports. Raises `PackageUnavailable`."""
    return installed(f"kubernetes-helm={OLDEST_HELM}") / "helm"


def missing_prerequisite() -> str | None:
    """Why charts cannot be rendered here, or None."""
    try:
        program()
    except PackageUnavailable as error:
        return f"no Helm: {error}"
    return None


class RenderError(Exception):
    """Helm rejected the chart or its values. The message is Helm's."""


@dataclass(frozen=True)
class Release:
    """The objects that a chart renders. ``hooks`` are applied only at specific times, for example by ``helm test``."""

    objects: list[dict[str, Any]]
    hooks: list[dict[str, Any]]
    notes: str

    def of(self, kind: str) -> list[dict[str, Any]]:
        """The objects of a kind."""
        return [one for one in self.objects if one["kind"] == kind]


class _UniqueKeys(yaml.CSafeLoader):
    """A loader that rejects duplicate keys, as the YAML specification requires."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [self.construct_object(key, deep=True) for key, _ in node.value]  # type: ignore[no-untyped-call]
        twice = {key for key in keys if keys.count(key) > 1}
        if twice:
            raise RenderError(f"written twice: {', '.join(map(str, twice))}")
        return super().construct_mapping(node, deep)


def helm(*arguments: str, kubeconfig: Path | None = None, binary: Path | None = None) -> str:
    """Runs Helm and returns its output. Raises RenderError."""
    environment = {**os.environ, "KUBECONFIG": str(kubeconfig or os.devnull)}
    command = [str(binary or program()), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    if done.returncode != 0:
        raise RenderError((done.stderr + done.stdout).strip())
    return done.stdout


def render(
    name: str, namespace: str, values: dict[str, Any] | None = None, *, apis: tuple[str, ...] = (), chart: Path = CHART
) -> Release:
    """Returns the objects that ``helm install`` would send. ``apis`` lists extra server APIs. Raises RenderError."""
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        yaml.safe_dump(values or {}, file)
        file.flush()
        given = (name, str(chart), "--namespace", namespace, "--values", file.name)
        if apis:
            found = helm("template", *given, "--no-hooks", "--api-versions", ",".join(apis))
            return Release(_documents(found), [], "")
        answer = json.loads(helm("install", *given, "--dry-run=client", "--output=json"))
    hooks = [one for hook in answer.get("hooks") or () for one in _documents(hook["manifest"])]
    return Release(_documents(answer["manifest"]), hooks, answer["info"]["notes"])


def _documents(text: str) -> list[dict[str, Any]]:
    return [one for one in yaml.load_all(text, _UniqueKeys) if one]
