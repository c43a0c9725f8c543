"""Evaluates the Cluster dashboard's queries with Prometheus' own tool."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tools.debian import unpacked

DASHBOARD = Path(__file__).parents[2] / "deploy" / "grafana" / "raftkv-cluster.json"


@pytest.mark.parametrize("has_pods", [True, False], ids=["pods", "standalone"])
def test_each_member_has_its_own_named_series(tmp_path: Path, has_pods: bool) -> None:
    targets = [target for panel in json.loads(DASHBOARD.read_text())["panels"] for target in panel.get("targets", ())]
    assert not any("{{pod}}" in target["legendFormat"] for target in targets)
    queries = [
        target["expr"].replace("$__rate_interval", "5m") for target in targets if "{{member}}" in target["legendFormat"]
    ]
    series, expected = [], []
    for number in (1, 2):
        instance, pod = f"10.0.0.{number}:2379", f"demo-{number}-0" if has_pods else ""
        labels = f'namespace="$namespace", cluster="$cluster", instance="{instance}", pod="{pod}", le="+Inf"'
        labels += "".join(f', {label}="{number}"' for label in ("server_id", "peer", "To"))
        for metric in set(re.findall(r"(\w+){", " ".join(queries))):
            series.append({"series": f"{metric}{{{labels}}}", "values": "1 1"})
        expected.append({"labels": f'{{member="{pod or instance}"}}', "value": 1})
    checks = [{"expr": f"count by (member) ({query})", "eval_time": "1m", "exp_samples": expected} for query in queries]
    assert checks
    case = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    subprocess.run([unpacked(("promtool",)) / "promtool", "test", "rules", tmp_path / "test.yaml"], check=True)


@pytest.mark.parametrize("path", sorted(DASHBOARD.parent.glob("*.json")), ids=lambda path: path.stem)
def test_every_stat_panel_overrides_grafanas_default_thresholds(path: Path) -> None:
    """By default, Grafana shows values above 80 in red."""
    for panel in json.loads(path.read_text())["panels"]:
        assert panel["type"] != "stat" or "thresholds" in panel["fieldConfig"]["defaults"], panel["title"]


def test_narrow_panels_have_their_legend_below_the_plot() -> None:
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        if panel["type"] == "timeseries" and panel["gridPos"]["w"] < 12:
            assert panel["options"]["legend"]["placement"] == "bottom", panel["title"]


def _links(node: object) -> Iterator[dict[str, Any]]:
    """Yields the links of a dashboard, of its panels and of their fields, including those in overrides."""
    if isinstance(node, dict):
        yield from node.get("links", node["value"] if node.get("id") == "links" else ())
    for child in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
        yield from _links(child)


def test_every_link_passes_only_values_that_its_target_accepts() -> None:
    """Grafana accepts any value from a URL. `All` or a list matches no series if the target expects a single value."""
    boards = [json.loads(path.read_text()) for path in DASHBOARD.parent.glob("*.json")]
    variables = {board["uid"]: {one["name"]: one for one in board["templating"]["list"]} for board in boards}
    links = [(board["uid"], link) for board in boards for link in _links(board)]
    assert links
    for source, link in links:
        url = link.get("url", "")
        # Each pair has the target's variable, and the source's variable or table field that provides the value.
        passed = re.findall(r"var-(\w+)=\$\{?(\w+)", url)
        same_name = variables[source] if link.get("includeVars") else re.findall(r"\$\{(\w+):queryparam\}", url)
        passed += [(name, name) for name in same_name]
        for target in variables.keys() - {source} if link["type"] == "dashboards" else re.findall(r"^/d/([\w-]+)", url):
            for name, origin in passed:
                offered, accepted = variables[source].get(origin, {}), variables[target][name]
                assert all(accepted.get(kind) for kind in ("multi", "includeAll") if offered.get(kind)), (link, name)
