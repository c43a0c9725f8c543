"""Grafana's dashboards, and a real Prometheus that finds a cluster's pods by the shipped scrape jobs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.kube import ROOT, Kubectl
from tests.support.prometheus import Prometheus, prometheus, shipped_jobs

DASHBOARDS = sorted((ROOT / "deploy" / "grafana").glob("*.json"))


def filled(text: str, variables: Mapping[str, str]) -> str:
    """A query or title with Grafana's variables replaced; one that is not known is an error."""
    return re.sub(r"\$([A-Za-z_]\w*)", lambda name: variables[name[1]], text)


def named(legend: str, labels: Mapping[str, str]) -> str:
    """A series by its legend, as Grafana fills it."""
    return re.sub(r"{{(\w+)}}", lambda label: labels.get(label[1], ""), legend)


@contextmanager
def scraping(kubectl: Kubectl, folder: Path, interval_seconds: int) -> Iterator[Prometheus]:
    """A Prometheus that keeps its files in the folder.

    Raises:
        PackageUnavailable: when none can be had.
    """
    with prometheus(folder, shipped_jobs(kubectl.run, folder), interval_seconds=interval_seconds) as running:
        yield running
