"""Dashboard images: every shipped panel can be drawn, with the values that Grafana would show."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from benchmarks.dashboard_svg import DashboardImage, Event, Series, shown

_DASHBOARDS = sorted((Path(__file__).parents[2] / "deploy" / "grafana").glob("*.json"))
_SVG = "{http://www.w3.org/2000/svg}"


def _drawn(panel: dict[str, Any], *found: Series) -> ElementTree.Element:
    panel = {"id": 1, "title": "T", "gridPos": {"x": 0, "y": 0, "w": 12, "h": 8}, **panel}
    return ElementTree.fromstring(DashboardImage({"title": "D", "panels": [panel]}, 60, 5).draw({1: found}))


def _texts(root: ElementTree.Element) -> list[str]:
    return [one.text or "" for one in root.iter(f"{_SVG}text")]


def _stat(**options: Any) -> dict[str, Any]:
    common = {"reduceOptions": {"calcs": ["last"]}, "colorMode": "value", "graphMode": "none"}
    return {"type": "stat", "fieldConfig": {"defaults": {"unit": "wps"}}, "options": {**common, **options}}


@pytest.mark.parametrize("path", _DASHBOARDS, ids=lambda path: path.stem)
def test_every_panel_is_drawn_within_the_image(path: Path) -> None:
    dashboard = json.loads(path.read_text())
    data = {
        panel["id"]: [Series("a <b>", [(0, 1.0), (5, 2.0)]), Series("c", [(0, 0.0)])] for panel in dashboard["panels"]
    }
    image = DashboardImage(dashboard, 60, 5, [Event(7, "something")])
    root = ElementTree.fromstring(image.draw(data))
    width, height = map(float, root.attrib["viewBox"].split()[2:])
    frames = [one.attrib for one in root.iter(f"{_SVG}rect")][1:]
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    assert len(frames) == len(panels)
    for frame in frames:
        assert float(frame["x"]) + float(frame["width"]) <= width
        assert float(frame["y"]) + float(frame["height"]) <= height
    assert {panel["title"] for panel in panels} <= set(_texts(root))
    assert "No data" not in _texts(root)
    assert _texts(ElementTree.fromstring(image.draw({}))).count("No data") == len(panels)


def test_every_stat_panel_overrides_grafanas_default_thresholds() -> None:
    """By default, Grafana shows values above 80 in red."""
    for path in _DASHBOARDS:
        for panel in json.loads(path.read_text())["panels"]:
            assert panel["type"] != "stat" or "thresholds" in panel["fieldConfig"]["defaults"], panel["title"]


def test_values_are_written_with_their_units() -> None:
    found = [shown(0.00042, "s"), shown(1536, "bytes"), shown(0.5, "percentunit"), shown(12_345, "wps"), shown(0, "s")]
    assert found == ["420 µs", "1.5 KiB", "50%", "12.3K wr/s", "0 s"]
    with pytest.raises(KeyError):
        shown(1, "furlongs")


def test_a_stat_panel_with_one_series_shows_its_name_only_if_configured() -> None:
    one, other = Series("demo-1-0", [(0, 1.0)]), Series("demo-2-0", [(0, 2.0)])
    assert _texts(_drawn(_stat(), one))[-1:] == ["1 wr/s"]
    assert _texts(_drawn(_stat(), one, other))[-4:] == ["demo-1-0", "1 wr/s", "demo-2-0", "2 wr/s"]
    assert _texts(_drawn(_stat(textMode="name"), one))[-1:] == ["demo-1-0"]


def test_a_stat_panel_without_thresholds_shows_values_above_80_in_red() -> None:
    colours = [
        [*_drawn(_stat(), Series("", [(0, value)])).iter(f"{_SVG}text")][-1].attrib["fill"] for value in (79, 81)
    ]
    assert colours == ["#73bf69", "#f2495c"]


def test_a_gap_in_the_samples_breaks_the_line() -> None:
    options = {"legend": {"placement": "bottom"}}
    panel = {"type": "timeseries", "fieldConfig": {"defaults": {"unit": "s", "custom": {}}}, "options": options}
    points = [(0, 1.0), (5, 1.0), (10, math.nan), (15, 1.0), (20, 1.0), (40, 1.0), (45, 1.0)]
    lines = [one for one in _drawn(panel, Series("a", points)).iter(f"{_SVG}path") if one.get("stroke-width") == "1.3"]
    assert len(lines) == 3
