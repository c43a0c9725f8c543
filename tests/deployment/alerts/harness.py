"""Shared harness for the alert scenarios: the shipped rules with shorter durations, Prometheus, and the results."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import yaml

from tests.deployment.alerts.panels import Panels
from tests.support.machine import free_ports
from tests.support.prometheus import Prometheus

RULES: Final = Path(__file__).parents[3] / "deploy" / "prometheus" / "alerts.yaml"
FASTER: Final = 60
"""Divisor for `for:` durations, range windows, and age thresholds of an hour or more."""
RETRIED: Final = {
    "RaftKVOperatorCannotAct": 10,
    "RaftKVArchiveFailing": 20,
    "RaftKVWritesFailing": 15,
    "RaftKVPeerUnreachable": 8,
}
"""Smaller divisors for alerts whose windows must span several retries, because retry intervals are not scaled."""
WAIT_SECONDS: Final = 300.0
FORGOTTEN_SECONDS: Final = 6.0
"""Prometheus drops a removed target within five seconds. A process that exits after that is not reported as down."""
_SECONDS: Final = {"s": 1, "m": 60, "h": 3600}
Rule = dict[str, Any]


def shortened(rule: Rule) -> Rule:
    """Returns the rule with shorter durations. Windows of days are kept, because they look for past series."""
    factor = RETRIED.get(rule["alert"], FASTER)

    def shorter(number: str, unit: str) -> str:
        return f"{max(1, int(number) * _SECONDS[unit] // factor)}s"

    expression = re.sub(r"\[(\d+)([smh])\]", lambda found: f"[{shorter(*found.groups())}]", rule["expr"])
    expression = re.sub(r"> (\d{4,})(?=,|$)", lambda found: f"> {int(found[1]) // factor}", expression)
    changed = {**rule, "expr": expression}
    for key in rule.keys() & {"for", "keep_firing_for"}:
        changed[key] = shorter(rule[key][:-1], rule[key][-1])
    return changed


def write_rules(path: Path) -> list[str]:
    """Writes a copy of the rules with shorter durations, and returns the alert names."""
    groups = yaml.safe_load(RULES.read_text())["groups"]
    for group in groups:
        group["rules"] = [shortened(rule) for rule in group["rules"]]
    path.write_text(yaml.safe_dump({"groups": groups}))
    return [rule["alert"] for group in groups for rule in group["rules"]]


@dataclass
class Row:
    """The result for one alert."""

    how: str
    fired_after: float | None = None
    resolved_after: float | None = None
    summary: str = ""


@dataclass
class Stage:
    """Shared state of a run. Scenarios run concurrently, and each checks only the alerts that have its own labels."""

    folder: Path
    prometheus: Prometheus | None = None
    rows: dict[str, Row] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def targets(self) -> Path:
        """The directory of Prometheus's file-based service discovery."""
        return self.folder / "targets"

    def jobs(self) -> list[dict[str, Any]]:
        """Returns a single scrape job for all file-based targets. Each target sets its own `job` label."""
        self.targets.mkdir(exist_ok=True)
        return [{"job_name": "by-hand", "file_sd_configs": [{"files": [f"{self.targets}/*.yml"]}]}]

    def panels(self, namespace: str, cluster: str) -> Panels:
        """Returns the dashboards for a cluster and its namespace."""
        assert self.prometheus is not None
        return Panels(self.prometheus, namespace, cluster)

    def scraped(self, *addresses: str, **labels: str) -> AbstractContextManager[None]:
        """Adds scrape targets for the duration of the block, labelled as in a static configuration."""
        return self.scraped_pods(dict.fromkeys(addresses, ""), **labels)

    @contextmanager
    def scraped_pods(self, pods: Mapping[str, str], **labels: str) -> Iterator[None]:
        """Like `scraped`, with a `pod` label for each address."""
        groups = [{"targets": [address], "labels": {"pod": pod, **labels}} for address, pod in pods.items()]
        name = f"{labels['job']}-{labels.get('cluster', '')}-{min(pods)}".replace(":", "-")
        fresh = self.targets / f"{name}.new"
        fresh.write_text(yaml.safe_dump(groups))
        listed = fresh.rename(self.targets / f"{name}.yml")
        try:
            yield
        finally:
            listed.unlink()
            time.sleep(FORGOTTEN_SECONDS)

    def firing(self, alert: str, labels: Mapping[str, str]) -> str:
        """Returns the alert's summary, or an empty string if the alert is not firing."""
        assert self.prometheus is not None
        for one in self.prometheus.alerts():
            if one["labels"]["alertname"] == alert and labels.items() <= one["labels"].items():
                return str(one["annotations"]["summary"])
        return ""

    @contextmanager
    def expect_firing(self, how: str, *alerts: str, **labels: str) -> Iterator[None]:
        """Checks that the alerts are inactive before the block and fire after it."""
        for alert in alerts:
            self._wait(f"{alert} is silent before it is provoked", alert, labels, fires=False)
            with self._lock:
                self.rows[alert] = Row(how)
        yield
        began = time.monotonic()
        for alert in alerts:
            said = self._wait(f"{alert} fires", alert, labels, fires=True)
            self.rows[alert].fired_after, self.rows[alert].summary = time.monotonic() - began, said

    @contextmanager
    def expect_resolved(self, *alerts: str, **labels: str) -> Iterator[None]:
        """Checks that the alerts resolve after the block, which removes their cause."""
        yield
        began = time.monotonic()
        for alert in alerts:
            self._wait(f"{alert} is gone", alert, labels, fires=False)
            self.rows[alert].resolved_after = time.monotonic() - began

    def _wait(self, what: str, alert: str, labels: Mapping[str, str], *, fires: bool) -> str:
        end = time.monotonic() + WAIT_SECONDS
        while bool(said := self.firing(alert, labels)) != fires:
            if time.monotonic() > end:
                raise AssertionError(f"not within {WAIT_SECONDS:.0f} s: {what}")
            time.sleep(0.3)
        return said

    def wait_for(self, expression: str, number: int = 1) -> None:
        """Waits until a query returns at least `number` series, which shows that Prometheus has seen the setup."""
        assert self.prometheus is not None
        end = time.monotonic() + WAIT_SECONDS
        while len(self.prometheus.series(expression)) < number:
            if time.monotonic() > end:
                raise AssertionError(f"not within {WAIT_SECONDS:.0f} s: {number} series of {expression}")
            time.sleep(0.3)


def listen() -> str:
    """Returns a free address for a metrics endpoint."""
    return f"127.0.0.1:{free_ports(1)[0]}"
