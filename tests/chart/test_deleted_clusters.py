"""Dashboards and alerts distinguish a dead cluster from a deleted one, also while the operator is down."""

import json
import subprocess
from pathlib import Path

import pytest
import yaml

from tools.debian import unpacked

DEPLOY = Path(__file__).parents[2] / "deploy"
CLUSTER, FLEET = (json.loads((DEPLOY / f"grafana/raftkv-{name}.json").read_text()) for name in ("cluster", "fleet"))
RULES = yaml.safe_load((DEPLOY / "prometheus/alerts.yaml").read_text())["groups"][0]["rules"]
TEN_MINUTES = "1+0x10 stale"


def check(query, labels):
    expression = query.replace("$namespace", "shop").replace("${__range_s}", "300")
    return {"expr": expression, "eval_time": "50m", "exp_samples": [{"labels": labels, "value": 1}]}


@pytest.mark.slow
@pytest.mark.parametrize("operator", ["1+0x50", "1+0x20 stale"], ids=["operator runs", "operator is down"])
@pytest.mark.parametrize("place", ['namespace="shop"', 'namespace="system", exported_namespace="shop"'])
def test_dashboards_and_alerts_include_a_failed_cluster_but_not_a_deleted_cluster(operator, place, tmp_path):
    series = {'raftkv_operator_leader{job="operator", namespace="system"}': operator}
    for name, managed in (("dead", operator), ("deleted", TEN_MINUTES)):
        series[f'raftkv_operator_cluster_spec_replicas{{job="operator", {place}, cluster="{name}"}}'] = managed
        for metric in ("raftkv_build_info", "raftkv_archive_newest_age_seconds"):
            series[f'{metric}{{namespace="shop", cluster="{name}"}}'] = TEN_MINUTES
    namespaces, clusters = (v["query"].removeprefix("query_result") for v in CLUSTER["templating"]["list"][1:])
    (count,) = (panel["targets"][0]["expr"] for panel in FLEET["panels"] if panel["title"] == "Clusters")
    (alert,) = (rule["expr"] for rule in RULES if rule["alert"] == "RaftKVArchiveMissing")
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            check(namespaces, '{namespace="shop"}'),
            check(clusters, '{cluster="dead"}'),
            check(count, "{}"),
            check(alert, '{namespace="shop", cluster="dead"}'),
        ],
    }
    (tmp_path / "test.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    subprocess.run([unpacked(("promtool",)) / "promtool", "test", "rules", tmp_path / "test.yaml"], check=True)
