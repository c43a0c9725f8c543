"""Evaluates the shipped dashboards' panels against Prometheus, and reduces and colors stat panels as Grafana does."""

from __future__ import annotations

import json
import math
import time
from dataclasses import dataclass, replace
from typing import Any, Final

from tests.deployment.e2e.scraping import DASHBOARDS, series_name, substitute_variables
from tests.support.prometheus import Prometheus

_RANGE_SECONDS: Final = 1800
"""The dashboards' default time range."""
_RESOLUTION_SECONDS: Final = 0.001
"""The resolution of timestamps. A window excludes a sample at its exact start."""
REACTION_SECONDS: Final = 60.0
Stat = tuple[float | None, str]
"""A stat panel's number, if it shows one, and its color."""
NO_DATA: Final[Stat] = (None, "red")


@dataclass(frozen=True)
class Panels:
    """Both dashboards with their variables set. A title of the Fleet dashboard has the prefix `Fleet: `."""

    prometheus: Prometheus
    namespace: str
    cluster: str
    rate_seconds: float = 60
    end: float | None = None
    """The end of the time range. Defaults to the time of each query."""

    def since(self, unix_seconds: float) -> Panels:
        """Returns the panels for the period from the leader's last scrape before that time until its newest one.

        `rate` extrapolates from the first and last sample to the ends of its window, as if the load had continued
        there. In any other window of a few seconds, a burst between idle periods would appear up to 25% larger.
        """
        selector = f'etcd_server_is_leader{{namespace="{self.namespace}", cluster="{self.cluster}"}}'
        members = self.prometheus.series(f"{selector}[{_RANGE_SECONDS}s]")
        (samples,) = (member["values"] for member in members if member["values"][-1][1] == "1")
        first, last = max(at for at, _ in samples if at <= unix_seconds), samples[-1][0]
        return replace(self, rate_seconds=last - first + _RESOLUTION_SECONDS, end=last)

    @staticmethod
    def _panel(title: str) -> dict[str, Any]:
        name = "raftkv-fleet" if title.startswith("Fleet: ") else "raftkv-cluster"
        panels = json.loads(next(path for path in DASHBOARDS if path.stem == name).read_text())["panels"]
        return next(panel for panel in panels if panel["title"] == title.removeprefix("Fleet: ") and "targets" in panel)

    def _series(self, title: str, range_seconds: int) -> dict[str, list[float]]:
        rate_interval = f"{round(1000 * self.rate_seconds)}ms"
        variables = {"namespace": self.namespace, "cluster": self.cluster, "__rate_interval": rate_interval}
        end = self.end or time.time()
        return {
            series_name(target["legendFormat"], series["metric"]): [float(value) for _, value in series["values"]]
            for target in self._panel(title)["targets"]
            for series in self.prometheus.over_time(
                substitute_variables(target["expr"], variables),
                end if target.get("instant") else end - range_seconds,
                end,
                1,
            )
        }

    def graph(self, title: str) -> dict[str, float]:
        """Returns the values at the right edge of a graph, by legend."""
        return {legend: values[-1] for legend, values in self._series(title, 0).items()}

    def stat(self, title: str) -> Stat:
        """Reduces a stat panel. A range query yields its last sample, however old that sample is."""
        panel = self._panel(title)
        assert panel["options"]["reduceOptions"]["calcs"] == ["last"]
        defaults = panel["fieldConfig"]["defaults"]
        base, *steps = defaults["thresholds"]["steps"]
        if not (series := self._series(title, _RANGE_SECONDS)):
            return None, base["color"]
        ((*_, value),) = series.values()
        if math.isnan(value):
            options = [mapping["options"] for mapping in defaults.get("mappings", ())]
            return None, next((option["result"] for option in options if option["match"] == "nan"), base)["color"]
        return value, [base, *(step for step in steps if value >= step["value"])][-1]["color"]

    def expect(self, expected: dict[str, Stat]) -> None:
        """Requires the stat panels to show these values within `REACTION_SECONDS`."""
        began = time.monotonic()
        while wrong := {title: shown for title in expected if (shown := self.stat(title)) != expected[title]}:
            assert time.monotonic() - began < REACTION_SECONDS, f"shown {wrong}, expected {expected}"
            time.sleep(0.5)
        print(f"{self.cluster}: after {time.monotonic() - began:.0f} s: {expected}")
