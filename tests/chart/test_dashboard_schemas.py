"""Validates the dashboards against the JSON Schemas of grafana-foundation-sdk, in the directory GRAFANA_SCHEMAS."""

import json
import os
from functools import cache
from pathlib import Path

import jsonschema_rs
import pytest

SCHEMAS = os.environ.get("GRAFANA_SCHEMAS", "")
DASHBOARDS = sorted((Path(__file__).parents[2] / "deploy" / "grafana").glob("*.json"))


@cache
def validator(file, definition):
    schema = json.loads(Path(SCHEMAS, f"{file}.jsonschema.json").read_text())
    return jsonschema_rs.validator_for({**schema, "$ref": f"#/definitions/{definition}"})


@pytest.mark.skipif(not SCHEMAS, reason="no schemas: set GRAFANA_SCHEMAS")
@pytest.mark.parametrize("path", DASHBOARDS, ids=lambda path: path.stem)
def test_the_dashboard_and_its_panels_are_valid(path):
    dashboard = json.loads(path.read_text())
    validator("dashboard", "Dashboard").validate({**dashboard, "panels": []})
    for panel in dashboard["panels"]:
        if panel["type"] == "row":
            validator("dashboard", "RowPanel").validate(panel)
            continue
        validator("dashboard", "Panel").validate(panel)
        if panel["type"] not in ("table", "heatmap") or Path(SCHEMAS, f"{panel['type']}.jsonschema.json").exists():
            validator(panel["type"], "Options").validate(panel["options"])
        if panel["type"] == "timeseries":
            validator("timeseries", "FieldConfig").validate(panel["fieldConfig"]["defaults"].get("custom", {}))
        for target in panel["targets"]:
            validator("prometheus", "Dataquery").validate(target)
