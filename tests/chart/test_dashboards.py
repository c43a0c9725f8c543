"""Evaluates the Cluster dashboard's queries with Prometheus' own tool."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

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
