"""Plots the panels of a Grafana dashboard with Matplotlib, in the dashboard's grid. Legends are below the plots."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter, Formatter, PercentFormatter

Panel = Mapping[str, Any]
Series = tuple[str, Sequence[Sequence[float]]]
"""A legend's text, and points that consist of the seconds since the start and a value."""

_COLUMNS = 24
_COLUMN_INCHES, _ROW_INCHES, _HEADER_INCHES = 0.46, 0.33, 0.55
_LEFT_INCHES, _RIGHT_INCHES, _TITLE_INCHES, _LEGEND_INCHES = 0.8, 0.15, 0.3, 0.8
_UNITS = {"short": "", "s": "s", "bytes": "B", "Bps": "B/s", "ops": "/s", "reqps": "/s", "wps": "/s"}


def _formatter(panel: Panel) -> Formatter:
    unit = panel["fieldConfig"]["defaults"]["unit"]
    return PercentFormatter(1) if unit == "percentunit" else EngFormatter(_UNITS[unit])


@dataclass(frozen=True)
class Recording:
    """The results of a dashboard's queries by panel ID, and the events that happened meanwhile."""

    series: Mapping[str, Sequence[Series]]
    seconds: float
    step_seconds: int
    events: Sequence[tuple[float, str]]

    def draw(self, title: str, panels: Sequence[Panel]) -> Figure:
        """Returns a figure with these panels."""
        first = min(panel["gridPos"]["y"] for panel in panels)
        end = max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in panels)
        width, height = _COLUMNS * _COLUMN_INCHES, (end - first) * _ROW_INCHES + _HEADER_INCHES
        figure = Figure(figsize=(width, height))

        def text(x: float, y: float, content: str, **style: Any) -> None:
            figure.text(x / width, y / height, content, va="top", **style)

        events = ", ".join(f"{at:.0f} s {what}" for at, what in self.events)
        text(0.1, height - 0.1, title, size=13, weight="bold")
        note = f"Drawn by Matplotlib from the dashboard's queries, not by Grafana\nDashed lines: {events}"
        text(width - _RIGHT_INCHES, height - 0.1, note, size=8, ha="right", color="0.35")
        for panel in panels:
            grid, series = panel["gridPos"], self.series.get(str(panel["id"]), ())
            left, top = grid["x"] * _COLUMN_INCHES + _LEFT_INCHES, (end - grid["y"]) * _ROW_INCHES
            if panel["type"] == "row":
                text(0.1, top - 0.05, panel["title"], size=11, weight="bold")
                continue
            text(left, top - 0.08, panel["title"], size=9)
            empty = panel["fieldConfig"]["defaults"].get("noValue", "No data")
            if panel["type"] == "table":
                text(left, top - 0.45, "\n".join(name for name, _ in series) or empty, size=9)
                continue
            if not series or panel["type"] == "stat":
                text(left, top - 0.45, ", ".join(_last_value(panel, one) for one in series) or empty, size=18)
                continue
            wide = grid["w"] * _COLUMN_INCHES - _LEFT_INCHES - _RIGHT_INCHES
            high = grid["h"] * _ROW_INCHES - _TITLE_INCHES - _LEGEND_INCHES
            axes = figure.add_axes((left / width, (top - _TITLE_INCHES - high) / height, wide / width, high / height))
            if panel["type"] == "heatmap":
                self._plot_buckets(axes, series)
            else:
                self._plot(axes, panel, series)
        return figure

    def _plot_buckets(self, axes: Axes, series: Sequence[Series]) -> None:
        """Draws cumulative buckets of seconds, which are named by their upper bounds, as a heatmap."""
        times = range(0, int(self.seconds) + 1, self.step_seconds)
        buckets = {float(name): {round(at): rate for at, rate in points} for name, points in series}
        bounds = sorted(bound for bound in buckets if math.isfinite(bound))
        rows = [
            [buckets[upper].get(at, math.nan) - buckets[lower].get(at, math.nan) for at in times[1:]]
            for lower, upper in pairwise(bounds)
        ]
        axes.pcolormesh(times, bounds, rows, cmap="Oranges", rasterized=True)
        axes.set_yscale("log")
        axes.yaxis.set_major_formatter(EngFormatter("s"))
        axes.xaxis.set_major_formatter("{x:.0f} s")
        axes.tick_params(labelsize=8)

    def _plot(self, axes: Axes, panel: Panel, series: Sequence[Series]) -> None:
        defaults, times = panel["fieldConfig"]["defaults"], range(0, int(self.seconds) + 1, self.step_seconds)
        for name, points in series:
            values = {round(at): value for at, value in points}
            axes.plot(times, [values.get(at, math.nan) for at in times], label=name, linewidth=1.2)
        for at, _ in self.events:
            axes.axvline(at, color="0.6", linestyle="--", linewidth=0.7)
        if defaults["custom"].get("scaleDistribution", {}).get("type") == "log":
            axes.set_yscale("log")
        else:
            axes.set_ylim(0, defaults.get("max"))
        axes.set_xlim(0, self.seconds)
        unit = _UNITS.get(defaults["unit"])
        axes.yaxis.set_major_formatter(_formatter(panel) if unit not in ("", "/s") else "{x:,g}" + unit)
        axes.xaxis.set_major_formatter("{x:.0f} s")
        axes.locator_params("x", nbins=4)
        axes.minorticks_off()
        axes.tick_params(labelsize=8)
        axes.spines[["top", "right"]].set_visible(False)
        columns = 7 * panel["gridPos"]["w"] // (8 + max(len(name) for name, _ in series))
        style = {"frameon": False, "fontsize": 7, "handlelength": 1, "columnspacing": 1, "labelspacing": 0.1}
        axes.legend(loc="upper center", bbox_to_anchor=(0.45, -0.11), ncols=max(2, columns), **style)


def _last_value(panel: Panel, series: Series) -> str:
    name, points = series
    if "name" in panel["options"].get("textMode", ""):
        return name
    value = points[-1][1]
    if panel["fieldConfig"]["defaults"]["unit"] == "percentunit":
        return f"{value:.0%}"  # PercentFormatter requires an axis.
    return _formatter(panel)(float(f"{value:.3g}")) if math.isfinite(value) else "No data"
