"""Grafana's dashboards, and a real Prometheus that discovers a cluster's pods with the shipped scrape jobs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.deployment.e2e.kube import ROOT, Kubectl
from tests.support.prometheus import Prometheus, prometheus, shipped_jobs

DASHBOARDS = sorted((ROOT / "deploy" / "grafana").glob("*.json"))


def substitute_variables(text: str, variables: Mapping[str, str]) -> str:
    """Substitutes Grafana's variables in a query or title. An unknown variable is an error."""
    return re.sub(r"\$([A-Za-z_]\w*)", lambda name: variables[name[1]], text)


def series_name(legend: str, labels: Mapping[str, str]) -> str:
    """Returns the name of a series by filling in its legend as Grafana does."""
    return re.sub(r"{{(\w+)}}", lambda label: labels.get(label[1], ""), legend)


@contextmanager
def scraping(kubectl: Kubectl, folder: Path, interval_seconds: int) -> Iterator[Prometheus]:
    """Runs a Prometheus that keeps its files in ``folder``.

    Raises:
        PackageUnavailable: if Prometheus cannot be downloaded.
    """
    with prometheus(folder, shipped_jobs(kubectl.run, folder), interval_seconds=interval_seconds) as running:
        yield running
