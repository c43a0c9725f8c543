"""Renders a Grafana dashboard's JSON and its data as one SVG, with Grafana's layout and formatting.

It supports the panels, units and settings that RaftKV's dashboards use, with Grafana's defaults, and fails on others.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from html import escape
from typing import Any

from benchmarks.svg import Scale

Point = tuple[float, float]
"""The seconds since the start, and a value."""

_COLUMN, _ROW, _GAP, _HEADER = 44, 36, 8, 44
_BACKGROUND, _PANEL, _BORDER, _TEXT, _WEAK, _GRID = "#111217", "#181b1f", "#2c2f36", "#d0d1dd", "#9496a1", "#2a2d33"
_LINES = ("#73bf69", "#f2cc0c", "#8ab8ff", "#ff780a", "#f2495c", "#5794f2", "#b877d9", "#c4a3f0", "#37872d", "#e0b400")
_THRESHOLDS = {"green": "#73bf69", "orange": "#ff9830", "red": "#f2495c", "text": _TEXT}
_DEFAULT_STEPS = [{"color": "green", "value": None}, {"color": "red", "value": 80}]
_LETTER, _COLUMN_OF_TABLE = 6.1, 62
"""Widths in legends: the approximate width of a letter, and the width of a numeric column."""


def _per_second(what: str) -> list[tuple[float, str]]:
    return [(1e6, f"M {what}/s"), (1e3, f"K {what}/s"), (1, f" {what}/s")]


_UNITS: dict[str, list[tuple[float, str]]] = {
    "short": [(1e6, " Mil"), (1e3, " K"), (1, "")],
    "percentunit": [(0.01, "%")],
    "s": [(60, " mins"), (1, " s"), (1e-3, " ms"), (1e-6, " µs")],
    "bytes": [(2**30, " GiB"), (2**20, " MiB"), (2**10, " KiB"), (1, " B")],
    "Bps": [(1e9, " GB/s"), (1e6, " MB/s"), (1e3, " kB/s"), (1, " B/s")],
    **{unit: _per_second(what) for unit, what in (("ops", "ops"), ("reqps", "req"), ("wps", "wr"))},
}
_REDUCED: dict[str, Callable[[Sequence[float]], float]] = {"mean": lambda some: sum(some) / len(some), "max": max}


def _prefix(value: float, unit: str) -> tuple[float, str]:
    """Returns the divisor for a value, and the unit of the result."""
    sizes = _UNITS[unit]
    return next((one for one in sizes if (abs(value) or 1) >= one[0]), sizes[-1])


def shown(value: float, unit: str) -> str:
    """Formats a value for display."""
    size, name = _prefix(value, unit)
    scaled = value / size
    return f"{scaled:.0f}{name}" if abs(scaled) >= 100 else f"{scaled:.3g}{name}"


@dataclass(frozen=True)
class Series:
    """A query's result, named by its legend. NaN represents a missing value."""

    name: str
    points: Sequence[Point]

    @property
    def values(self) -> list[float]:
        """The values that are not missing."""
        return [value for _, value in self.points if math.isfinite(value)]


@dataclass(frozen=True)
class Event:
    """An action that was applied to the clusters during the observation."""

    at: float
    what: str


@dataclass(frozen=True)
class _Box:
    x: float
    y: float
    width: float
    height: float

    @property
    def right(self) -> float:
        return self.x + self.width

    @property
    def bottom(self) -> float:
        return self.y + self.height


def _text(x: float, y: float, text: str, colour: str = _WEAK, size: int = 11, anchor: str = "") -> str:
    more = (f' font-size="{size}"' if size != 11 else "") + (f' text-anchor="{anchor}"' if anchor else "")
    return f'<text x="{x:.0f}" y="{y:.0f}" fill="{colour}"{more}>{escape(text)}</text>'


def _path(places: Sequence[Point]) -> str:
    """Returns an SVG path through the points. Relative coordinates halve its size."""
    exact = [(round(x, 1), round(y, 1)) for x, y in places]
    steps = [f"{round(x - a, 1):g} {round(y - b, 1):g}" for (a, b), (x, y) in itertools.pairwise(exact)]
    return f"M{exact[0][0]:g} {exact[0][1]:g}" + ("l" + " ".join(steps) if steps else "h1")


def _pieces(points: Sequence[Point], step_seconds: float) -> Iterator[list[Point]]:
    """Splits a series where samples are missing, so that no line is drawn across a gap."""
    piece: list[Point] = []
    for at, value in points:
        if piece and (not math.isfinite(value) or at - piece[-1][0] > 1.5 * step_seconds):
            yield piece
            piece = []
        if math.isfinite(value):
            piece.append((at, value))
    if piece:
        yield piece


def _stacked(found: Sequence[Series]) -> list[Series]:
    """Stacks each series on the preceding ones."""
    below: dict[float, float] = {}
    result = []
    for one in found:
        for at, value in one.points:
            below[at] = below.get(at, 0.0) + (value if math.isfinite(value) else 0.0)
        result.append(Series(one.name, [(at, below[at]) for at, _ in one.points]))
    return result


def _upwards(found: Sequence[Series], plot: _Box, logarithmic: bool) -> Scale:
    """Returns the vertical scale. It includes zero, or starts near the smallest value if it is logarithmic."""
    values = [value for one in found for value in one.values if value > 0 or not logarithmic]
    low, high = min(values, default=1.0), max(values, default=1.0)
    low, high = (low / 1.2, high * 1.2) if logarithmic else (min(0.0, low), high * 1.05 or 1.0)
    return Scale(low, high, plot.bottom, plot.y, logarithmic)


def _mixed(colour: str, percent: float) -> str:
    """Returns the opaque colour that results from blending a colour with the panel background."""
    pairs = [(int(colour[i : i + 2], 16), int(_PANEL[i : i + 2], 16)) for i in (1, 3, 5)]
    return "#" + "".join(f"{round(over * percent / 100 + under * (1 - percent / 100)):02x}" for over, under in pairs)


def _clock(seconds: float) -> str:
    return f"{int(seconds) // 60:02}:{int(seconds) % 60:02}"


@dataclass(frozen=True)
class DashboardImage:
    """A dashboard over a time range that has a value at every step."""

    dashboard: Mapping[str, Any]
    seconds: float
    step_seconds: float
    events: Sequence[Event] = ()

    def draw(self, data: Mapping[int, Sequence[Series]], chosen: str = "") -> str:
        """Returns the SVG. ``data`` is keyed by panel ID, and ``chosen`` describes the dashboard's variable values."""
        panels, title = self.dashboard["panels"], self.dashboard["title"]
        width = 24 * _COLUMN + _GAP
        height = _HEADER + _ROW * max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in panels)
        done = " · ".join(f"{_clock(event.at)} {event.what}" for event in self.events)
        parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" role="img" '
            f'font-family="Inter, Helvetica, Arial, sans-serif" font-size="11">',
            f"<title>{escape(title)}</title>",
            f'<rect width="{width}" height="{height}" fill="{_BACKGROUND}"/>',
            _text(_GAP, 28, title, _TEXT, 17),
            _text(_GAP + 150, 28, chosen, size=13),
            _text(width - _GAP, 28, done, size=13, anchor="end"),
        ]
        for panel in panels:
            place = panel["gridPos"]
            x, y = _GAP + place["x"] * _COLUMN, _HEADER + place["y"] * _ROW
            box = _Box(x, y, place["w"] * _COLUMN - _GAP, place["h"] * _ROW - _GAP)
            if panel["type"] == "row":
                parts.append(_text(x + 4, y + 20, f"⌄ {panel['title']}", _TEXT, 14))
                continue
            parts.append(
                f'<rect x="{x}" y="{y}" width="{box.width}" height="{box.height}" rx="2" fill="{_PANEL}" '
                f'stroke="{_BORDER}"/>'
            )
            parts.append(_text(x + 8, y + 20, panel["title"], _TEXT, 13))
            found = [one for one in data.get(panel["id"], []) if one.values]
            if found:
                parts += {"stat": self._stat, "timeseries": self._timeseries}[panel["type"]](panel, box, found)
            else:
                parts.append(_text(x + box.width / 2, y + box.height / 2 + 10, "No data", size=18, anchor="middle"))
        return "\n".join([*parts, "</svg>", ""])

    def _stat(self, panel: Mapping[str, Any], box: _Box, found: Sequence[Series]) -> list[str]:
        """Draws the last value of each series in its threshold's colour, with its name if there are several series."""
        defaults, options = panel["fieldConfig"]["defaults"], panel["options"]
        assert (options["reduceOptions"]["calcs"], options["colorMode"]) == (["last"], "value")
        steps = defaults.get("thresholds", {"steps": _DEFAULT_STEPS})["steps"]
        mode = options.get("textMode", "auto")
        if mode == "auto":
            mode = "value_and_name" if len(found) > 1 else "value"
        parts, wide = [], box.width / len(found)
        for number, one in enumerate(found):
            value = one.values[-1]
            colour = _THRESHOLDS[[s for s in steps if s["value"] is None or value >= s["value"]][-1]["color"]]
            texts = {"name": one.name, "value": shown(value, defaults["unit"])}
            lines = [texts[what] for what in ("name", "value") if what in mode]
            if options["graphMode"] == "area" and len(one.values) > 1:
                below = _Box(box.x + wide * number + 1, box.bottom - 36, wide - 2, 35)
                up = Scale(min(one.values), max(*one.values, min(one.values) + 1e-9), below.bottom, below.y, False)
                parts += self._line(one, colour, below, up, f'fill="{_mixed(colour, 15)}"')
            size = min(34, int((wide - 16) / (0.6 * max(map(len, lines)))))
            for line, text in enumerate(lines):
                parts.append(
                    _text(box.x + wide * (number + 0.5), box.y + 66 + line * size, text, colour, size, "middle")
                )
        return parts

    def _timeseries(self, panel: Mapping[str, Any], box: _Box, found: Sequence[Series]) -> list[str]:
        """Draws lines and axes, with the legend beside or below them."""
        defaults, legend = panel["fieldConfig"]["defaults"], panel["options"]["legend"]
        unit, custom = defaults["unit"], defaults["custom"]
        coloured = [(one, _LINES[number % len(_LINES)]) for number, one in enumerate(found)]
        if legend["placement"] == "right":
            legend_width = max(len(one.name) for one in found) * _LETTER + 26 + _COLUMN_OF_TABLE * len(legend["calcs"])
            legend_width = min(legend_width, 0.55 * box.width)
            plot = _Box(box.x + 66, box.y + 34, box.width - 84 - legend_width, box.height - 62)
            parts = _table(
                _Box(plot.right + 10, box.y + 30, legend_width, box.height - 34), coloured, legend["calcs"], unit
            )
        else:
            plot = _Box(box.x + 66, box.y + 34, box.width - 80, box.height - 84)
            parts = _list(box.x + 12, box.bottom - 12, coloured)
        stacked = custom.get("stacking", {}).get("mode") == "normal"
        drawn = _stacked(found) if stacked else found
        up = _upwards(drawn, plot, custom.get("scaleDistribution", {}).get("type") == "log")
        parts += self._axes(plot, up, unit)
        fill = custom.get("fillOpacity", 0)
        # Draw a stack from the top, so that each series covers the part of the one above that belongs to it.
        for one, (_, colour) in reversed([*zip(drawn, coloured, strict=True)]):
            filled = f'fill="{_mixed(colour, fill)}"' if stacked else f'fill="{colour}" opacity="{fill / 100:g}"'
            parts += self._line(one, colour, plot, up, filled if fill else "")
        return parts

    def _line(self, one: Series, colour: str, box: _Box, up: Scale, filled: str) -> list[str]:
        across = Scale(0, self.seconds, box.x, box.right, False)
        parts = []
        for piece in _pieces(one.points, self.step_seconds):
            path = _path([(across.at(at), up.at(max(value, up.low))) for at, value in piece])
            if filled:
                parts.append(f'<path d="{path}V{box.bottom:g}H{across.at(piece[0][0]):.1f}z" {filled}/>')
            parts.append(f'<path d="{path}" fill="none" stroke="{colour}" stroke-width="1.3"/>')
        return parts

    def _axes(self, plot: _Box, up: Scale, unit: str) -> list[str]:
        across = Scale(0, self.seconds, plot.x, plot.right, False)
        parts = []
        # Choose ticks that are round in the displayed unit, for example in MiB rather than in bytes.
        size = 1 if up.logarithmic else _prefix(up.high, unit)[0]
        for tick in replace(up, low=up.low / size, high=up.high / size).ticks():
            at = up.at(tick * size)
            parts.append(f'<path d="M{plot.x:g} {at:.0f}H{plot.right:.0f}" stroke="{_GRID}"/>')
            parts.append(_text(plot.x - 6, at + 4, shown(tick * size, unit), anchor="end"))
        step = next(step for step in (30, 60, 120, 180, 300, 600, 1800, 3600) if self.seconds / step * 46 < plot.width)
        for seconds in range(0, int(self.seconds) + 1, step):
            parts.append(_text(across.at(seconds), plot.bottom + 16, _clock(seconds), anchor="middle"))
        for event in self.events:
            at = across.at(event.at)
            parts.append(f'<path d="M{at:.0f} {plot.y:g}V{plot.bottom:g}" stroke="#00a3c4" stroke-dasharray="3 3"/>')
        return parts


def _key(x: float, y: float, name: str, colour: str) -> list[str]:
    return [
        f'<path d="M{x:.0f} {y - 4:.0f}h12" stroke="{colour}" stroke-width="4"/>',
        _text(x + 18, y, name, _TEXT),
    ]


def _table(box: _Box, found: Sequence[tuple[Series, str]], calcs: Sequence[str], unit: str) -> list[str]:
    """Draws the legend with its values. Rows that do not fit are omitted, whereas Grafana would scroll."""
    columns = [(calc, box.right - _COLUMN_OF_TABLE * after) for after, calc in enumerate(reversed(calcs))]
    parts = [_text(x, box.y + 12, calc.capitalize(), _LINES[2], anchor="end") for calc, x in columns]
    letters = int((box.width - 18 - _COLUMN_OF_TABLE * len(calcs)) / _LETTER)
    for number, (one, colour) in enumerate(found[: int((box.height - 16) / 19)]):
        y = box.y + 32 + 19 * number
        parts += _key(box.x, y, one.name if len(one.name) <= letters else f"{one.name[: letters - 1]}…", colour)
        parts += [_text(x, y, shown(_REDUCED[calc](one.values), unit), _TEXT, anchor="end") for calc, x in columns]
    return parts


def _list(x: float, y: float, found: Sequence[tuple[Series, str]]) -> list[str]:
    parts = []
    for one, colour in found:
        parts += _key(x, y, one.name, colour)
        x += 40 + _LETTER * len(one.name)
    return parts
